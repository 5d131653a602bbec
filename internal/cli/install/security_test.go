package install

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

// TestSecurityWithoutTunnelCertificate: an invitation of a release without tunnels gives no requireTunnel, and connect says so.
func TestSecurityWithoutTunnelCertificate(t *testing.T) {
	c, _ := fakeCluster(t, "partner")
	var out bytes.Buffer
	f := &fleet{Options: Options{Out: &out, Invitation: &Invitation{Cluster: "partner"}}, clusters: []*cluster{c}}
	require.NoError(t, c.chooseTunnel())
	require.NoError(t, f.chooseSecurity(c))
	require.NoError(t, f.exposeServices(t.Context(), c))
	require.Equal(t, map[string]any{
		requireTunnel: false, isolateNamespaces: true, checkLocalClients: true, closeDenied: true,
		restrictReports: true, restrictWatcher: true,
	}, c.values[security])
	require.Contains(t, out.String(), "has no tunnel, so traffic to and from it is not encrypted")

	given := map[string]any{security: map[string]any{requireTunnel: true}}
	require.NoError(t, c.mergeValues(given, true))
	require.ErrorContains(t, f.chooseSecurity(c), "security.requireTunnel needs a tunnel")
}

func TestPodIdentity(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	existing := map[string]string{"values.yaml": "expose: tunnel", "chosen.yaml": "expose: tunnel"}
	edited := map[string]string{"values.yaml": "podIdentity: false", "chosen.yaml": "podIdentity: true"}
	for name, tt := range map[string]struct {
		before            map[string]string
		runs              []string // --values
		granted, reported bool     // by the last run
	}{
		"new":                 {nil, []string{""}, true, true},
		"new, withheld":       {nil, []string{"podIdentity: false"}, false, false},
		"existing":            {existing, []string{""}, true, true},
		"existing, withheld":  {existing, []string{"podIdentity: false", ""}, false, false},
		"reported once":       {existing, []string{"", ""}, true, false},
		"revoked":             {nil, []string{"", "podIdentity: false", ""}, false, false},
		"back to the default": {nil, []string{"podIdentity: false", "podIdentity: null"}, true, true},
		"edited ConfigMap":    {edited, []string{"", ""}, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			pkiDir, data := pki.Dir(t.TempDir()), tt.before
			var objects []*unstructured.Unstructured
			var out bytes.Buffer
			for _, values := range tt.runs {
				out.Reset()
				data, objects = reconnect(t, &out, pkiDir, data, values)
			}
			require.Equal(t, tt.granted, slices.ContainsFunc(objects, func(o *unstructured.Unstructured) bool { return o.GetName() == "isthmus-pod-identity" }))
			require.Equal(t, tt.reported, strings.Contains(out.String(), "permission to list and watch Pods"), out.String())
			require.NotContains(t, data["values.yaml"], podIdentity, "permissions are stored in chosen.yaml")
		})
	}
}

// TestNewClusterWithImageOfAnother: a new cluster is strict, also if it gets its image from one that is not.
func TestNewClusterWithImageOfAnother(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	west, _ := fakeCluster(t, "west")
	west.installed = true
	require.NoError(t, west.restore(map[string]string{"values.yaml": "image: {repository: example.com/isthmus, tag: v1}"}))
	north, _ := fakeCluster(t, "north")
	delete(north.values, "image")
	f := &fleet{Options: Options{Out: t.Output(), PKI: pki.Dir(t.TempDir())}, clusters: []*cluster{north, west}}
	require.NoError(t, f.prepare(true))
	objects, err := north.render()
	require.NoError(t, err)

	got := watcherConfigOf(t, objects).Security
	require.True(t, got.RestrictReports && got.RestrictWatcherReports && got.CloseDenied, "%+v", got)
}
