package install

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestChartKinds: a kind of object that the chart gets must be found again when it leaves.
func TestChartKinds(t *testing.T) {
	c, _ := fakeCluster(t, "west")
	c.APIs = []string{"security.openshift.io/v1"}
	f := &fleet{Options: Options{Values: map[string]any{
		"expose": "nodePort", "mcs": true, "tls": map[string]any{"certManager": map[string]any{"enabled": true}},
		"publish":        map[string]any{"zones": []any{map[string]any{"name": "apps.example.com", "nameServers": []any{"ns.example.com"}}}},
		"serviceMonitor": map[string]any{"enabled": true}, "prometheusRule": map[string]any{"enabled": true},
	}}, clusters: []*cluster{c}, start: time.Now()}
	require.NoError(t, f.chooseValues(true))
	objects, err := c.render()
	require.NoError(t, err)
	for _, object := range objects {
		if object.GetKind() != "Namespace" {
			require.Contains(t, chartKinds, object.GroupVersionKind())
		}
	}
}
