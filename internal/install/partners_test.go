//go:build integration

package install

import (
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/pki"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestPartnerRules: a cluster that is connected after the invitation restricts the partner, and the user's own rules stay.
func TestPartnerRules(t *testing.T) {
	pkiDir := pki.Dir(t.TempDir())
	data, _ := reconnect(t, io.Discard, pkiDir, nil, "")
	restrict := func(namespaces ...string) {
		require.NoError(t, Restrict(t.Context(), Options{PKI: pkiDir, Out: io.Discard}, "partner", namespaces))
	}
	rules := func(values string) []part.ImportRule {
		var objects []*unstructured.Unstructured
		data, objects = reconnect(t, io.Discard, pkiDir, data, values)
		return watcherConfigOf(t, objects).Import.Accepted().Rules
	}
	partner := func(services int, namespaces ...string) part.ImportRule {
		return part.ImportRule{Clusters: []string{"partner"}, Namespaces: namespaces, Services: services, NoAliases: true}
	}
	restrict("shop", "billing")
	data = nil // a new cluster
	require.Equal(t, []part.ImportRule{partner(0, "shop", "billing")}, rules(""))

	own := part.ImportRule{Clusters: []string{"part*"}, Namespaces: []string{"sh*", "blog"}, Services: 5}
	want := []part.ImportRule{partner(5, "shop"), own}
	require.Equal(t, want, rules(`import: {rules: [{clusters: ["part*"], namespaces: ["sh*", blog], services: 5}]}`))
	restrict()
	require.Equal(t, want, rules(""), "after an invitation without --namespaces")
	restrict("billing")
	require.Equal(t, []part.ImportRule{partner(5, noNamespace), own}, rules(""), "the user's rule allows none of them")
	restrict("*")
	require.Equal(t, []part.ImportRule{own}, rules(""))
}

// TestPartnersOfOtherClusters: without the file beside the CA, a new cluster gets the restrictions of the one that is named with it.
func TestPartnersOfOtherClusters(t *testing.T) {
	west, _ := fakeCluster(t, "west")
	east, _ := fakeCluster(t, "east")
	west.chosen[partnersKey] = map[string]any{"partner": []any{"shop"}}
	f := &fleet{Options: Options{PKI: pki.Dir(t.TempDir())}, clusters: []*cluster{east, west}}
	require.NoError(t, f.inheritPartners())
	for _, c := range f.clusters {
		require.Equal(t, partners{"partner": {"shop"}}, c.partners())
	}
}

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
}
