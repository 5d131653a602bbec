package install

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

// TestTunnelIsNotDroppedUnasked: a new cluster that can't have a tunnel would get plaintext gateways instead.
func TestTunnelIsNotDroppedUnasked(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	const local = "gossipService: {externalTrafficPolicy: Local}"
	without := map[string]string{"values.yaml": local, "chosen.yaml": "tunnel: {enabled: false}"}
	beside := map[string]string{"values.yaml": "expose: nodePort", "chosen.yaml": "tunnel: {enabled: true}"}
	for name, tt := range map[string]struct {
		before map[string]string
		run    connectRun
		want   string // in the error
	}{
		"new":                    {nil, connectRun{values: local}, "To connect without encryption and client rules, pass --no-tunnel"},
		"new, without address":   {nil, connectRun{values: "gossipService: {type: ClusterIP}"}, "set tunnel.advertise"},
		"new, with --no-tunnel":  {nil, connectRun{values: local, noTunnel: new(true)}, ""},
		"new, declined by value": {nil, connectRun{values: local + "\ntunnel: {enabled: false}"}, ""},
		"running without":        {without, connectRun{}, ""},
		"running with":           {beside, connectRun{values: local}, "set tunnel.enabled: false in --values"},
		"required, but declined": {nil, connectRun{values: "security: {requireTunnel: true}", noTunnel: new(true)}, "needs a tunnel"},
	} {
		t.Run(name, func(t *testing.T) {
			f, err := prepareRun(t, pki.Dir(t.TempDir()), tt.run, tt.before)
			if tt.want != "" {
				require.ErrorContains(t, err, tt.want)
				return
			}
			require.NoError(t, err)
			require.False(t, f.clusters[0].hasTunnel())
		})
	}
}

func TestInvitationWithoutTunnelCertificate(t *testing.T) {
	c, _ := fakeCluster(t, "partner")
	require.ErrorIs(t, c.chooseTunnel(), errNoTunnelCertificate)
	require.ErrorContains(t, c.chooseTunnel(), "pass --no-tunnel")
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
			require.Contains(t, data["values.yaml"], fmt.Sprint(podIdentity, ": ", tt.granted))
		})
	}
}
