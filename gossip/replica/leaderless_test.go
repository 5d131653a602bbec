package replica_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica"
)

// TestAgentsMissLeaderWithoutSuccessor: the API server responds, but refuses to write the Lease. The last leader still sends heartbeats.
func TestAgentsMissLeaderWithoutSuccessor(t *testing.T) {
	for _, watcher := range []string{"w0.east", "w1.east"} {
		t.Run(watcher, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, terms := newClusterset(t), &epochs{}
				leader := s.start("w0.east")
				leader.publisher.Update(exports("east"))
				stopLeading := leader.lead(terms)
				s.start("w1.east").publisher.Update(exports("east"))
				west := s.start("w0.west")
				tunnel, err := replica.NewSubscriber(replica.SubscriberConfig{
					Watchers: []string{watcher}, Identity: s.identities["east"], Table: discovery.NewTable(),
					Dial: func(ctx context.Context, to replica.Peer) (net.Conn, error) { return s.connect(ctx, to.Addr) },
				})
				require.NoError(t, err)
				go func() { _ = tunnel.Run(t.Context()) }()
				requireLastSeen := func(want time.Time, heard func(string) (time.Time, bool), why string) {
					got, _ := heard("east")
					require.WithinDuration(t, want, got, 15*time.Second, why)
				}

				time.Sleep(time.Minute)
				stopLeading()
				stopped := time.Now()
				time.Sleep(time.Minute)
				requireLastSeen(stopped, tunnel.Heard, "nothing updates the records")
				requireLastSeen(time.Now(), west.Heard, "the cluster is alive")

				leader.lead(terms)
				time.Sleep(time.Minute)
				requireLastSeen(time.Now(), tunnel.Heard, "it has a leader again")
			})
		})
	}
}
