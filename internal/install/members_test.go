package install

import (
	"context"
	"io"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/rest"

	"github.com/isthmus-dns/isthmus/internal/pki"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestRetireLostCluster: the error of a lost cluster names the command that takes it out of the others.
func TestRetireLostCluster(t *testing.T) {
	lost := httptest.NewServer(nil)
	lost.Close()
	o := Options{Kubeconfig: kubeconfig(t, &rest.Config{Host: lost.URL}, &rest.Config{Host: lost.URL}), Contexts: []string{"east"}, PKI: pki.Dir(t.TempDir()), Out: io.Discard}
	require.NotContains(t, Disconnect(t.Context(), o).Error(), "isthmus retire", "it is not in clusters.yaml")
	require.NoError(t, updateMembers(o.PKI, func(noted map[string]member) {
		noted["west"], noted["shop"] = member{Context: "west"}, member{Context: "east"}
	}))
	for _, command := range []func() error{
		func() error { return Disconnect(t.Context(), o) },
		func() error { return Connect(t.Context(), o) },
	} {
		require.ErrorContains(t, command(), "isthmus retire shop --context west")
	}
	require.NoError(t, Forget(o.PKI, "shop"))
	all, err := readMembers(o.PKI)
	require.NoError(t, err)
	require.Equal(t, map[string]member{"west": {Context: "west"}}, all)

	empty := pki.Dir(filepath.Join(t.TempDir(), "none"))
	require.NoError(t, Forget(empty, "shop"))
	require.NoDirExists(t, string(empty))
}

// TestLearnPeers: seeds that point to dead nodes, and clusters that have left, are forgotten.
func TestLearnPeers(t *testing.T) {
	c, _ := fakeCluster(t, "west")
	c.peers = map[string]member{
		"east": {Address: "10.0.0.9:30946", Callers: []string{"203.0.113.7/32"}}, "central": {Address: "lb.example.net:7946"}, "left": {Address: "10.0.0.8:30946", Callers: []string{"10.0.0.0/16"}},
		"silent": {Address: "10.0.0.7:30946"}, "old.example.net:7946": {Address: "old.example.net:7946"},
	}
	age := int64(3)
	c.learnPeers(&api.Status{
		Clusters: []api.Cluster{{Name: "west"}, {Name: "east", AgeSeconds: &age}, {Name: "central"}, {Name: "silent"}, {Name: "partner"}},
		Members: []api.Member{
			{Cluster: "west", Address: "10.1.0.1:30946"},
			{Cluster: "east", Address: "10.0.0.2:30946"},
			{Cluster: "central", Address: "203.0.113.1:7946"},
			{Cluster: "partner", Address: "10.5.0.1:7946"},
		},
	})
	require.True(t, c.seesPeers)
	require.Equal(t, map[string]member{
		"east": {Address: "10.0.0.2:30946", Callers: []string{"203.0.113.7/32"}}, "central": {Address: "lb.example.net:7946"}, "silent": {Address: "10.0.0.7:30946"},
		"old.example.net:7946": {Address: "old.example.net:7946"}, "partner": {Callers: []string{"10.5.0.0/16"}},
	}, c.peers)
}

// TestDisconnectLastClusters: no cluster is notified that a cluster leaves if all others leave with it.
func TestDisconnectLastClusters(t *testing.T) {
	west, _ := fakeCluster(t, "west")
	east, _ := fakeCluster(t, "east")
	west.peers["east"], east.peers["west"] = member{Address: "192.0.2.2:7946"}, member{Address: "192.0.2.1:7946"}
	f := &fleet{clusters: []*cluster{west, east}}
	require.NoError(t, f.retireFromOthers(t.Context(), west))
	east.peers["central"] = member{Address: "192.0.2.3:7946"}
	require.ErrorContains(t, f.retireFromOthers(t.Context(), east), "no running Pod", "central stays, and there is no watcher to tell it")
}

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
