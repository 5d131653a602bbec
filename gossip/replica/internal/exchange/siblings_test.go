package exchange

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/storetest"
	"github.com/isthmus-dns/isthmus/test/lib/parttest"
)

// TestSiblingGetsFiveRequests: a watcher that was suspended after its first one must not conclude that no reply will come.
func TestSiblingGetsFiveRequests(t *testing.T) {
	for _, pause := range []time.Duration{time.Second, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			x, n := New(Config{Store: storetest.New(t, "edge", nil), Via: []string{"hub"}}), parttest.Watchers[rpc.Peer](0, 0)
			n.Members = []rpc.Peer{{Name: "old.edge", Cluster: "edge"}}
			x.SetNetwork(n)

			for range 5 {
				require.Equal(t, "old.edge", x.BetterSibling(), pause)
				time.Sleep(pause)
			}
			require.Empty(t, x.BetterSibling(), pause)
		})
	}
}
