//go:build integration

package install

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestUpdateOthers: a cluster that the command does not name lets the Pods of a new one in.
func TestUpdateOthers(t *testing.T) {
	t.Parallel()
	server := kubetest.Start(t)
	o := Options{
		Kubeconfig: kubeconfig(t, server.Admin()), Contexts: []string{"west"}, PKI: pki.Dir(t.TempDir()), Image: "example.com/isthmus:v1", Out: io.Discard,
	}
	f, err := openFleet(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, f.chooseValues(true))
	west := f.clusters[0]
	west.choose(map[string]any{"loadBalancer": map[string]any{"sourceRanges": []any{"10.2.0.0/16"}}}, "expose")
	west.peers["east"] = member{Address: "10.2.0.1:7946", Callers: []string{"10.2.0.0/16"}}
	require.NoError(t, west.applyChart(t.Context()))
	require.NoError(t, west.saveState(t.Context()))
	require.NoError(t, updateMembers(o.PKI, func(noted map[string]member) { noted["west"] = member{Context: "west"} }))

	east, _ := fakeCluster(t, "east", newNode("e", "", "True", internalIP("10.2.0.2")))
	east.address = "10.2.0.9:7946"
	central, _ := fakeCluster(t, "central", newNode("c", "", "True", internalIP("10.3.0.1")))
	central.address = "10.3.0.1:7946"
	now := &fleet{Options: o, clusters: []*cluster{central, east}}
	require.NoError(t, now.exchangeAddresses(t.Context()))
	all, err := readMembers(o.PKI)
	require.NoError(t, err)
	require.NotContains(t, all, "central", "if the command is interrupted now, the next one tells west")
	require.NoError(t, now.updateOthers(t.Context()))

	f, err = openFleet(t.Context(), o)
	require.NoError(t, err)
	west = f.clusters[0]
	ranges, _, _ := unstructured.NestedSlice(west.values, "expose", "loadBalancer", "sourceRanges")
	require.Equal(t, []any{"10.2.0.0/16", "10.3.0.0/16"}, ranges)
	require.Equal(t, map[string]member{"east": {Address: "10.2.0.9:7946", Callers: []string{"10.2.0.0/16"}}, "central": {Callers: []string{"10.3.0.0/16"}}}, west.peers, "the new one is found through gossip")
	all, err = readMembers(o.PKI)
	require.NoError(t, err)
	require.Contains(t, all, "central")
	watchers, err := server.Client().AppsV1().Deployments("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
	require.NoError(t, err)
	config, err := server.Client().CoreV1().ConfigMaps("isthmus").Get(t.Context(), watchers.Spec.Template.Spec.Volumes[0].ConfigMap.Name, metav1.GetOptions{})
	require.NoError(t, err)
	require.Contains(t, config.Data["watcher.yaml"], "10.3.0.0/16")

	// A run that ends with work for the user has noted its clusters before.
	require.NoError(t, Forget(o.PKI, "west"))
	ctx, cancel := context.WithCancel(t.Context())
	o.Out = writer(func(text string) {
		if strings.Contains(text, "waiting for") { // nothing starts Pods here
			cancel()
		}
	})
	o.Values = map[string]any{"gossip": map[string]any{"advertise": "10.1.0.1:7946"}, "gossipService": map[string]any{"type": "ClusterIP"}}
	require.Error(t, Connect(ctx, o))
	require.ErrorIs(t, ctx.Err(), context.Canceled)
	all, err = readMembers(o.PKI)
	require.NoError(t, err)
	require.Contains(t, all, "west")
}
