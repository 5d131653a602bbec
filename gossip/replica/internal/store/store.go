// Package store holds the parts of all clusters, and keeps the table in sync with what the import rules accept.
//
// Versions come from announcements, pulls, snapshots or the local publisher. The store verifies them and keeps whole
// parts, so that they can be forwarded. It knows neither peers nor agents, and reports changes through callbacks.
package store

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/puzpuzpuz/xsync/v3"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// Config configures the store. Its functions are called while a cluster is locked, so they must not wait or change
// that cluster.
type Config struct {
	Identity *trust.Identity
	Limits   part.Limits      // zero: DefaultLimits
	Table    *discovery.Table // written by the store only
	Log      *slog.Logger
	// FollowsWatcher is set for agents. Where two clusters claim one name, an agent takes the one that its watcher has.
	FollowsWatcher bool
	// KeepLocal keeps the local cluster's last records in the table while its part is empty, as a retirement and its undo leave it.
	KeepLocal bool
	// Refused is called for data that is refused or omitted from the table.
	Refused func(cluster string, err error)
	// Joined is called with names that other clusters already export. It may be nil.
	Joined func(cluster string, names []string)
	// Committed is called for each new version. It may be nil.
	Committed func(Commit)
}

// Store is safe for concurrent use.
type Store struct {
	Config
	clusters   *xsync.MapOf[string, *cluster] // never removed
	local      atomic.Pointer[Claim]          // nil until claimed
	members    atomic.Pointer[members]        // nil: not known
	rules      atomic.Pointer[part.Import]
	memoryMu   sync.Mutex   // held while a cluster gets its share of the memory
	memoryUsed atomic.Int64 // the sum of these shares less what is saved, in bytes
}

// cluster holds one cluster's part. Writers hold mu, for a long time if the part is large. Readers load the state
// without a lock.
type cluster struct {
	mu       sync.Mutex
	state    atomic.Pointer[state]     // written while mu is held
	lastSeen atomic.Pointer[time.Time] // when the last message came; nil if none has
}

// state is what there is of a cluster at one moment. It is immutable.
type state struct {
	head *part.Head // nil: we have no part of it
	// forgotten is the last head of a cluster that was unreachable for too long. It keeps peers from restoring the
	// cluster.
	forgotten      *part.Head
	part           *part.Part      // all that the cluster publishes
	selection      *part.Selection // what the table has of it
	memory         int             // bytes of memory that this needs at most
	saved          int             // bytes of them that it leaves to others, because its records are alike
	receivedAt     time.Time       // when the head came, also by a pull
	untrustedSince time.Time       // when the signer's CA was found removed; zero while it is trusted
	throttledUntil time.Time       // until when no change is taken, see overQuotaInterval
	delay          time.Duration   // from publishing the last change until the table had it, by two clocks; zero if none has come
}

// updateState replaces the state. The caller holds the lock.
func (c *cluster) updateState(edit func(*state)) {
	next := *c.state.Load()
	edit(&next)
	c.state.Store(&next)
}

// New creates an empty store.
func New(c Config) *Store {
	c.Table.Prefer(c.Identity.ID().Cluster)
	if c.Limits == (part.Limits{}) {
		c.Limits = DefaultLimits()
	}
	c.Table.LimitEntries(c.Limits.Memory / memoryPerEntry)
	if c.Joined == nil {
		c.Joined = func(string, []string) {}
	}
	if c.Committed == nil {
		c.Committed = func(Commit) {}
	}
	s := &Store{Config: c, clusters: xsync.NewMapOf[string, *cluster]()}
	s.rules.Store(&part.Import{})
	return s
}

// Cluster returns the name of the local cluster.
func (s *Store) Cluster() string { return s.Identity.ID().Cluster }

func (s *Store) isLocal(cluster string) bool { return cluster == s.Cluster() }

var emptyState = &state{part: part.Empty}

// stateOf returns a cluster's state without making an entry for it.
func (s *Store) stateOf(cluster string) *state {
	if c, ok := s.clusters.Load(cluster); ok {
		return c.state.Load()
	}
	return emptyState
}

// Get returns a cluster's head and part. They are nil and empty if it is unknown.
func (s *Store) Get(cluster string) (*part.Head, *part.Part) {
	now := s.stateOf(cluster)
	return now.head, now.part
}

// Head returns a cluster's head, nil if it is unknown.
func (s *Store) Head(cluster string) *part.Head { return s.stateOf(cluster).head }

// Retired reports whether a cluster was retired and has not come back.
func (s *Store) Retired(cluster string) bool {
	h := s.Head(cluster)
	return h != nil && h.Retired
}

// Retirements returns the heads of the other clusters that are retired, the latest first.
func (s *Store) Retirements() (out []*part.Head) {
	for name, c := range s.clusters.Range {
		if h := c.state.Load().head; h != nil && h.Retired && !s.isLocal(name) {
			out = append(out, h)
		}
	}
	slices.SortFunc(out, func(a, b *part.Head) int { // epochs follow the clock
		return cmp.Or(cmp.Compare(b.Epoch%RetireStep, a.Epoch%RetireStep), strings.Compare(a.Cluster, b.Cluster))
	})
	return out
}

// LastHead returns a cluster's head, also if the cluster is forgotten.
func (s *Store) LastHead(cluster string) (h *part.Head, forgotten bool) {
	now := s.stateOf(cluster)
	return cmp.Or(now.head, now.forgotten), now.head == nil
}

// Heads returns all heads by cluster name, those of retired clusters last: a peer that is far away may not get that
// far.
func (s *Store) Heads() (out []*part.Head) {
	for _, c := range s.clusters.Range {
		if h := c.state.Load().head; h != nil {
			out = append(out, h)
		}
	}
	slices.SortFunc(out, func(a, b *part.Head) int {
		if a.Retired != b.Retired {
			return map[bool]int{false: -1, true: 1}[a.Retired]
		}
		return strings.Compare(a.Cluster, b.Cluster)
	})
	return out
}

// Forgotten returns the clusters that were unreachable for too long.
func (s *Store) Forgotten() (out []string) {
	for name, c := range s.clusters.Range {
		if c.state.Load().forgotten != nil {
			out = append(out, name)
		}
	}
	return out
}

// MarkSeen records that a cluster was just seen.
func (s *Store) MarkSeen(cluster string) {
	if c, ok := s.clusters.Load(cluster); ok && c.state.Load().head != nil {
		c.lastSeen.Store(new(time.Now()))
	}
}

// Heard returns when a cluster was last seen, and false if it has not been since this process started.
func (s *Store) Heard(cluster string) (time.Time, bool) {
	if c, ok := s.clusters.Load(cluster); ok {
		if at := c.lastSeen.Load(); at != nil {
			return *at, true
		}
	}
	return time.Time{}, false
}

// Delays returns how long the last change of each other cluster took to get here.
func (s *Store) Delays() map[string]time.Duration {
	all := map[string]time.Duration{}
	for name, c := range s.clusters.Range {
		if now := c.state.Load(); now.head != nil && now.delay > 0 && !s.isLocal(name) {
			all[name] = now.delay
		}
	}
	return all
}

// ThrottledFor returns how long a cluster's updates are still throttled because it exceeds its quotas.
func (s *Store) ThrottledFor(cluster string) time.Duration {
	return time.Until(s.stateOf(cluster).throttledUntil)
}

// namesPerCluster is how many names may come and go for each cluster that there may be at once. The last head of a
// cluster that is gone takes 1.5 KB. It keeps older ones from coming back.
const namesPerCluster = 16

// cluster returns a cluster's entry, which it makes if need be.
func (s *Store) cluster(name string) (*cluster, error) {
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

// lock returns a cluster's entry and locks it. The caller unlocks it.
func (s *Store) lock(name string) (*cluster, error) {
	c, err := s.cluster(name)
	if err == nil {
		c.mu.Lock()
	}
	return c, err
}
