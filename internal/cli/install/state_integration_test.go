//go:build integration

package install

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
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

// TestRollback: each baseline continues with what this version has stored, as docs/upgrading.md says.
func TestRollback(t *testing.T) {
	t.Parallel()
	testcluster.EachRelease(t, testRollback)
}

func testRollback(t *testing.T, r testcluster.Release) {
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
	back := func(more ...string) (string, error) {
		args := append([]string{"connect", "--kubeconfig", o.Kubeconfig, "--context", "west", "--pki", string(o.PKI), "--image", "example.com/isthmus:v1", "--dry-run", filepath.Join(dir, "west")}, more...)
		if r.HasTunnel() { // it compares versions, too
			args = append(args, "--downgrade")
		}
		out, err := exec.Command(r.Binary(), args...).CombinedOutput()
		return string(out), err
	}
	west.set("nodePort", "expose") // as in clusters that had gateways before
	require.Equal(t, map[string]any{
		requireTunnel: true, isolateNamespaces: true, checkLocalClients: true, closeDenied: true,
		restrictReports: true, restrictWatcher: true,
	}, west.values[security])
	west.chosen[partnersKey] = map[string]any{"partner": []any{"shop"}}
	require.NoError(t, west.saveState(t.Context()))
	out, err := back()
	require.NoError(t, err, out)
	text, err := os.ReadFile(filepath.Join(dir, "west", "west", "isthmus.yaml"))
	require.NoError(t, err)
	old := watcherConfig(t, text)
	if r.IsStrict() {
		require.True(t, old.Security.IsolateNamespaces && old.Security.CloseDenied, "the strict settings stay")
	} else {
		require.Zero(t, old.Security, "old watchers refuse the field")
	}
	require.Equal(t, []string{"shop"}, old.Import.Rules[0].Namespaces, "the partner stays restricted")
	require.Equal(t, r.IsStrict(), strings.Contains(string(text), "isthmus-pod-identity"))

	west.set(false, podIdentity)
	west.set(false, "importServices")
	require.NoError(t, west.saveState(t.Context()))
	out, err = back()
	require.NoError(t, err, out)
	if r.HasTunnel() { // the oldest release has no chosen.yaml
		require.Equal(t, false, storedIn(t, filepath.Join(dir, "west", "west", "isthmus.yaml")).values[podIdentity], "the next upgrade must not grant it")
		require.Equal(t, false, storedIn(t, filepath.Join(dir, "west", "west", "isthmus.yaml")).values["importServices"])
	}

	west.releaseSecurity(west.values) // as in clusters that have opted in
	require.NoError(t, west.saveState(t.Context()))
	var more []string
	if !r.HasTunnel() { // later releases drop the values that they don't know
		more = []string{"--values", filepath.Join(dir, "values.yaml")}
		require.NoError(t, os.WriteFile(more[1], []byte("security: null\n"), 0o600))
	}
	out, err = back(more...)
	require.NoError(t, err, out)
	delete(west.values, security)

	west.choose(tunnel, "expose")
	require.NoError(t, west.saveState(t.Context()))
	out, err = back()
	if r.HasTunnel() {
		require.NoError(t, err, out)
		return
	}
	require.Error(t, err)
	require.Contains(t, out, "/expose")
	out, err = back("--expose", "nodePort")
	require.NoError(t, err, out)
}

// storedIn returns the state among the manifests of a dry run.
func storedIn(t *testing.T, file string) (s stored) {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	objects, err := kubeclient.DecodeObjects(text)
	require.NoError(t, err)
	i := slices.IndexFunc(objects, func(o *unstructured.Unstructured) bool { return o.GetName() == stateConfigMap })
	require.NotEqual(t, -1, i)
	data, _, err := unstructured.NestedStringMap(objects[i].Object, "data")
	require.NoError(t, err)
	require.NoError(t, s.read(data))
	return s
}
