package install

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
	"github.com/isthmus-dns/isthmus/test/lib/watchertest"
)

// TestOnlyTheRetiredClusterRejoins: with the predecessor's retirement undone, remote clusters would refuse a rebuilt cluster as its clone.
func TestOnlyTheRetiredClusterRejoins(t *testing.T) {
	t.Parallel()
	s := watchertest.New(t)
	west, east := s.Add("west"), s.Add("east")
	watchertest.Start(west, east)
	retirement := replica.Retirement{Identity: east.Identity(trust.Watcher), Watcher: west.Gossip}
	wait.For(t, func(try wait.Try) {
		_, err := retirement.Look(t.Context())
		require.NoError(try, err)
	})

	east.Stop()
	retired, err := retirement.Do(t.Context())
	require.NoError(t, err)
	isRetired := func() bool {
		found, err := retirement.Look(t.Context())
		require.NoError(t, err)
		return found.Already
	}

	rebuilt := &cluster{uid: "another"}
	require.NoError(t, rebuilt.undoRetirement(t.Context(), retirement))
	require.True(t, isRetired())

	same := &cluster{uid: retired.UID}
	require.NoError(t, same.undoRetirement(t.Context(), retirement))
	require.False(t, isRetired())
}

// TestTwinIsAnotherCluster: connect must not take a cluster with the same declared uid for the one that it installs.
func TestTwinIsAnotherCluster(t *testing.T) {
	c := &cluster{uid: "green", stored: stored{values: map[string]any{"uid": "from-git"}}}
	require.True(t, c.isInstance("from-git", "green"))
	require.True(t, c.isInstance("from-git", ""), "a stored head without an instance")
	require.False(t, c.isInstance("from-git", "blue"))
}
