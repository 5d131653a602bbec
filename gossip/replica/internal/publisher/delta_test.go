package publisher

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/storetest"
	"github.com/isthmus-dns/isthmus/test/lib/parttest"
)

// TestLostAnnouncements: a watcher that has lost some announcements takes the next one without a pull, if they are
// recent and small.
func TestLostAnnouncements(t *testing.T) {
	for _, tt := range []struct {
		name  string
		pause time.Duration
		lost  int
		many  int // services that each change is about
		want  store.Outcome
	}{
		{"none", time.Second, 0, 1, store.Applied},
		{"one", time.Second, 1, 1, store.Applied},
		{"three at once", 200 * time.Millisecond, 3, 1, store.Applied},
		{"one, long ago", repeatWindow + time.Second, 1, 1, store.Gap},
		{"a large one", time.Second, 1, 100, store.Gap},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var services []*discovery.Service
				for i := range 500 {
					services = append(services, parttest.Service(fmt.Sprint("service-", i), 1))
				}
				l, west := newLeader(t, services...), storetest.New(t, "west", nil)
				defer l.lead()()
				take := func() (result store.Outcome) {
					l.mu.Lock()
					defer l.mu.Unlock()
					_, result, err := west.Accept(l.sent[len(l.sent)-1])
					require.NoError(t, err)
					return result
				}
				require.Equal(t, store.Applied, take())
				for i := range tt.lost + 1 {
					var changed []*discovery.Service
					for k := range tt.many {
						changed = append(changed, parttest.Service(fmt.Sprint("service-", i*tt.many+k), 2))
					}
					l.Update(discovery.Update{Services: changed, Removed: []discovery.Key{services[499-i].Key()}})
					time.Sleep(tt.pause)
				}
				require.Equal(t, tt.want, take())
			})
		})
	}
}

// TestChangesReplaceHeartbeats: a cluster that changes all the time needs no heartbeats, and one that stops has the next
// one in time.
func TestChangesReplaceHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t, parttest.Service("user", 1))
		go func() { _ = l.Run(t.Context()) }()
		defer l.lead()()
		said := func() int { l.mu.Lock(); defer l.mu.Unlock(); return len(l.sent) }
		before := said()
		for i := range 10 {
			l.Update(discovery.Update{Services: []*discovery.Service{parttest.Service("user", uint32(2+i%2))}})
			time.Sleep(heartbeatInterval / 2)
		}
		require.Equal(t, 10, said()-before)
		time.Sleep(heartbeatInterval/2 + time.Millisecond)
		require.Equal(t, 11, said()-before)
		time.Sleep(heartbeatInterval)
		require.Equal(t, 12, said()-before)
	})
}
