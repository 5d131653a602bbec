package route_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

func TestSingleWritersFollowTheTable(t *testing.T) {
	table := discovery.NewTable()
	version := discovery.Version{Epoch: 1}
	publish := func(cluster, name string, priority uint32) {
		version.Epoch++
		s := &discovery.Service{Namespace: "shop", Name: name, Kind: discovery.KindClusterIP}
		s.Failover = &discovery.Failover{Priority: priority}
		table.Apply(cluster, discovery.Update{Services: []*discovery.Service{s}}, version)
	}
	var writers route.SingleWriters
	exportedBy := func(cluster string) []discovery.Key {
		writers.Update(table)
		return writers.ExportedBy(func(name string) bool { return name == cluster })
	}

	publish("east", "db", 0)
	publish("east", "cache", 0)
	require.Empty(t, exportedBy("east"))

	publish("north", "db", 1)
	publish("south", "cache", 1)
	require.Equal(t, []discovery.Key{"cache.shop", "db.shop"}, exportedBy("east"))
	require.Equal(t, []discovery.Key{"db.shop"}, exportedBy("north"))

	publish("north", "db", 0)
	require.Equal(t, []discovery.Key{"cache.shop"}, exportedBy("east"))

	publish("north", "db", 2)
	publish("east", "queue", 0)
	publish("north", "queue", 1)
	for range 20 { // in any order of a map
		require.Equal(t, []discovery.Key{"cache.shop", "db.shop", "queue.shop"}, exportedBy("east"))
	}
	publish("north", "db", 0)
	publish("north", "queue", 0)

	// A cluster's own record makes the journal incomplete.
	table.Apply("south", discovery.Update{Cluster: &discovery.Cluster{Name: "south"}, Whole: true}, version)
	require.Empty(t, exportedBy("east"))
}
