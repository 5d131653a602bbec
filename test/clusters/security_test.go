package clusters

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestSecurity checks the claims of docs/security.md on two new clusters.
func TestSecurity(t *testing.T) {
	o, wire := connectTwo(t)
	west, east := o.clusters[0], o.clusters[1]

	t.Run("NodePortIsEncrypted", func(t *testing.T) {
		east.kubectl(t, `-n demo patch service web -p '{"spec": {"type": "NodePort"}}'`)
		east.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
		west.awaitCurl(t, "http://web.demo.global", "Name: east")
		wire.requireEncrypted(t, 7947)
	})
	t.Run("Reports", func(t *testing.T) { testReports(t, o) })
	t.Run("Viewer", func(t *testing.T) { testViewer(t, o) })
	t.Run("Tenant", func(t *testing.T) { testTenant(t, o) })
	t.Run("Revoke", func(t *testing.T) { testRevoke(t, o) })
}

// testReports: an ordinary Pod reads the tunnel's metrics but not its reports, which the watchers still get.
func testReports(t *testing.T, o *operator) {
	west := o.clusters[0]
	pod := west.kubectl(t, "-n isthmus get pods -l app.kubernetes.io/name=isthmus-tunnel -o jsonpath={.items[0].status.podIP}")
	url := "http://" + net.JoinHostPort(pod, "8080")
	west.awaitCurl(t, url+"/metrics", "isthmus_tunnel_")
	for _, path := range []string{"/calls", "/clients", "/faults", "/results", "/moves", "/blocked-ports", "/identity-gaps"} {
		for _, options := range []string{"", "-H 'X-Forwarded-For: 127.0.0.1' "} {
			west.awaitCurl(t, options+url+path, "only watchers and port-forwards may read this report")
		}
	}
	watcher := west.kubectl(t, "-n isthmus get pod "+west.leader(t)+" -o jsonpath={.status.podIP}")
	west.awaitCurl(t, "http://"+net.JoinHostPort(watcher, "8080")+"/api/v1/calls", "only port-forwards may read this report")
	forwarded, err := west.shell("", `kubectl -n isthmus port-forward deployment/isthmus-tunnel 18081:8080 >/dev/null &
		trap "kill $!" EXIT
		curl -sS --noproxy '*' --retry 20 --retry-delay 1 --retry-connrefused -o /dev/null -w '%{http_code}' http://127.0.0.1:18081/clients`, "")
	require.NoError(t, err)
	require.Equal(t, "200", forwarded, "through a port-forward")
	calls := o.run(t, "calls --context west")
	require.Contains(t, calls, "web.demo")
	require.NotContains(t, calls, "are missing")
}

// tenantService has its name, annotations and more fields of its spec filled in.
const tenantService = `---
apiVersion: v1
kind: Service
metadata: {name: %s, namespace: aaa, annotations: {%s}}
spec: {%s}
`

// testTenant: a user with the role edit in the namespace aaa has no effect on web.demo.
func testTenant(t *testing.T, o *operator) {
	west, east := o.clusters[0], o.clusters[1]
	const virtualIPs = `-n isthmus get services -o jsonpath='{range .items[?(@.metadata.annotations.isthmus\.dev/created-for=="demo/web")]}{.spec.clusterIP} {.spec.ports[*].targetPort}{end}'`
	before := west.kubectl(t, virtualIPs)
	require.Len(t, strings.Fields(before), 4)
	address, port := strings.Fields(before)[0], strings.Fields(before)[1]
	apply := func(c *cluster, yaml string) error {
		_, err := c.shell("", "kubectl --as tenant create -f -", yaml)
		return err
	}
	for _, c := range o.clusters {
		c.kubectl(t, "create namespace aaa")
		c.kubectl(t, "-n aaa create rolebinding tenant --clusterrole edit --user tenant")
	}
	const export, ordinary = `isthmus.dev/export: "true"`, "selector: {app: a}, ports: [{port: 80}]"
	marks := func(name, key, setting string) string {
		return fmt.Sprintf(tenantService, name, fmt.Sprintf("isthmus.dev/created-for: %s, isthmus.dev/created-by: %s, isthmus.dev/content: x/%s", key, setting, name),
			"ports: [{port: 80, targetPort: "+port+"}]")
	}
	require.NoError(t, apply(east, fmt.Sprintf(tenantService, "a", export, ordinary)))
	require.NoError(t, apply(west, strings.Join([]string{
		marks("port-number", "aaa/a", "mcs"),
		marks("long-mark", "aaa/"+strings.Repeat("x", 130), "mcs"),
		marks("victims-mark", "demo/web", "import.virtualIPs"),
		fmt.Sprintf(tenantService, "alias", export+`, isthmus.dev/aliases: "web.demo.global,pay.demo.global,BANK.Demo.Global.,own.aaa.global"`, ordinary),
		fmt.Sprintf(tenantService, "isthmus-tunnel", export+", isthmus.dev/aliases: "+strings.Repeat("a", 200_000), ordinary),
		fmt.Sprintf(tenantService, "gateway", export+", isthmus.dev/gateway: '"+east.awaitBalancerAddress(t, "isthmus", "isthmus-gossip")+":7947'", ordinary),
		fmt.Sprintf(tenantService, "through-tunnel", export, "clusterIP: None, ports: [{port: "+port+"}]"),
		fmt.Sprintf(tenantService, "to-node", export, "clusterIP: None, ports: [{port: 10250}]"),
	}, "")))

	// The role edit cannot write EndpointSlices. Suppose that the tenant could.
	const slice = `{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: %[1]s, namespace: aaa, labels: {kubernetes.io/service-name: %[1]s}},
  addressType: IPv4, ports: [{port: %[3]s}], endpoints: [{addresses: [%[2]s]}]}`
	tunnelPod := west.kubectl(t, "-n isthmus get pods -l app.kubernetes.io/name=isthmus-tunnel -o jsonpath={.items[0].status.podIP}")
	node := west.kubectl(t, "get nodes -o jsonpath={.items[0].status.addresses[0].address}")
	for _, yaml := range []string{fmt.Sprintf(slice, "through-tunnel", tunnelPod, port), fmt.Sprintf(slice, "to-node", node, "10250")} {
		require.ErrorContains(t, apply(west, yaml), "forbidden")
		west.apply(t, yaml)
	}
	require.NoError(t, apply(west, fmt.Sprintf(tenantService, "last", export, ordinary)))

	west.kubectl(t, "-n isthmus delete pods --all --grace-period=1")
	west.awaitIsthmus(t)
	for _, c := range o.clusters {
		for _, name := range []string{"last.aaa", "own.aaa", "a.aaa"} {
			c.awaitStatus(t, name+".global", "NOERROR")
		}
		for _, name := range []string{"pay.demo", "bank.demo", "through-tunnel.aaa", "to-node.aaa"} {
			c.awaitStatus(t, name+".global", "NXDOMAIN")
		}
	}
	west.awaitDNS(t, "web.demo.global", address)
	west.awaitCurl(t, "http://web.demo.global", "Name: east")
	require.Equal(t, before, west.kubectl(t, virtualIPs))
}

func (c *cluster) awaitIsthmus(t *testing.T) {
	t.Helper()
	for _, workload := range []string{"deployment/isthmus-watcher", "deployment/isthmus-tunnel", "daemonset/isthmus-agent"} {
		c.awaitRollout(t, "isthmus", workload)
	}
}

func (c *cluster) awaitStatus(t *testing.T, name, rcode string) {
	t.Helper()
	await(t, waitTimeout, func() error {
		out, err := c.exec("dig +time=2 " + name + ".")
		if err == nil && !strings.Contains(out, "status: "+rcode) {
			err = errors.New(c.name + ": " + out)
		}
		return err
	})
}

// testRevoke: west is cut off at once, stays out after a restart of everything, and returns with new certificates.
func testRevoke(t *testing.T, o *operator) {
	west, east := o.clusters[0], o.clusters[1]
	address, err := west.exec("dig +short web.demo.global.")
	require.NoError(t, err)
	closed := west.holdConnection(t, "web.demo.global")
	t.Log(o.run(t, "revoke west --context east"))
	began := time.Now()
	select {
	case <-closed:
		t.Logf("the open connection ended %v after the command", time.Since(began).Round(time.Millisecond))
	case <-time.After(5 * time.Second):
		t.Fatal("the open connection has not ended")
	}

	each(t, o.clusters, func(c *cluster) error {
		_, err := c.shell("", "kubectl -n isthmus delete pods --all --grace-period=1", "")
		return err
	})
	east.awaitIsthmus(t)
	await(t, waitTimeout, func() error {
		if log := east.kubectl(t, "-n isthmus logs -l app.kubernetes.io/name=isthmus-watcher --tail=-1"); !strings.Contains(log, "cluster/west/watcher refused: its certificate was revoked") {
			return errors.New(log)
		}
		return nil
	})
	east.awaitStatus(t, "last.aaa.global", "NXDOMAIN")
	out, err := west.exec("curl -sS --max-time 3 http://" + strings.TrimSpace(address))
	require.Error(t, err, out)

	o.run(t, "connect --context west --context east --image "+o.images.product)
	west.awaitCurl(t, "http://web.demo.global", "Name: east")
}

// holdConnection makes one request, and keeps the connection open. The channel is closed when the peer ends it.
func (c *cluster) holdConnection(t *testing.T, host string) <-chan struct{} {
	cmd := exec.Command("sh", "-c", "exec kubectl -n demo exec -i client -- nc "+host+" 80")
	cmd.Env = append(os.Environ(), "PATH="+c.path, "KUBECONFIG="+c.kubeconfig)
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	_, err = io.WriteString(stdin, "GET / HTTP/1.1\r\nHost: web\r\n\r\n")
	require.NoError(t, err)
	_, err = http.ReadResponse(bufio.NewReader(stdout), nil)
	require.NoError(t, err)
	closed := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, stdout)
		close(closed)
	}()
	select {
	case <-closed:
		t.Fatal("the connection did not stay open")
	case <-time.After(time.Second):
	}
	return closed
}
