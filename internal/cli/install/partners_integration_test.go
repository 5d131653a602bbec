//go:build integration

package install

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestRestrict: connected clusters get the rule at once, and one that can't be updated is an error.
func TestRestrict(t *testing.T) {
	server := kubetest.Start(t)
	o := Options{
		Kubeconfig: kubeconfig(t, server.Admin()), Contexts: []string{"west"}, PKI: pki.Dir(filepath.Join(t.TempDir(), "pki")),
		Image: "example.com/isthmus:v1", Out: io.Discard,
	}
	f, err := openFleet(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, f.prepare(true))
	require.NoError(t, f.clusters[0].applyChart(t.Context()))
	require.NoError(t, f.clusters[0].saveState(t.Context()))
	require.NoError(t, updateMembers(o.PKI, func(noted map[string]member) {
		noted["west"], noted["east"] = member{Context: "west"}, member{Context: "gone"}
	}))

	var out strings.Builder
	err = Restrict(t.Context(), Options{Kubeconfig: o.Kubeconfig, PKI: o.PKI, Out: &out}, "partner", []string{"shop"})
	require.ErrorContains(t, err, "--namespaces is not active in east:")
	require.Regexp(t, "east: NOT updated .*`isthmus connect --context gone`\nwest: .* partner may export only in shop, and no aliases\n", out.String())

	watchers, err := server.Client().AppsV1().Deployments(namespace).Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
	require.NoError(t, err)
	read, err := server.Client().CoreV1().ConfigMaps(namespace).Get(t.Context(), watchers.Spec.Template.Spec.Volumes[0].ConfigMap.Name, metav1.GetOptions{})
	require.NoError(t, err)
	got, err := config.Parse("watcher.yaml", []byte(read.Data["watcher.yaml"]))
	require.NoError(t, err)
	require.Equal(t, []part.ImportRule{{Clusters: []string{"partner"}, Namespaces: []string{"shop"}, NoAliases: true}}, got.Import.Rules)
	require.True(t, got.Security.RequireTunnel, "nothing else changes")

	require.Regexp(t, "east: its settings are unknown .*\n  west: security.defaultClients is all\n", CheckClosed(t.Context(), o, "partner"))
	require.NoError(t, updateMembers(o.PKI, func(noted map[string]member) { delete(noted, "east") }))
	values.DefaultClients.Set(f.clusters[0].values, "none")
	values.ExposeMode.Set(f.clusters[0].values, tunnel)
	require.NoError(t, f.clusters[0].saveState(t.Context()))
	require.NoError(t, CheckClosed(t.Context(), o, "partner"))

	for _, name := range []string{"partner", "vendor", "by-helm"} {
		require.NoError(t, os.WriteFile(o.PKI.Cert(name, trust.Watcher), nil, 0o600))
	}
	require.Regexp(t, "clients:\n  by-helm: its settings are unknown .*\nSet", CheckClosed(t.Context(), o, "vendor"))
}
