package process

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestWatcherRestarts: whatever becomes of east's watcher, west answers all
// names as before, and follows east again when it is back.
func TestWatcherRestarts(t *testing.T) {
	t.Parallel()
	s := clusters(t, "west", "central", "east")
	west, east := s.Clusters[0], s.Clusters[2]
	for _, c := range []struct {
		name  string
		end   func(*cluster.Process)
		loses string // in the state directory
		fresh string // exported afterwards
	}{
		{name: "stopped", end: (*cluster.Process).Stop, fresh: "one"},
		{name: "killed", end: (*cluster.Process).Kill, fresh: "two"},
		{name: "killed, epoch lost", end: (*cluster.Process).Kill, loses: "epoch", fresh: "three"},
	} {
		s.Step(c.name, func(t *testing.T) {
			before := east.Epoch()
			questions := expected(s)
			loop := west.Loop(questions...)
			loop.Goes(2 * len(questions))
			c.end(east.Watcher)
			if c.loses == "" {
				west.Members(2)
				loop.Goes(2 * len(questions)) // the member is gone, its names are not
			}
			if c.loses != "" {
				require.NoError(t, os.Remove(filepath.Join(east.State(), c.loses)))
			}
			east.Watcher.Start()
			// east's later updates reach west: the epoch is newer than west's copy, even if east has lost its own.
			fresh := cluster.Service{Namespace: "fresh", Name: c.fresh, Ready: 1}
			east.Export(fresh)
			west.Answers(fresh.Name+".fresh.global.", "A", east.Gateway)
			require.Greater(t, east.Epoch(), before)
			loop.Goes(2 * len(questions))
			t.Logf("%d answers, none lost, none wrong", loop.Stop())
		})
	}
}

// TestRebuiltUnderItsOldName rebuilds a lost cluster with another UID. Its watcher logs the remedy, and needs no restart afterwards.
func TestRebuiltUnderItsOldName(t *testing.T) {
	t.Parallel()
	s := clusters(t, "west", "east")
	west, east := s.Clusters[0], s.Clusters[1]
	east.Watcher.Kill()
	east.Agent.Kill()
	require.NoError(t, os.RemoveAll(east.State()))
	require.NoError(t, os.RemoveAll(east.Snapshot()))
	east.Export(cluster.Service{Namespace: "fresh", Name: "rebuilt", Ready: 1})

	east.Watcher.Start()
	east.Agent.Start()
	east.Watcher.Logged("nothing is published", "if that cluster is permanently gone, run `isthmus retire east -c "+east.ConfigFile()+"`")
	require.Zero(t, east.Metric("isthmus_watcher_leading"))
	r := cluster.Run(t, waitTimeout, "retire", "east", "-c", east.ConfigFile(), "--yes")
	require.Zero(t, r.Code, r.Stderr)
	west.Answers("rebuilt.fresh.global.", "A", east.Gateway)
	east.Answers("rebuilt.fresh.global.", "A", east.ClusterIP("rebuilt"))
	require.True(t, east.Watcher.Running())
}

// TestRebuiltWhileCutOff lets the new watcher publish before it can learn that its name is taken. Its own agent
// answers, and it logs the remedy once it sees the conflict.
func TestRebuiltWhileCutOff(t *testing.T) {
	t.Parallel()
	s := clusters(t, "west", "east")
	west, east := s.Clusters[0], s.Clusters[1]
	east.Watcher.Kill()
	require.NoError(t, os.RemoveAll(east.State()))
	east.Export(cluster.Service{Namespace: "fresh", Name: "rebuilt", Ready: 1})
	west.Watcher.Freeze()
	east.Watcher.Start()
	east.Answers("rebuilt.fresh.global.", "A", east.ClusterIP("rebuilt"))
	east.Reaches(1, "isthmus_watcher_leading")

	west.Watcher.Thaw()
	wait.Within(t, waitTimeout, func(try wait.Try) { require.Zero(try, east.Metric("isthmus_watcher_leading")) })
	r := cluster.Run(t, waitTimeout, "status", "--addr", "http://"+east.HTTP)
	require.Contains(t, r.Stdout, "if that cluster is permanently gone, run `isthmus retire east -c "+east.ConfigFile()+"`")
	require.Contains(t, r.Stdout, "with -c and this watcher's configuration file", "there is no context without Kubernetes")
	r = cluster.Run(t, waitTimeout, "retire", "east", "-c", east.ConfigFile(), "--yes")
	require.Zero(t, r.Code, r.Stderr)
	west.Answers("rebuilt.fresh.global.", "A", east.Gateway)
	east.Reaches(1, "isthmus_watcher_leading")
}

// TestDamagedEpochFile checks that a watcher with a damaged epoch file publishes nothing, reports that, and stays
// ready for agents and remote clusters.
func TestDamagedEpochFile(t *testing.T) {
	t.Parallel()
	s := clusters(t, "west", "east")
	east := s.Clusters[1]
	east.Watcher.Kill()
	file := filepath.Join(east.State(), "epoch")
	require.NoError(t, os.WriteFile(file, []byte("damaged"), 0o600))
	east.Watcher.Start()
	east.Watcher.Logged("nothing is published", file)
	wait.Within(t, waitTimeout, func(try wait.Try) { require.True(try, east.WatcherReady()) }, "it has its part from west")
	require.Zero(t, east.Metric("isthmus_watcher_leading"))
	r := cluster.Run(t, waitTimeout, "status", "--addr", "http://"+east.HTTP, "-o", "json")
	require.Contains(t, r.Stdout, file+": is no number; remove it")

	require.NoError(t, os.Remove(file))
	east.Reaches(1, "isthmus_watcher_leading")
}

// TestNeverPublished starts a cluster that can never publish. The advice in remote clusters points to that cluster,
// and not to the firewall.
func TestNeverPublished(t *testing.T) {
	t.Parallel()
	s := cluster.New(t, "west", "east")
	west, east := s.Clusters[0], s.Clusters[1]
	require.NoError(t, os.MkdirAll(east.State(), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(east.State(), "epoch"), []byte("damaged"), 0o600))
	west.Watcher.Start()
	east.Watcher.Start()
	wait.Within(t, waitTimeout, func(try wait.Try) {
		r := cluster.Run(t, waitTimeout, "status", "--addr", "http://"+west.HTTP)
		require.Contains(try, r.Stdout, "\nnote: watchers of east are connected, but have published nothing yet\n")
	})
}

// TestStateLost deletes the state directory, in which a manifest source keeps the cluster's UID. The watcher then
// can't prove that it owns the part that remote clusters hold, and logs the remedy. They keep their records.
func TestStateLost(t *testing.T) {
	t.Parallel()
	s := clusters(t, "west", "east")
	west, east := s.Clusters[0], s.Clusters[1]
	uid, err := os.ReadFile(filepath.Join(east.State(), "uid"))
	require.NoError(t, err)
	epoch := east.Epoch()
	questions := expected(s)
	loop := west.Loop(questions...)
	east.Watcher.Kill()
	require.NoError(t, os.RemoveAll(east.State()))

	east.Watcher.Start()
	line := east.Watcher.Logged("nothing is published", "cluster name is taken")
	require.Contains(t, line, string(uid[:len(uid)-1]), "the uid that the others know")
	require.Contains(t, line, filepath.Join(east.State(), "uid"), "where to write it")

	// After the remedy in the log line, it resumes where it was.
	east.Watcher.Stop()
	require.NoError(t, os.WriteFile(filepath.Join(east.State(), "uid"), uid, 0o600))
	east.Watcher.Start()
	fresh := cluster.Service{Namespace: "fresh", Name: "repaired", Ready: 1}
	east.Export(fresh)
	west.Answers("repaired.fresh.global.", "A", east.Gateway)
	require.Greater(t, east.Epoch(), epoch)
	loop.Goes(2 * len(questions))
	t.Logf("%d answers, none lost, none wrong", loop.Stop())
}

// TestRebuiltWithDeclaredUID: a rebuilt cluster replaces its predecessor without a command, whichever of the others is older.
func TestRebuiltWithDeclaredUID(t *testing.T) {
	t.Parallel()
	current, previous := cluster.Binary(t), cluster.Previous(t).Binary()
	t.Run("current predecessor", func(t *testing.T) { testRebuiltWithDeclaredUID(t, current, previous) })
	t.Run("older predecessor", func(t *testing.T) { testRebuiltWithDeclaredUID(t, previous, previous) })
}

func testRebuiltWithDeclaredUID(t *testing.T, predecessor, inNorth string) {
	t.Parallel()
	s := cluster.New(t, "west", "east", "north")
	west, east, north := s.Clusters[0], s.Clusters[1], s.Clusters[2]
	east.Watcher.UseBinary(predecessor)
	north.Watcher.UseBinary(inNorth)
	east.Rewrite("cluster: east", "uid: from-git\ncluster: east")
	old := cluster.Service{Namespace: "shop", Name: "old", Ready: 1}
	east.Export(old)
	s.Start()
	west.Answers("old.shop.global.", "A", east.Gateway)
	north.Answers("old.shop.global.", "A", east.Gateway)

	east.Watcher.Kill()
	require.NoError(t, os.RemoveAll(east.State()))
	east.Unexport(old)
	east.Export(cluster.Service{Namespace: "shop", Name: "rebuilt", Ready: 1})
	east.Watcher.UseBinary(cluster.Binary(t))
	east.Watcher.Start()
	west.Answers("rebuilt.shop.global.", "A", east.Gateway)
	north.Answers("rebuilt.shop.global.", "A", east.Gateway)
}
