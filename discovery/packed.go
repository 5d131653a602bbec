package discovery

import (
	"hash/maphash"
	"maps"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// A table may hold a million services, of which clients query only a few. Most services of a cluster differ only in
// name, address, age and endpoint counts. So the table stores them packed, with the rest interned, and builds an Entry
// on lookup.

// row is one name in the table. A change makes a new row.
type row struct {
	key     Key
	records []packed              // one for each cluster, in no order: the next row may append to them
	entry   atomic.Pointer[Entry] // nil unless the table's cache has the row
}

// packed is one cluster's service in 32 bytes.
type packed struct {
	shape    *interned[Service] // without the name and what follows here
	counts   *interned[[]ZoneCount]
	rare     *rare   // nil if the service has none of it
	ip       [4]byte // the only cluster IP, unless rare is there
	exported uint32  // ExportedAt, unless rare is there
}

// rare holds the fields that most services do not need.
type rare struct {
	clusterIPs []netip.Addr
	aliases    []string
	exportedAt int64
}

// interned is a value shared by services of one cluster.
type interned[T any] struct {
	value  T
	packer *packer
	hash   uint32
	// users is how many services have it, and ready how many of those have a ready endpoint. The table's lock guards both.
	users, ready int32
}

// packer packs the services of one cluster. The table's lock guards all but the name.
type packer struct {
	cluster  string
	services int
	layout   uint64 // see Table.LayoutOf
	saved    int    // bytes that they don't take because they share values
	shapes   pool[Service]
	counts   pool[[]ZoneCount]
}

// pool holds interned values by hash. On a collision only the first value is shared; the others get a random hash.
type pool[T any] map[uint32]*interned[T]

// intern returns the shared copy of a value of the given size in bytes.
func (p pool[T]) intern(of *packer, value T, hash uint32, size int) *interned[T] {
	c := p[hash]
	if c != nil && reflect.DeepEqual(&c.value, &value) {
		c.users++
		of.saved += size
		return c
	}
	for p[hash] != nil {
		hash = rand.Uint32()
	}
	p[hash] = &interned[T]{value: value, packer: of, hash: hash, users: 1}
	return p[hash]
}

// release undoes intern.
func (p pool[T]) release(c *interned[T], size int) {
	if c.users--; c.users > 0 {
		c.packer.saved -= size
	} else {
		delete(p, c.hash)
	}
}

// shapeSize and countsSize return a lower bound for the size of an interned value, in bytes.
func shapeSize(s *Service) int          { return 350 + 32*len(s.Ports) }
func countsSize(counts []ZoneCount) int { return 32 * len(counts) }

var seed = maphash.MakeSeed()

// hashOf returns a hash of a list and of an earlier hash.
func hashOf[T comparable](before uint32, list ...T) uint32 {
	for _, v := range list {
		before = 31*before + uint32(maphash.Comparable(seed, v))
	}
	return before
}

// shapeHash returns a hash of the fields in which shapes usually differ.
func shapeHash(s *Service) uint32 {
	h := hashOf(hashOf(hashOf(s.Weight, s.Ports...), s.Endpoints...), s.Clients...)
	h = hashOf(hashOf(h, s.Namespace), s.ManualEndpoints)
	for i := range s.Gateways {
		h = hashOf(hashOf(h, s.Gateways[i].Hostname), s.Gateways[i].Addresses...)
	}
	if s.Check != nil {
		h = hashOf(h, *s.Check)
	}
	if s.Failover != nil {
		h = hashOf(h, *s.Failover)
	}
	if s.Pods != nil {
		h = hashOf(hashOf(h, s.Pods.BesideClusterIP), s.Pods.BackendIP)
		for _, g := range s.Pods.Groups {
			h = hashOf(hashOf(h, g.Ports...), g.Addrs...)
		}
	}
	for _, subset := range s.Subsets {
		h = hashOf(hashOf(h, subset.Name), subset.Ready, subset.Total)
		for _, g := range subset.Groups {
			h = hashOf(h, g.Addrs...)
		}
	}
	return hashOf(hashOf(hashOf(h, s.Kind), s.GatewaySet), s.Tunnel, s.ClientAffinity, s.Drained, s.ProxyProtocol, s.ProxyNoTLVs, s.Switching, s.CheckLocal, s.Audit, s.PerRequest, s.OwnPods, s.Imported == nil, s.Pods == nil)
}

// pack packs a service. Release it when the table no longer has it.
func (p *packer) pack(s *Service) packed {
	shape := *s
	shape.Namespace, shape.Name, shape.ClusterIPs, shape.Counts, shape.Aliases, shape.ExportedAt = "", "", nil, nil, nil, 0
	if len(s.Gateways) > 0 || len(s.Endpoints) > 0 { // health checks need the owner of an address, and few share one
		shape.Namespace = s.Namespace
	}
	p.services++
	out := packed{
		shape:    p.shapes.intern(p, shape, shapeHash(&shape), shapeSize(s)),
		counts:   p.counts.intern(p, s.Counts, hashOf(0, s.Counts...), countsSize(s.Counts)),
		exported: uint32(s.ExportedAt),
	}
	if out.ready() {
		out.shape.ready++
	}
	if len(s.ClusterIPs) == 1 && s.ClusterIPs[0].Is4() && s.Aliases == nil && int64(out.exported) == s.ExportedAt {
		out.ip = s.ClusterIPs[0].As4()
	} else {
		out.rare = &rare{s.ClusterIPs, s.Aliases, s.ExportedAt}
	}
	return out
}

func (p *packer) release(r packed) {
	p.services--
	if r.ready() {
		r.shape.ready--
	}
	p.shapes.release(r.shape, shapeSize(&r.shape.value))
	p.counts.release(r.counts, countsSize(r.counts.value))
}

func (r packed) aliases() []string {
	if r.rare == nil {
		return nil
	}
	return r.rare.aliases
}

// sameLayout reports whether two records differ only in their numbers of endpoints, and both or none has a ready one.
func (r packed) sameLayout(o packed) bool {
	return r.shape == o.shape && r.ip == o.ip && r.exported == o.exported && reflect.DeepEqual(r.rare, o.rare) && r.ready() == o.ready()
}

func (r packed) ready() bool {
	return slices.ContainsFunc(r.counts.value, func(c ZoneCount) bool { return c.Ready > 0 })
}

// Shape is what some services of one cluster have in common: their ports, gateways and settings.
type Shape struct {
	// Service has no name, cluster IPs, aliases, age or numbers of endpoints. It has a namespace only with gateways or endpoints.
	Service *Service
	Ready   bool // one of these services has a ready endpoint
}

// Shapes returns the shapes of all services of a cluster, always in the same order. Some may be equal. There are usually
// far fewer shapes than services.
func (t *Table) Shapes(cluster string) []Shape {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.packers[cluster]
	if p == nil {
		return nil
	}
	all := make([]Shape, 0, len(p.shapes))
	for _, hash := range slices.Sorted(maps.Keys(p.shapes)) {
		c := p.shapes[hash]
		all = append(all, Shape{&c.value, c.ready > 0})
	}
	return all
}

// index returns the place of a cluster's record, -1 if there is none.
func (r *row) index(of *packer) int {
	return slices.IndexFunc(r.records, func(p packed) bool { return p.shape.packer == of })
}

// unpacked is an entry with the memory of its services.
type unpacked struct {
	Entry
	services []Service
	ips      []netip.Addr
}

// unpack returns a row's cached entry, or else one that is valid until the next call.
func (u *unpacked) unpack(r *row) *Entry {
	if e := r.entry.Load(); e != nil {
		return e
	}
	if n := len(r.records); n > len(u.services) {
		u.Candidates, u.services, u.ips = make([]Candidate, n), make([]Service, n), make([]netip.Addr, n)
	}
	u.Key, u.Candidates = r.key, u.Candidates[:len(r.records)]
	u.memos.Store(nil)
	namespace, name := r.key.Split()
	for i, p := range r.records {
		s := &u.services[i]
		*s = p.shape.value
		s.Namespace, s.Name, s.Counts = namespace, name, p.counts.value
		if p.rare != nil {
			s.ClusterIPs, s.Aliases, s.ExportedAt = p.rare.clusterIPs, p.rare.aliases, p.rare.exportedAt
		} else {
			u.ips[i] = netip.AddrFrom4(p.ip)
			s.ClusterIPs, s.ExportedAt = u.ips[i:i+1:i+1], int64(p.exported)
		}
		u.Candidates[i] = Candidate{p.shape.packer.cluster, s}
	}
	slices.SortFunc(u.Candidates, func(a, b Candidate) int { return strings.Compare(a.Cluster, b.Cluster) })
	return &u.Entry
}

// cache tracks the rows that keep their Entry, and with it the memos of readers.
type cache struct {
	mu    sync.Mutex
	rows  map[*row]struct{}
	size  int // records of these rows
	limit int
}

// entry builds and caches a row's Entry, evicting random others beyond the limit.
func (c *cache) entry(r *row) *Entry {
	e := new(unpacked).unpack(r)
	c.mu.Lock()
	defer c.mu.Unlock()
	if first := r.entry.Load(); first != nil {
		return first
	}
	c.size += len(r.records)
	for other := range c.rows {
		if c.size <= c.limit {
			break
		}
		c.dropLocked(other)
	}
	c.rows[r] = struct{}{}
	r.entry.Store(e)
	return e
}

// drop forgets a row that has left the table.
func (c *cache) drop(r *row) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dropLocked(r)
}

func (c *cache) dropLocked(r *row) {
	if r.entry.Swap(nil) != nil {
		c.size -= len(r.records)
		delete(c.rows, r)
	}
}
