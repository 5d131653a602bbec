package process

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestAllReplacedWhileCutOff: west loses its watcher and its agent with all
// copies of the table while it can't reach east. It must not deny east's names,
// and its own must be answered.
func TestAllReplacedWhileCutOff(t *testing.T) {
	t.Parallel()
	s := clusters(t, "west", "east")
	west, east := s.Clusters[0], s.Clusters[1]
	stock := cluster.Query{Name: "stock.shop.global.", Type: "A"}
	known := filepath.Join(west.State(), "clusters")
	wait.Within(t, waitTimeout, func(try wait.Try) {
		text, err := os.ReadFile(known)
		require.NoError(try, err)
		require.Equal(try, "east\n", string(text))
	}, "west remembers east")

	s.Step("cut off", func(t *testing.T) {
		east.Watcher.Freeze()
		west.Agent.Kill()
		west.Watcher.Kill()
		require.NoError(t, os.RemoveAll(west.Snapshot()))
		require.NoError(t, os.RemoveAll(filepath.Join(west.State(), "peers")))
		west.Watcher.Start()
		west.Agent.Start()
		west.Answers("user.shop.global.", "A", west.ClusterIP("user"))
		loop := west.Loop(
			cluster.Expect{Query: stock, Right: []string{"SERVFAIL"}},
			cluster.Expect{Query: cluster.Query{Name: "east.user.shop.global.", Type: "A"}, Right: []string{"SERVFAIL"}},
			cluster.Expect{Query: cluster.Query{Name: "user.shop.global.", Type: "A"}, Right: []string{west.ClusterIP("user")}},
		)
		loop.Goes(30)
		loop.Stop()
		require.True(t, west.WatcherReady(), "others reach it through its Service")
		require.InDelta(t, 1, west.Metric("isthmus_replica_incomplete"), 0)
		require.Equal(t, []string{"east"}, waiting(t, west))
	})
	s.Step("healed", func(t *testing.T) {
		loop := west.Loop(cluster.Expect{Query: stock, Right: []string{"SERVFAIL", east.Gateway}})
		east.Watcher.Thaw()
		west.Answers(stock.Name, stock.Type, east.Gateway)
		west.Answers("nothing.shop.global.", "A", "NXDOMAIN")
		loop.Stop()
		require.Zero(t, west.Metric("isthmus_replica_incomplete"))
		require.Empty(t, waiting(t, west))
	})
}

// waiting returns the clusters that a watcher waits for, by `isthmus status`.
func waiting(t *testing.T, c *cluster.Cluster) []string {
	t.Helper()
	r := cluster.Run(t, waitTimeout, "status", "--addr", "http://"+c.HTTP, "-o", "json")
	var status struct{ Waiting []string }
	require.NoError(t, json.Unmarshal([]byte(r.Stdout), &status), r.Stderr) // exit code 1 is a problem in the status
	return status.Waiting
}
