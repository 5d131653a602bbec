package store

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
)

// cluster holds one cluster's part. Writers hold mu, for a long time if the part is large. Readers load the state
// without a lock.
type cluster struct {
	mu       sync.Mutex
	state    atomic.Pointer[state]     // written while mu is held
	lastSeen atomic.Pointer[time.Time] // when the cluster's last message arrived; nil before the first
}

// state is an immutable snapshot of what the store knows about a cluster.
type state struct {
	head *part.Head // nil if the store has no part of the cluster
	// forgotten is the last head of a cluster that was unreachable for too long. It keeps peers from restoring the
	// cluster.
	forgotten *part.Head

	challenge challenge // of a twin, until the head has reached its epoch

	part      *part.Part      // all records that the cluster publishes
	selection *part.Selection // the records that are in the table
	memory    clusterMemory   // what the part and the selection take

	receivedAt     time.Time // when the head arrived, by announcement or pull
	untrustedSince time.Time // when the signer's CA was found removed; zero while it is trusted
	throttledUntil time.Time // deltas are ignored until then, because the cluster exceeds its quota
	// delay is how long the last change took from the publisher to the table, including the skew of their clocks. It is
	// zero before the first change.
	delay time.Duration
}

// isActive reports whether the cluster has a part and is not retired.
func (st *state) isActive() bool { return st.head != nil && !st.head.Retired }

// setHead records a head that has just been verified or signed.
func (st *state) setHead(h *part.Head) {
	st.head = h
	st.forgotten = nil
	st.receivedAt = time.Now()
	st.untrustedSince = time.Time{}
	if h.Epoch >= st.challenge.epoch {
		st.challenge = challenge{}
	}
}

// updateState replaces the state. The caller holds the lock.
func (c *cluster) updateState(edit func(*state)) {
	next := *c.state.Load()
	edit(&next)
	c.state.Store(&next)
}

var emptyState = &state{part: part.Empty}

// stateOf returns a cluster's state without making an entry for it.
func (s *Store) stateOf(cluster string) *state {
	if c, ok := s.clusters.Load(cluster); ok {
		return c.state.Load()
	}
	return emptyState
}

// namesPerCluster times Limits.Clusters bounds the store's entries, including those of retired and forgotten clusters.
// Such an entry keeps the last head (1.5 KB), so that older heads stay refused.
const namesPerCluster = 16

// ensureCluster returns a cluster's entry, and creates it if necessary. It fails only if a new entry exceeds the limit.
func (s *Store) ensureCluster(name string) (*cluster, error) {
	if c, ok := s.clusters.Load(name); ok {
		return c, nil
	}
	if s.clusters.Size() >= namesPerCluster*s.Limits.Clusters {
		return nil, fmt.Errorf("cluster %s: %w", name, ErrTooMany)
	}

	fresh := &cluster{}
	fresh.state.Store(&state{part: part.Empty, selection: part.Everything(name, part.Empty)})
	c, _ := s.clusters.LoadOrStore(name, fresh)
	return c, nil
}

// lockCluster is like ensureCluster, but locks the entry. The caller unlocks it.
func (s *Store) lockCluster(name string) (*cluster, error) {
	c, err := s.ensureCluster(name)
	if err == nil {
		c.mu.Lock()
	}
	return c, err
}
