package watcher_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
	"github.com/isthmus-dns/isthmus/test/lib/watchertest"
)

// TestAdvertisedAddressesAreLost: only east's seed address works, and both gossip and gRPC use it.
func TestAdvertisedAddressesAreLost(t *testing.T) {
	t.Parallel()
	set := watchertest.New(t)
	east, west := set.Add("east"), set.Add("west")
	east.Advertise = freeport.Addr(t)
	west.Advertise = freeport.Addr(t)
	east.Launch()
	west.Launch()

	wait.For(t, func(try wait.Try) {
		status, err := east.API.Status(t.Context())
		require.NoError(try, err)
		require.Equal(try, new(true), status.Reachable, "east asks by gossip, and west replies after a gRPC call")
	})
}
