//go:build integration

package install

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestStateAfterInterruption: while connect chooses again, the cluster keeps what its exported Services have, for the run after an interruption.
func TestStateAfterInterruption(t *testing.T) {
	t.Parallel()
	server := kubetest.Start(t)
	o := Options{
		Kubeconfig: kubeconfig(t, server.Admin()), Contexts: []string{"west"}, PKI: pki.Dir(t.TempDir()), Image: "example.com/isthmus:v1", Out: io.Discard,
		Values: map[string]any{"gossip": map[string]any{"advertise": "192.0.2.1:7946"}, "gossipService": map[string]any{"type": "NodePort"}},
	}
	begin := func() (*fleet, *cluster) {
		f, err := openFleet(t.Context(), o)
		require.NoError(t, err)
		require.NoError(t, f.prepare(true))
		return f, f.clusters[0]
	}
	_, west := begin()
	require.NoError(t, west.applyChart(t.Context(), "Namespace"))
	for _, had := range []any{"nodePort", tunnel, map[string]any{"loadBalancer": map[string]any{"sourceRanges": []any{"10.2.0.0/16"}}}} {
		west.choose(had, "expose")
		require.NoError(t, west.saveState(t.Context()))
		for range 2 {
			f, again := begin()
			require.Nil(t, again.values["expose"], "it is open")
			require.NoError(t, f.findAddress(t.Context(), again))
			require.Nil(t, again.values["expose"], "it is still open")
		}
		f, err := openFleet(t.Context(), o)
		require.NoError(t, err)
		require.Equal(t, had, f.clusters[0].values["expose"])
		require.Equal(t, had, f.clusters[0].chosen["expose"], "connect may choose again")
	}
}

// TestRollback: the previous release continues with what this version has stored, as docs/upgrading.md says.
func TestRollback(t *testing.T) {
	t.Parallel()
	released := testcluster.Previous(t).Binary()
	server, dir := kubetest.Start(t), t.TempDir()
	o := Options{
		Kubeconfig: kubeconfig(t, server.Admin()), Contexts: []string{"west"}, PKI: pki.Dir(filepath.Join(dir, "pki")), Image: "example.com/isthmus:v2", Out: io.Discard,
	}
	f, err := openFleet(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, f.prepare(true))
	west := f.clusters[0]
	require.True(t, west.hasTunnel())
	require.NoError(t, west.applyChart(t.Context(), "Namespace"))
	manifests := filepath.Join(dir, "west", "isthmus.yaml")
	rollBack := func() {
		t.Helper()
		require.NoError(t, west.saveState(t.Context()))
		out, err := exec.Command(released, "connect", "--kubeconfig", o.Kubeconfig, "--context", "west", "--pki", string(o.PKI),
			"--image", "example.com/isthmus:v1", "--dry-run", dir, "--downgrade").CombinedOutput()
		require.NoError(t, err, string(out))
	}

	west.set("nodePort", "expose") // as in clusters that had gateways before
	west.chosen[partnersKey] = map[string]any{"partner": []any{"shop"}}
	rollBack()
	text, err := os.ReadFile(manifests)
	require.NoError(t, err)
	old := watcherConfig(t, text)
	require.True(t, old.Security.CloseDenied, "the strict settings stay")
	require.True(t, storedIn(t, manifests).hasTunnel())
	require.Equal(t, []string{"shop"}, old.Import.Rules[0].Namespaces, "the partner stays restricted")
	require.Contains(t, string(text), "isthmus-pod-identity")

	west.set(false, podIdentity)
	west.set(false, "importServices")
	rollBack()
	require.Equal(t, false, storedIn(t, manifests).values[podIdentity], "the next upgrade must not grant it")
	require.Equal(t, false, storedIn(t, manifests).values["importServices"])

	west.choose(tunnel, "expose")
	rollBack()
}

// storedIn returns the state among the manifests of a dry run.
func storedIn(t *testing.T, file string) *stored {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	objects, err := kubeclient.DecodeObjects(text)
	require.NoError(t, err)
	i := slices.IndexFunc(objects, func(o *unstructured.Unstructured) bool { return o.GetName() == stateConfigMap })
	require.NotEqual(t, -1, i)
	data, _, err := unstructured.NestedStringMap(objects[i].Object, "data")
	require.NoError(t, err)
	s := &stored{}
	require.NoError(t, s.read(data))
	return s
}
