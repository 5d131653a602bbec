package isthmus

import (
	"net"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// Clusters and addresses are drawn at random, unless the service has client affinity. A hash of the client's address
// then replaces the random number, so that the client keeps getting the same answer.

// pickCluster draws one of a plan's selected clusters by their shares. It returns noCluster if the plan is empty.
func (q *query) pickCluster(plan *locality.Plan, random uint64) int {
	if q.applyAffinity(plan) {
		return plan.PickFor(q.affinityHash)
	}
	return plan.Pick(random)
}

// pickAddresses returns a route's addresses of the queried family. The random number or affinity picks the first one.
func (q *query) pickAddresses(route *answer.Route, random uint64) rotation {
	v6 := q.qtype == dns.TypeAAAA
	offset := uint32(random)

	var ips []net.IP
	if q.affinityHash == 0 {
		ips = route.Addresses(v6, q.random)
	} else {
		var sticky int
		ips, sticky = route.AddressesFor(v6, q.affinityHash)
		offset = uint32(max(sticky, 0))
	}
	if len(ips) == 0 {
		return rotation{}
	}

	limit := maxRRSet
	if q.zone.kind == zoneMCS {
		limit = maxMCSRecords
	}
	return rotation{all: ips, first: int(offset % uint32(len(ips))), count: min(len(ips), limit)}
}

// applyAffinity sets q.affinityHash if the plan has client affinity, and reports whether it did.
func (q *query) applyAffinity(plan *locality.Plan) bool {
	if !plan.Affine() {
		return false
	}
	if q.clientAddr.IsValid() {
		q.affinityHash = locality.ClientHash(q.clientAddr)
	}
	return q.affinityHash != 0
}

// rotation is the addresses of one answer: a window on a route's addresses that wraps around, which saves a copy.
type rotation struct {
	all   []net.IP
	first int // index in all
	count int
}

// at returns the answer's i-th address.
func (r rotation) at(i int) net.IP { return r.all[(r.first+i)%len(r.all)] }
