//go:build integration

package install

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/internal/config"
)

// watcherConfig returns the watcher.yaml among manifests.
func watcherConfig(t *testing.T, manifests []byte) *config.Config {
	t.Helper()
	objects, err := kubeclient.DecodeObjects(manifests)
	require.NoError(t, err)
	return watcherConfigOf(t, objects)
}

func TestSecurityDefaults(t *testing.T) {
	isolated := config.Security{
		IsolateNamespaces: true, CheckLocalClients: true, CloseDenied: true, RestrictReports: true, RestrictWatcherReports: true,
	}
	strict := isolated
	strict.RequireTunnel = true
	trusting, lenient := strict, strict
	trusting.TrustedNamespaces = []string{"infra"}
	lenient.CloseDenied = false

	// Stored states, some of which have a section `security` in chosen.yaml.
	allOff := map[string]string{"values.yaml": "expose: tunnel", "chosen.yaml": "expose: tunnel"}
	chosenOff := map[string]string{"values.yaml": "expose: tunnel", "chosen.yaml": "{expose: tunnel, security: {requireTunnel: false}}"}
	chosenOn := map[string]string{"values.yaml": "expose: tunnel", "chosen.yaml": "{expose: tunnel, security: {requireTunnel: true}}"}
	declined := map[string]string{"values.yaml": "{expose: tunnel, security: {closeDenied: false}}", "chosen.yaml": "expose: tunnel"}

	for name, tt := range map[string]struct {
		before map[string]string
		runs   []string // --values
		want   config.Security
	}{
		"new":                    {nil, []string{""}, strict},
		"new, other expose":      {nil, []string{"expose: nodePort"}, isolated},
		"new, no tunnel":         {nil, []string{"tunnel: {enabled: false}"}, isolated},
		"new, opted out":         {nil, []string{"security: {requireTunnel: false}"}, isolated},
		"opted out later":        {nil, []string{"", "security: {requireTunnel: false}", "expose: tunnel"}, isolated},
		"other expose later":     {nil, []string{"", "expose: nodePort"}, isolated},
		"back to the tunnel":     {nil, []string{"", "expose: nodePort", "expose: tunnel"}, strict},
		"security: null":         {nil, []string{"security: {closeDenied: false}", "security: null"}, strict},
		"trusted namespace":      {nil, []string{"", "security: {trustedNamespaces: [infra]}"}, trusting},
		"keeps connections":      {nil, []string{"", "security: {closeDenied: false}"}, lenient},
		"existing":               {allOff, []string{""}, strict},
		"existing, chosen off":   {chosenOff, []string{""}, strict},
		"existing, other expose": {chosenOn, []string{"expose: nodePort"}, isolated},
		"existing, declined":     {declined, []string{""}, lenient},
	} {
		t.Run(name, func(t *testing.T) {
			pkiDir, data := pki.Dir(t.TempDir()), tt.before
			var objects []*unstructured.Unstructured
			for _, values := range tt.runs {
				data, objects = reconnect(t, io.Discard, pkiDir, data, values)
			}
			require.Equal(t, tt.want, watcherConfigOf(t, objects).Security)
			_, objects = reconnect(t, io.Discard, pkiDir, data, "")
			require.Equal(t, tt.want, watcherConfigOf(t, objects).Security, "after an upgrade")
		})
	}
}
