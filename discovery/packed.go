package discovery

import (
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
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
	shape      *interned[Service] // the record without its name and the fields below; see Shape
	counts     *interned[[]ZoneCount]
	rare       *rare   // nil if ip and exportedAt suffice
	ip         [4]byte // the only cluster IP, if rare is nil
	exportedAt uint32  // Service.ExportedAt, if rare is nil
}

// rare replaces the compact fields of packed for a service that does not fit them, or that has aliases.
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
	// users is how many services share the value. For a shape, ready is how many of those have a ready endpoint.
	// The table's lock guards both.
	users, ready int32
}

// packer packs the services of one cluster. The table's lock guards all but the name.
type packer struct {
	cluster  string
	services int    // how many the cluster has in the table
	layout   uint64 // see Table.LayoutOf
	saved    int    // bytes that interning saves
	shapes   pool[Service]
	counts   pool[[]ZoneCount]
}

// pool holds interned values by hash. On a collision only the first value is shared; the others get a random hash.
type pool[T any] map[uint32]*interned[T]

// intern returns the shared copy of a value of the given size in bytes.
func (p pool[T]) intern(owner *packer, value T, hash uint32, size int) *interned[T] {
	shared := p[hash]
	if shared != nil && reflect.DeepEqual(&shared.value, &value) {
		shared.users++
		owner.saved += size
		return shared
	}

	for p[hash] != nil {
		hash = rand.Uint32()
	}
	p[hash] = &interned[T]{value: value, packer: owner, hash: hash, users: 1}
	return p[hash]
}

// release undoes intern.
func (p pool[T]) release(shared *interned[T], size int) {
	shared.users--
	if shared.users > 0 {
		shared.packer.saved -= size
	} else {
		delete(p, shared.hash)
	}
}

// shapeSize and countsSize return a lower bound for the size of an interned value, in bytes.
func shapeSize(s *Service) int          { return 350 + 32*len(s.Ports) }
func countsSize(counts []ZoneCount) int { return 32 * len(counts) }

// pack returns the packed form of a service. Call release when the table no longer has it.
func (p *packer) pack(s *Service) packed {
	p.services++

	shape := shapeOf(s)
	out := packed{
		shape:      p.shapes.intern(p, shape, shapeHash(&shape), shapeSize(s)),
		counts:     p.counts.intern(p, s.Counts, hashOf(0, s.Counts...), countsSize(s.Counts)),
		exportedAt: uint32(s.ExportedAt),
	}
	if out.ready() {
		out.shape.ready++
	}

	hasOneIPv4 := len(s.ClusterIPs) == 1 && s.ClusterIPs[0].Is4()
	timeFits := int64(out.exportedAt) == s.ExportedAt
	if hasOneIPv4 && timeFits && s.Aliases == nil {
		out.ip = s.ClusterIPs[0].As4()
	} else {
		out.rare = &rare{s.ClusterIPs, s.Aliases, s.ExportedAt}
	}
	return out
}

// release undoes pack.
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
// Shapes are interned, so their pointers are compared.
func (r packed) sameLayout(o packed) bool {
	return r.shape == o.shape && r.ip == o.ip && r.exportedAt == o.exportedAt &&
		reflect.DeepEqual(r.rare, o.rare) && r.ready() == o.ready()
}

// ready reports whether the service has a ready endpoint.
func (r packed) ready() bool {
	return slices.ContainsFunc(r.counts.value, func(c ZoneCount) bool { return c.Ready > 0 })
}

// indexOf returns the index of a cluster's record, -1 if there is none.
func (r *row) indexOf(owner *packer) int {
	return slices.IndexFunc(r.records, func(p packed) bool { return p.shape.packer == owner })
}

// unpacked is an Entry with the buffers that it points to. A scan reuses one for all rows.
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
		u.Candidates = make([]Candidate, n)
		u.services = make([]Service, n)
		u.ips = make([]netip.Addr, n)
	}
	u.Key = r.key
	u.Candidates = u.Candidates[:len(r.records)]
	u.memos.Store(nil)

	namespace, name := r.key.Split()
	for i, p := range r.records {
		s := &u.services[i]
		*s = p.shape.value
		s.Namespace = namespace
		s.Name = name
		s.Counts = p.counts.value
		if p.rare != nil {
			s.ClusterIPs = p.rare.clusterIPs
			s.Aliases = p.rare.aliases
			s.ExportedAt = p.rare.exportedAt
		} else {
			u.ips[i] = netip.AddrFrom4(p.ip)
			s.ClusterIPs = u.ips[i : i+1 : i+1]
			s.ExportedAt = int64(p.exportedAt)
		}
		u.Candidates[i] = Candidate{p.shape.packer.cluster, s}
	}

	slices.SortFunc(u.Candidates, func(a, b Candidate) int { return strings.Compare(a.Cluster, b.Cluster) })
	return &u.Entry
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
