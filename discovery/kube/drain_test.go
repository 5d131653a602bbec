//go:build integration

package kube_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/kube"
)

// TestDrain: all watchers read the wish, and it stays beside what they write.
func TestDrain(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	source := newSource(t, watcher(c))
	is := func(want bool) {
		t.Helper()
		got, err := newSource(t, watcher(c)).DrainState(t.Context())
		require.NoError(t, err)
		require.Equal(t, kube.DrainState{Drained: want}, got)
	}
	is(false)
	for _, drained := range []bool{false, true, true} { // before there is an epoch, and twice
		require.NoError(t, kube.SetDrainState(t.Context(), c.Client(), namespace, kube.DrainState{Drained: drained}))
		is(drained)
	}
	epoch, err := source.NextEpoch(t.Context(), 6)
	require.NoError(t, err)
	require.Equal(t, uint64(7), epoch)
	is(true)
	require.NoError(t, kube.SetDrainState(t.Context(), c.Client(), namespace, kube.DrainState{}))
	is(false)
	epoch, err = source.NextEpoch(t.Context(), 0)
	require.NoError(t, err)
	require.Equal(t, uint64(8), epoch)
	c.StopAPI()
	_, err = source.DrainState(t.Context())
	require.Error(t, err, "the last answer stays active")
}
