package discovery

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/puzpuzpuz/xsync/v3"

	"github.com/isthmus-dns/isthmus/internal/model/sighting"
)

// Table holds the records of all clusters, and looks them up by service name. The records of one cluster are its part.
//
// Lookups never wait for a change; writers wait for each other. A change costs in proportion to what changed.
// All methods are safe for concurrent use, and everything returned is immutable.
type Table struct {
	services     *xsync.MapOf[Key, *row]
	aliases      *xsync.MapOf[string, []claim] // sorted; the first claim holds the alias
	namespaces   *xsync.MapOf[string, int]     // the number of names in each namespace
	aliasParents *xsync.MapOf[string, int]     // the number of aliases below each domain

	statesCopy atomic.Pointer[[]ClusterState] // for Clusters; nil after a change until it is read
	records    atomic.Pointer[[]*Cluster]     // for Records

	generation atomic.Uint64
	layout     atomic.Uint64
	cache      cache
	journal    journal // the names that changed last, for ChangedSince

	// Published hosts.
	hosts     hostTable
	sightings atomic.Pointer[sighting.Reports] // what each cluster's checks see of them; written under mu

	changed  Signal
	loaded   atomic.Bool
	complete atomic.Bool

	mu           sync.Mutex         // held by a writer for its whole change
	packers      map[string]*packer // by cluster; guarded by mu
	localCluster string             // "" for none; guarded by mu

	statesMu sync.Mutex     // held only briefly, so that Clusters does not wait for a whole change
	states   []ClusterState // sorted by name; written while both mu and statesMu are held
}

// ClusterState is a cluster's record and the version of its part.
type ClusterState struct {
	Cluster *Cluster
	Version Version
	// Services is the number of services in the part.
	Services int
}

// NewTable makes an empty table that is not loaded yet.
func NewTable() *Table {
	t := &Table{
		services:     xsync.NewMapOf[Key, *row](),
		aliases:      xsync.NewMapOf[string, []claim](),
		namespaces:   xsync.NewMapOf[string, int](),
		aliasParents: xsync.NewMapOf[string, int](),
		packers:      map[string]*packer{},
		cache:        cache{rows: map[*row]struct{}{}, limit: math.MaxInt},
	}
	t.statesCopy.Store(&[]ClusterState{})
	t.records.Store(&[]*Cluster{})
	return t
}

// Lookup returns the entry of a name, nil if no cluster has it. It neither
// waits nor allocates if the name was looked up since its last change.
func (t *Table) Lookup(key Key) *Entry {
	r, ok := t.services.Load(key)
	if !ok {
		return nil
	}
	if e := r.entry.Load(); e != nil {
		return e
	}
	return t.cache.entry(r)
}

// Service returns one cluster's record of a name, nil if it has none.
func (t *Table) Service(cluster string, key Key) *Service {
	r, ok := t.services.Load(key)
	if !ok {
		return nil
	}
	i := slices.IndexFunc(r.records, func(p packed) bool { return p.shape.packer.cluster == cluster })
	if i < 0 {
		return nil
	}

	single := &row{key: r.key, records: r.records[i : i+1]}
	return new(unpacked).unpack(single).Candidates[0].Service
}

// Namespace reports whether any cluster has a service in the namespace.
func (t *Table) Namespace(namespace string) bool {
	_, ok := t.namespaces.Load(namespace)
	return ok
}

// Clusters returns the states of all clusters, sorted by name.
func (t *Table) Clusters() []ClusterState {
	if states := t.statesCopy.Load(); states != nil {
		return *states
	}

	t.statesMu.Lock()
	defer t.statesMu.Unlock()
	states := slices.Clone(t.states)
	t.statesCopy.Store(&states)
	return states
}

// Records returns all clusters' own records, sorted by name. The pointer is the same
// until a cluster comes, goes or changes its record, so that a reader can tell
// by it whether what it derived from them is still right.
func (t *Table) Records() *[]*Cluster { return t.records.Load() }

// Generation returns a number that grows with every change of the table.
func (t *Table) Generation() uint64 { return t.generation.Load() }

// Layout is like Generation, but ignores the most common change, that of a service's endpoint counts. It does grow
// when a service gets its first ready endpoint or loses its last one.
func (t *Table) Layout() uint64 { return t.layout.Load() }

// LayoutOf is Layout for the services of one cluster.
func (t *Table) LayoutOf(cluster string) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.packers[cluster]; p != nil {
		return p.layout
	}
	return 0
}

// Changed returns a channel that is closed at the next change of the table.
func (t *Table) Changed() <-chan struct{} { return t.changed.Changed() }

// Walk calls f for each entry, in no order, until f returns false. Entries
// that change meanwhile may be seen in either state.
func (t *Table) Walk(f func(*Entry) bool) {
	t.services.Range(func(_ Key, r *row) bool { return f(new(unpacked).unpack(r)) })
}

// Scan is Walk without allocations. An entry and its services are valid only until f returns.
func (t *Table) Scan(f func(*Entry) bool) {
	var u unpacked
	t.services.Range(func(_ Key, r *row) bool { return f(u.unpack(r)) })
}

// Visit is Scan for some names, in their order. Unlike Lookup, it does not make the table keep their entries: one takes
// 120 KB if 500 clusters have the name.
func (t *Table) Visit(keys []Key, f func(*Entry) bool) {
	u := unpackedPool.Get().(*unpacked)
	defer unpackedPool.Put(u)
	for _, key := range keys {
		if r, ok := t.services.Load(key); ok && !f(u.unpack(r)) {
			return
		}
	}
}

var unpackedPool = sync.Pool{New: func() any { return new(unpacked) }}

// Loaded reports whether the table ever held a state to answer from.
func (t *Table) Loaded() bool { return t.loaded.Load() }

// Complete reports whether a name that is not in the table does not exist. It
// is false while clusters may be missing.
func (t *Table) Complete() bool { return t.complete.Load() }

// SetLoaded says that the table now holds the state of all clusters, even if an
// empty one. From now on, a service that has an alias keeps it.
func (t *Table) SetLoaded() {
	t.complete.Store(true)
	t.loaded.Store(true)
	t.changed.Notify()
}

// SetPartial says that the table now holds a state to answer from, and that
// clusters may be missing. A table that was complete before stays so.
func (t *Table) SetPartial() { t.loaded.Store(true) }
