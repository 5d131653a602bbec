package clusters

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPrivatePath changes the relay and the settings of a private cluster whose firewall allows one address. No request may fail in
// either direction.
func TestPrivatePath(t *testing.T) {
	o := startTwo(t)
	hub, shop := o.clusters[0], o.clusters[1]
	hub.apply(t, strings.ReplaceAll(o.renderManifest(hub, web), "name: web,", "name: web-west,"))
	hub.kubectl(t, "-n demo annotate service web-west isthmus.dev/export=true")
	shop.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	o.rig.mustRun(t, "firewall", "2")

	out := o.run(t, "connect --context west --context east --private east --image "+o.images.product)
	host := hub.awaitBalancerAddress(t, "isthmus", "isthmus-gossip")
	require.Contains(t, out, "it needs only outbound TCP to west="+host+":7947")
	o.rig.mustRun(t, "proxy-only", "2", host+":7947")
	defer hub.keepRequesting(t, "http://web.demo.global", "Name: east")()
	defer shop.keepRequesting(t, "http://web-west.demo.global", "Name: west")()
	o.logDuration(t, "connected")

	o.run(t, "connect --context west --relay west")
	require.Contains(t, hub.kubectl(t, "-n isthmus get service isthmus-gossip -o jsonpath={.spec.ports[*].port}"), "443")
	out = o.run(t, "connect --context west --context east")
	require.Contains(t, out, "it needs only outbound TCP to west="+host+":7947")
	require.NotContains(t, out, "Warning")
	o.logDuration(t, "renewed")

	values := func(text string) string {
		file := filepath.Join(t.TempDir(), "values.yaml")
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		return " --values " + file
	}
	state := func() string {
		shop.awaitRollout(t, "isthmus", "deployment/isthmus-watcher")
		pods, err := shop.pods(t.Context(), "isthmus", "app.kubernetes.io/part-of=isthmus")
		require.NoError(t, err)
		all := shop.kubectl(t, "-n isthmus get configmap isthmus-values -o jsonpath={.data}")
		for _, pod := range pods {
			all += " " + pod.Name
		}
		return all
	}
	before := state()
	for _, tt := range []struct{ name, flags, cause string }{
		{"BlockedPort", values("via: [west=" + host + ":443]"), "can't connect to west=" + host + ":443 (relay west is unreachable"},
		{"BlockedProxy", " --proxy east=http://east:secret@" + host + ":3128", "proxy " + host + ":3128"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			o.runExpectingError(t, "connect --context east"+tt.flags, tt.cause, "the old watchers keep serving. Allow that connection")
			require.Equal(t, before, state(), "the same values and Pods")
		})
	}
	t.Run("OrdinaryName", func(t *testing.T) {
		for c, name := range map[*cluster]string{hub: "web", shop: "web-west"} {
			c.apply(t, `{apiVersion: v1, kind: Service, metadata: {name: `+name+`, namespace: demo, annotations: {isthmus.dev/import: "true"}}, spec: {ports: [{port: 80}]}}`)
		}
		hub.awaitCurl(t, "http://web", "Name: east")
		shop.awaitCurl(t, "http://web-west", "Name: west")
	})
	t.Run("WorkingRollout", func(t *testing.T) {
		o.run(t, "connect --context east"+values("watcher: {podAnnotations: {restarted: once}}"))
		require.NotEqual(t, before, state())
	})
	t.Run("LastRelay", func(t *testing.T) { // as for a partner, which clusters.yaml does not list
		require.Contains(t, o.run(t, "disconnect --context west --dry-run --pki "+t.TempDir()), "Warning: east will be cut off")
	})
}

// keepRequesting sends requests from the cluster's client until the result is called, and then requires that none has failed.
func (c *cluster) keepRequesting(t *testing.T, url, want string) (stop func()) {
	c.awaitCurl(t, url, want)
	var out string
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		out, err = c.exec(`sh -c 'until [ -e /dev/shm/stop ]; do curl -sS -m 10 ` + url + ` 2>&1 || date; sleep 0.1; done'`)
	}()
	return func() {
		c.kubectl(t, "-n demo exec client -- touch /dev/shm/stop")
		<-done
		require.NoError(t, err)
		var failures []string
		for _, failure := range strings.Split(out, "curl: ")[1:] {
			failures = append(failures, strings.Join(strings.SplitN(failure, "\n", 3)[:2], " at "))
		}
		t.Logf("from %s: %d requests succeeded, %d failed", c.name, strings.Count(out, want), len(failures))
		require.Empty(t, failures)
		require.Greater(t, strings.Count(out, want), 100)
	}
}
