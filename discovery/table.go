// Package discovery is the model that all parts of Isthmus share: clusters, services, gateways, and the
// [Table] that holds them. It does no I/O, and starts no goroutine.
//
// A cluster's records enter as an [Update]. The DNS plugin, health checks and commands read them and can wait for
// changes. Only a cluster itself writes its part, so nothing is merged: the newest version wins.
//
// Everything the Table returns is immutable. A value that is given to it must not be changed any more.
package discovery

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/isthmus-dns/isthmus/internal/model/sighting"

	"github.com/puzpuzpuz/xsync/v3"
)

// Table is the endpoint table of a clusterset: one part per cluster, looked up
// by service name. Readers never wait for a change; writers wait for each other. A change
// costs in proportion to what changed. All methods are safe for concurrent
// use, and everything returned is immutable.
type Table struct {
	services   *xsync.MapOf[Key, *row]
	aliases    *xsync.MapOf[string, []claim]  // in order; the first has it
	namespaces *xsync.MapOf[string, int]      // number of entries in it
	parents    *xsync.MapOf[string, int]      // number of aliases below a domain
	clusters   atomic.Pointer[[]ClusterState] // a copy of states; nil after a change until it is read
	records    atomic.Pointer[[]*Cluster]
	generation atomic.Uint64
	layout     atomic.Uint64
	cache      cache
	journal    journal
	hosts      hostTable
	sightings  atomic.Pointer[sighting.Reports] // written under mu
	changed    Signal
	loaded     atomic.Bool
	complete   atomic.Bool

	mu           sync.Mutex
	packers      map[string]*packer // by cluster; guarded by mu
	localCluster string             // the local cluster, "" for none; guarded by mu

	statesMu sync.Mutex     // held for a moment only
	states   []ClusterState // by name; written while mu and listing are held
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
		services:   xsync.NewMapOf[Key, *row](),
		aliases:    xsync.NewMapOf[string, []claim](),
		namespaces: xsync.NewMapOf[string, int](),
		parents:    xsync.NewMapOf[string, int](),
		packers:    map[string]*packer{},
		cache:      cache{rows: map[*row]struct{}{}, limit: math.MaxInt},
	}
	t.clusters.Store(&[]ClusterState{})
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
	return new(unpacked).unpack(&row{key: r.key, records: r.records[i : i+1]}).Candidates[0].Service
}

// LimitEntries sets how many candidates all entries may have that are kept for the next Lookup. Others are made again.
func (t *Table) LimitEntries(candidates int) {
	t.cache.mu.Lock()
	defer t.cache.mu.Unlock()
	t.cache.limit = candidates
}

// Saved returns the bytes that interning saves for a cluster's services.
func (t *Table) Saved(cluster string) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.packers[cluster]; p != nil {
		return p.saved
	}
	return 0
}

// Alias returns the entry for an alias host (lower case, no trailing dot), or nil. If several services claim it, the
// local one wins (see Prefer). Otherwise the holder keeps it for as long as it claims it. Before SetLoaded, the oldest
// export wins.
func (t *Table) Alias(host string) *Entry {
	for {
		claims, ok := t.aliases.Load(host)
		if !ok {
			return nil
		}
		if e := t.Lookup(claims[0].key); e != nil {
			return e
		}
		// The alias has moved since its claims were read: a change deletes a service
		// only after its claims.
	}
}

// Namespace reports whether any cluster has a service in the namespace.
func (t *Table) Namespace(namespace string) bool {
	_, ok := t.namespaces.Load(namespace)
	return ok
}

// AliasBelow reports whether an alias lies below a domain (lower case, no
// trailing dot), at most five labels down: "shop.example" is there because of
// "www.shop.example", even if nothing has that name.
func (t *Table) AliasBelow(domain string) bool {
	_, ok := t.parents.Load(domain)
	return ok
}

// Clusters returns all clusters by name.
func (t *Table) Clusters() []ClusterState {
	if states := t.clusters.Load(); states != nil {
		return *states
	}
	t.statesMu.Lock()
	defer t.statesMu.Unlock()
	states := slices.Clone(t.states)
	t.clusters.Store(&states)
	return states
}

// Records returns all clusters' own records by name. The pointer is the same
// until a cluster comes, goes or changes its record, so that a reader can tell
// by it whether what it derived from them is still right.
func (t *Table) Records() *[]*Cluster { return t.records.Load() }

// Generation returns a number that grows with every change of the table.
func (t *Table) Generation() uint64 { return t.generation.Load() }

// Layout is like Generation, but stays if a service only has more or fewer endpoints, as in most changes. It grows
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

// Apply replaces or updates one cluster's part, creating the cluster if it is new. The caller must have validated the
// update, and hands over its ownership. After SetLoaded, Apply returns the names and aliases that this cluster newly
// shares with others.
func (t *Table) Apply(cluster string, u Update, v Version) (joined []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	removed := u.Removed
	if u.Whole {
		removed = t.missingLocked(cluster, u.Services)
	}
	c := t.begin(cluster)
	for _, s := range u.Services {
		c.put(s)
	}
	for _, key := range removed {
		c.remove(key)
	}
	c.commit()
	t.hosts.apply(cluster, &u)
	t.applySightingsLocked(cluster, &u)
	t.setClusterLocked(cluster, u.Cluster, v, c.packer.services)
	return c.joined
}

// Drop removes a cluster and its part.
func (t *Table) Drop(cluster string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.begin(cluster)
	for _, key := range t.missingLocked(cluster, nil) {
		c.remove(key)
	}
	c.commit()
	delete(t.packers, cluster)
	t.hosts.apply(cluster, &Update{Whole: true})
	t.applySightingsLocked(cluster, &Update{Whole: true})
	t.editClustersLocked(true, func() {
		t.states = slices.DeleteFunc(t.states, func(s ClusterState) bool { return s.Cluster.Name == cluster })
	})
}

func (t *Table) setClusterLocked(name string, record *Cluster, v Version, services int) {
	i, found := slices.BinarySearchFunc(t.states, name, func(s ClusterState, n string) int {
		return strings.Compare(s.Cluster.Name, n)
	})
	t.editClustersLocked(record != nil || !found, func() {
		if !found {
			t.states = slices.Insert(t.states, i, ClusterState{Cluster: &Cluster{Name: name}})
		}
		t.states[i] = ClusterState{Cluster: cmp.Or(record, t.states[i].Cluster), Version: v, Services: services}
	})
}

// editClustersLocked changes the states of clusters, and tells readers that the table has changed.
func (t *Table) editClustersLocked(recordsChange bool, edit func()) {
	t.statesMu.Lock()
	edit()
	t.clusters.Store(nil)
	t.statesMu.Unlock()
	if recordsChange {
		records := make([]*Cluster, len(t.states))
		for i, s := range t.states {
			records[i] = s.Cluster
		}
		t.records.Store(&records)
		t.layout.Add(1)
		t.journal.add(allKeys)
	}
	t.generation.Add(1)
	t.changed.Notify()
}

// missingLocked lists the keys of a cluster's part that a complete set lacks. It walks the whole table, since clusters
// are rarely removed or replaced and an index per part would take 5 MiB for 100,000 services.
func (t *Table) missingLocked(cluster string, whole []*Service) []Key {
	p := t.packers[cluster]
	if p == nil || p.services == 0 {
		return nil
	}
	keep := make(map[Key]struct{}, len(whole))
	for _, s := range whole {
		keep[s.Key()] = struct{}{}
	}
	var gone []Key
	t.services.Range(func(key Key, r *row) bool {
		if _, kept := keep[key]; !kept && r.index(p) >= 0 {
			gone = append(gone, key)
		}
		return true
	})
	return gone
}

// Update is what a source or a replica says about one cluster's part. The
// receiver owns it: the sender keeps no reference to anything in it.
type Update struct {
	// Cluster is the cluster's own record; nil leaves it as it is.
	Cluster *Cluster
	// Whole means that Services and Hosts are complete, and whatever is not in them
	// is gone. The first update of a source is whole: nothing is published
	// before it.
	Whole    bool
	Services []*Service // new or changed
	Removed  []Key      // gone; must be empty when Whole
	// Members holds all endpoints of the Services whose records are truncated. Only local clients use them.
	Members map[Key][]Endpoint
	// Hosts and RemovedHosts are like Services and Removed.
	Hosts        []*Host
	RemovedHosts []HostKey
	// Sightings replaces the cluster's report, and an empty one removes it. Nil leaves it as it is.
	Sightings sighting.Report
	// Routed are those of Services whose local clients pass through the tunnel. A publisher never omits them.
	Routed []Key
}

// Version says how new a part is. Versions of one cluster are ordered by Epoch
// and then by Seq; clocks play no role.
type Version struct {
	Epoch, Seq uint64
}

// Less reports whether v is older than w.
func (v Version) Less(w Version) bool {
	return v.Epoch < w.Epoch || v.Epoch == w.Epoch && v.Seq < w.Seq
}

// Signal broadcasts a change to all waiting goroutines. The zero value is ready for use.
//
// A reader takes the channel first and looks at the state after that. So it misses no change.
type Signal struct{ next atomic.Pointer[chan struct{}] }

// Changed returns a channel that is closed at the next call of Notify.
func (s *Signal) Changed() <-chan struct{} {
	for {
		if next := s.next.Load(); next != nil {
			return *next
		}
		s.next.CompareAndSwap(nil, new(make(chan struct{})))
	}
}

// Notify wakes all waiters. It is nearly free if there are none.
func (s *Signal) Notify() {
	if next := s.next.Swap(nil); next != nil {
		close(*next)
	}
}
