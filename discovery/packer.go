package discovery

import (
	"math/rand/v2"
	"reflect"
)

// packer converts the services of one cluster to the compact form in which the table stores them. It saves memory by
// interning: services with equal values point to a single copy. Table.mu guards all fields but cluster.
type packer struct {
	cluster string
	shapes  pool[Service]     // records without their name, cluster IPs, aliases, export time and endpoint counts
	counts  pool[[]ZoneCount] // endpoint counts

	serviceCount     int
	savedBytes       int    // the memory that interning saves
	layoutGeneration uint64 // Table.Layout when the cluster's services last changed in more than their endpoint counts
}

func newPacker(cluster string) *packer {
	return &packer{cluster: cluster, shapes: pool[Service]{}, counts: pool[[]ZoneCount]{}}
}

// pack returns the packed form of a service. Call release when the table no longer has it.
func (p *packer) pack(s *Service) packed {
	p.serviceCount++

	shape := shapeOf(s)
	out := packed{
		shape:      p.shapes.intern(p, shape, shapeHash(&shape), shapeSize(s)),
		counts:     p.counts.intern(p, s.Counts, hashOf(0, s.Counts...), countsSize(s.Counts)),
		exportedAt: uint32(s.ExportedAt),
	}
	if out.ready() {
		out.shape.readyRefs++
	}

	// A typical service's other fields fit into packed itself. Any other service needs an allocation for them.
	hasOneIPv4 := len(s.ClusterIPs) == 1 && s.ClusterIPs[0].Is4()
	timeFits := int64(out.exportedAt) == s.ExportedAt
	if hasOneIPv4 && timeFits && s.Aliases == nil {
		out.ip = s.ClusterIPs[0].As4()
	} else {
		out.overflow = &overflow{s.ClusterIPs, s.Aliases, s.ExportedAt}
	}
	return out
}

// release undoes pack.
func (p *packer) release(r packed) {
	p.serviceCount--
	if r.ready() {
		r.shape.readyRefs--
	}
	p.shapes.release(r.shape, shapeSize(&r.shape.value))
	p.counts.release(r.counts, countsSize(r.counts.value))
}

// Saved returns the bytes that interning saves for a cluster's services.
func (t *Table) Saved(cluster string) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.packers[cluster]; p != nil {
		return p.savedBytes
	}
	return 0
}

// Lower bounds for the sizes of interned values. They are used only to estimate savedBytes.
const (
	serviceBytes   = 350
	portBytes      = 32
	zoneCountBytes = 32
)

func shapeSize(s *Service) int          { return serviceBytes + portBytes*len(s.Ports) }
func countsSize(counts []ZoneCount) int { return zoneCountBytes * len(counts) }

// pool holds interned values by their hash.
type pool[T any] map[uint32]*interned[T]

// interned is the single, reference-counted copy of a value. Table.mu guards the counters.
type interned[T any] struct {
	value     T
	packer    *packer // the owner of the pool
	hash      uint32  // the key in the pool
	refs      int32   // how many services point to the value
	readyRefs int32   // how many of those have a ready endpoint; used only for Shape.Ready
}

// intern returns the pool's copy of a value, and adds one if there is none. Reusing a copy saves the owner size bytes.
func (p pool[T]) intern(owner *packer, value T, hash uint32, size int) *interned[T] {
	existing := p[hash]
	if existing != nil && reflect.DeepEqual(&existing.value, &value) {
		existing.refs++
		owner.savedBytes += size
		return existing
	}

	// If a different value has the same hash, this one gets a random key. It is then never shared, which only costs memory.
	for p[hash] != nil {
		hash = rand.Uint32()
	}
	p[hash] = &interned[T]{value: value, packer: owner, hash: hash, refs: 1}
	return p[hash]
}

// release undoes intern.
func (p pool[T]) release(v *interned[T], size int) {
	v.refs--
	if v.refs > 0 {
		v.packer.savedBytes -= size
	} else {
		delete(p, v.hash)
	}
}
