package e2e

import (
	"encoding/json"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// testOverlap lets two clusters claim one network with overlapping Pod CIDRs. Both watchers report it until one changes its network.
func testOverlap(t *testing.T, cs *clusterset) {
	// A clusterset of their own on the API servers of two of the three.
	dir := t.TempDir()
	writePKI(t, dir, "near", "far")
	near, far := &watcher{gossip: freeport.Addr(t), http: freeport.Addr(t)}, &watcher{gossip: freeport.Addr(t), http: freeport.Addr(t)}
	configure := func(s *site, name, network string, w, other *watcher) (file string) {
		return writeWatcher(t, dir, name+"-watcher", map[string]any{
			"cluster": name, "network": network,
			"source": map[string]any{"kubernetes": map[string]any{
				"kubeconfig": s.kube.WriteKubeconfig(filepath.Join(dir, name+"-kubeconfig"), s.kube.Token("overlap", "isthmus-watcher")),
			}},
			"gossip": map[string]any{"listen": w.gossip, "advertise": w.gossip, "join": []string{other.gossip}},
			"tls":    tlsFiles(name, "watcher"), "state": filepath.Join(dir, name), "http": w.http,
		})
	}
	start := func(s *site, name string, podCIDR string, w, other *watcher) {
		s.world(t).namespace("overlap")
		s.kube.ApplyObjects(rbacObjects(t, "overlap")...)
		s.world(t).podNode("pods", podCIDR)
		w.Process = launch(t, name+"-watcher", dir, []string{"POD_NAME=watcher-0", "POD_NAMESPACE=overlap"}, "watch", "-c", configure(s, name, "vpc-1", w, other))
	}
	start(cs.central, "near", "10.244.0.0/16", near, far)
	start(cs.east, "far", "10.244.7.0/24", far, near)

	for w, other := range map[*watcher]string{near: "far (10.244.7.0/24)", far: "near (10.244.0.0/16)"} {
		wait.Within(t, 2*waitTimeout, func(try wait.Try) {
			require.True(try, strings.HasSuffix(w.overlaps(), " uses the same addresses in network vpc-1 as "+other), w.overlaps())
			require.Equal(try, "1", w.overlapMetric())
		}, "%s: %s", w.Name, w.overlaps())
		w.Logged("clusters of one network use the same addresses, names may resolve to wrong Pods", `"network":"vpc-1"`, other)
	}

	far.Stop()
	configure(cs.east, "far", "vpc-2", far, near)
	far.Start()
	wait.Within(t, 2*waitTimeout, func(try wait.Try) {
		require.Empty(try, near.overlaps())
		require.Equal(try, "0", near.overlapMetric())
	}, "%s", near.overlaps())
	wait.Within(t, waitTimeout, func(try wait.Try) {
		require.True(try, far.ready())
		require.Empty(try, far.overlaps())
		require.Equal(try, "0", far.overlapMetric())
	})
	for _, w := range []*watcher{near, far} {
		w.Stop()
	}
}

// podNode writes a node that has a part of the Pod network.
func (w world) podNode(name, cidr string) {
	w.t.Helper()
	_, err := w.c.CoreV1().Nodes().Create(w.t.Context(), &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: corev1.NodeSpec{PodCIDR: cidr, PodCIDRs: []string{cidr}},
	}, metav1.CreateOptions{})
	require.NoError(w.t, err)
}

// overlaps returns the overlaps in the watcher's status, or "".
func (w *watcher) overlaps() string {
	var s struct{ Problems []struct{ Text string } }
	if err := json.Unmarshal(w.get("/api/v1/status"), &s); err != nil {
		return err.Error()
	}
	for _, p := range s.Problems {
		if strings.Contains(p.Text, " uses the same addresses ") {
			return p.Text
		}
	}
	return ""
}

// overlapMetric returns the value of the overlap metric.
func (w *watcher) overlapMetric() string {
	m := regexp.MustCompile(`(?m)^isthmus_network_overlaps (\S+)$`).FindSubmatch(w.get("/metrics"))
	if m == nil {
		return ""
	}
	return string(m[1])
}
