package clusters

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestOutsideHosts checks who can use a remote export through the tunnel of a cluster that enforces no NetworkPolicies. West's second
// node joins only after the installation.
func TestOutsideHosts(t *testing.T) {
	o := startTwo(t)
	west, east := o.clusters[0], o.clusters[1]
	podCIDR := west.kubectl(t, "get node c1-n2 -o jsonpath={.spec.podCIDR}")
	west.kubectl(t, "drain c1-n2 --force --disable-eviction --delete-emptydir-data --ignore-daemonsets --grace-period=1")
	o.rig.mustRun(t, "stop-node", "1", "2")
	west.kubectl(t, "delete node c1-n2")
	west.apply(t, o.renderManifest(west, client))

	connect := "connect --context west --context east --image " + o.images.product
	o.run(t, connect)
	east.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	west.awaitCurl(t, "http://web.demo.global", "Name: east")
	address := west.virtualIP(t, "web")

	// The host has a route to the Pods, as in a cloud's network.
	outside := o.rig.mustRun(t, "outside")
	node := west.kubectl(t, `get node c1-n1 -o jsonpath='{.status.addresses[?(@.type=="InternalIP")].address}'`)
	listener := west.tunnelListener(t)
	tunnelPod, _, _ := strings.Cut(listener, ":")
	out, err := exec.Command("ip", "-n", outside, "route", "add", tunnelPod, "via", node).CombinedOutput()
	require.NoError(t, err, "%s", out)
	requestFromOutside := func() (string, error) {
		curl := exec.Command("ip", "netns", "exec", outside, "curl", "-sS", "--noproxy", "*", "-m", "20", "http://"+listener)
		out, err := curl.CombinedOutput()
		return string(out), err
	}

	var refusal access
	t.Run("Refused", func(t *testing.T) {
		out, err := requestFromOutside()
		require.Error(t, err, out)
		refusal = west.awaitAccess(t, func(a access) bool { return a.Verdict == "denied" })
		require.Contains(t, refusal.Reason, "add its range to tunnel.nodeCIDRs")
		awaitOutput(t, "tunnel.nodeCIDRs", func() (string, error) { return o.run(t, "status --context west"), nil })
	})

	t.Run("NewNode", func(t *testing.T) {
		o.rig.mustRun(t, "start-node", "1", "2")
		await(t, waitTimeout, func() error { // as the controller manager allocates it
			_, err := west.shell("", `kubectl patch node c1-n2 -p '{"spec": {"podCIDR": "`+podCIDR+`", "podCIDRs": ["`+podCIDR+`"]}}'`, "")
			return err
		})

		// The Pods do not retry, so the node's kube-proxy must know the virtual IP.
		netns := o.rig.mustRun(t, "netns", "1", "2")
		awaitOutput(t, address+" . tcp", func() (string, error) {
			rules, err := exec.Command("ip", "netns", "exec", netns, "nft", "list", "table", "ip", "kube-proxy").CombinedOutput()
			return string(rules), err
		})

		// The Pod Security Standard of demo would reject both.
		for _, pod := range []oneShot{{name: "first", namespace: "default"}, {name: "on-host", namespace: "default", hostNetwork: true}} {
			connected, err := pod.run(t.Context(), o.fleet, west, address)
			require.NoError(t, err)
			require.True(t, connected, pod.name)
		}

		west.awaitRollout(t, "isthmus", "daemonset/isthmus-agent")
		out, err := requestFromOutside()
		require.Error(t, err, out)
	})

	t.Run("Listed", func(t *testing.T) {
		values := filepath.Join(o.dir, "values.yaml")
		require.NoError(t, os.WriteFile(values, []byte("tunnel: {nodeCIDRs: ["+refusal.Address.Addr().String()+"/32]}"), 0o600))
		o.run(t, "connect --context west --values "+values)
		awaitOutput(t, "Name: east", requestFromOutside)
	})
}
