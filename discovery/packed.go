package discovery

import (
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
)

// A table may hold a million services, of which clients query only a few. So it stores them in a compact form, and
// unpacks them into an Entry on lookup.

// row has all clusters' records of one service name. A change makes a new row.
type row struct {
	key     Key
	records []packed              // one for each cluster, in no order
	entry   atomic.Pointer[Entry] // the unpacked records; nil unless the table's cache has the row
}

// indexOf returns the index of the record that a cluster's packer has made, or -1 if there is none.
func (r *row) indexOf(owner *packer) int {
	return slices.IndexFunc(r.records, func(p packed) bool { return p.shape.packer == owner })
}

// packed is a Service in 32 bytes. Most services of a cluster differ only in their name, cluster IP, export time and
// endpoint counts. The other fields are the service's shape. Shapes and counts are interned: the cluster's packer
// stores equal ones only once.
type packed struct {
	shape  *interned[Service]
	counts *interned[[]ZoneCount]

	// A typical service has one IPv4 cluster IP, an export time that fits 32 bits, and no aliases. It uses ip and
	// exportedAt, and its overflow is nil. Any other service uses overflow instead.
	overflow   *overflow
	ip         [4]byte
	exportedAt uint32
}

// overflow has the fields of a service that do not fit into packed.
type overflow struct {
	clusterIPs []netip.Addr
	aliases    []string
	exportedAt int64
}

// cluster returns the name of the exporting cluster.
func (r packed) cluster() string { return r.shape.packer.cluster }

func (r packed) exportTime() int64 {
	if r.overflow == nil {
		return int64(r.exportedAt)
	}
	return r.overflow.exportedAt
}

func (r packed) aliases() []string {
	if r.overflow == nil {
		return nil
	}
	return r.overflow.aliases
}

// sameLayout reports whether two records differ only in their numbers of endpoints, and both or none has a ready one.
// Shapes are interned, so their pointers are compared.
func (r packed) sameLayout(o packed) bool {
	return r.shape == o.shape && r.ip == o.ip && r.exportedAt == o.exportedAt &&
		reflect.DeepEqual(r.overflow, o.overflow) && r.ready() == o.ready()
}

// ready reports whether the service has a ready endpoint.
func (r packed) ready() bool {
	return slices.ContainsFunc(r.counts.value, func(c ZoneCount) bool { return c.Ready > 0 })
}

// entryBuffer is an Entry with the memory that it points to. A scan reuses one for all rows.
type entryBuffer struct {
	Entry
	services []Service
	ips      []netip.Addr
}

// unpack returns a row's cached entry, or else one that is valid until the next call.
func (b *entryBuffer) unpack(r *row) *Entry {
	if e := r.entry.Load(); e != nil {
		return e
	}

	if n := len(r.records); n > len(b.services) {
		b.Candidates = make([]Candidate, n)
		b.services = make([]Service, n)
		b.ips = make([]netip.Addr, n)
	}
	b.Key = r.key
	b.Candidates = b.Candidates[:len(r.records)]
	b.memos.Store(nil) // forget what readers have cached for the previous row

	namespace, name := r.key.Split()
	for i, p := range r.records {
		s := &b.services[i]
		*s = p.shape.value
		s.Namespace = namespace
		s.Name = name
		s.Counts = p.counts.value
		if p.overflow != nil {
			s.ClusterIPs = p.overflow.clusterIPs
			s.Aliases = p.overflow.aliases
			s.ExportedAt = p.overflow.exportedAt
		} else {
			b.ips[i] = netip.AddrFrom4(p.ip)
			s.ClusterIPs = slices.Clip(b.ips[i : i+1])
			s.ExportedAt = int64(p.exportedAt)
		}
		b.Candidates[i] = Candidate{p.cluster(), s}
	}

	slices.SortFunc(b.Candidates, func(x, y Candidate) int { return strings.Compare(x.Cluster, y.Cluster) })
	return &b.Entry
}
