package install

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

// TestPartnerRules: a cluster that is connected after the invitation restricts the partner, and the user's own rules stay.
func TestPartnerRules(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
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
	require.Equal(t, want, rules(""), "in a later run")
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

func TestWhyOpen(t *testing.T) {
	for text, want := range map[string]string{
		"{expose: tunnel}": "security.defaultClients is all",
		"{expose: tunnel, security: {defaultClients: namespace}}":                   "security.defaultClients is namespace",
		"{expose: tunnel, security: {defaultClients: none}}":                        "",
		"{expose: tunnel, security: {defaultClients: none, auditClients: none}}":    "",
		"{expose: tunnel, security: {defaultClients: none, auditClients: default}}": "security.auditClients",
		"{expose: tunnel, security: {defaultClients: none, requireTunnel: false}}":  "security.requireTunnel is off",
		"{expose: nodePort, security: {defaultClients: none}}":                      "security.requireTunnel is off",
		"{expose: none, security: {defaultClients: none, requireTunnel: true}}":     "",
	} {
		var chartValues map[string]any
		require.NoError(t, yaml.Unmarshal([]byte(text), &chartValues))
		got := whyOpen(chartValues)
		require.Contains(t, got, want, text)
		require.Equal(t, want == "", got == "", text)
	}
}
