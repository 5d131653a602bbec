package answer

import (
	"cmp"
	"math/bits"
	"net"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// MaxAddresses limits the addresses per family in a route to a remote cluster.
const MaxAddresses = route.MaxAddresses

// Route is how clients reach a service in one cluster.
type Route struct {
	Reach locality.Reach
	// V4 and V6 are the addresses. All replies share their bytes: never write to them.
	V4, V6 []net.IP
	port   uint16       // the gateways' own, 0 if they name none
	closed []uint16     // gateway ports that are down while others are up
	sets   []addressSet // of gateways that do not all have the same weight, else nil
	// targets are the ports that have another number at the endpoints of a local service.
	targets map[discovery.Port]uint16
	// plaintext reports that the cluster has gateways, and that clients may not use them.
	plaintext bool
	// hasFailedFamily reports that V4 or V6 is empty only because its health checks fail.
	hasFailedFamily bool
}

// addressSet is the addresses of one gateway.
type addressSet struct {
	weight uint64
	v4, v6 []net.IP
}

// Addresses returns the addresses of a family that one answer has. These are all, or
// those of one gateway, drawn by weight, if weights differ: clients reorder what they
// get, so the others must not be in the answer.
func (r *Route) Addresses(v6 bool, random func() uint64) []net.IP {
	if r.sets == nil {
		return ofFamily(v6, r.V4, r.V6)
	}
	var total uint64
	for i := range r.sets {
		if len(ofFamily(v6, r.sets[i].v4, r.sets[i].v6)) > 0 {
			total += r.sets[i].weight
		}
	}
	x, _ := bits.Mul64(random(), total) // as locality.Plan.Pick does
	for i := range r.sets {
		addrs := ofFamily(v6, r.sets[i].v4, r.sets[i].v6)
		switch {
		case len(addrs) == 0:
		case x < r.sets[i].weight:
			return addrs
		default:
			x -= r.sets[i].weight
		}
	}
	return nil
}

// AddressesFor returns the addresses of a family for a client with affinity, and the index of the one it sticks to, or
// -1. client is a hash from [locality.ClientHash]. Few clients move when addresses are added or removed. It does not
// allocate.
func (r *Route) AddressesFor(v6 bool, client uint64) (addrs []net.IP, kept int) {
	kept = -1
	draw := locality.DrawFor(client)
	keep := func(of []net.IP, weight uint64) {
		for i, ip := range of {
			addr, _ := netip.AddrFromSlice(ip)
			if draw.Better(locality.ClientHash(addr), float64(len(of))/float64(weight)) {
				addrs, kept = of, i
			}
		}
	}
	if r.sets == nil {
		keep(ofFamily(v6, r.V4, r.V6), 1)
	}
	for i := range r.sets {
		keep(ofFamily(v6, r.sets[i].v4, r.sets[i].v6), r.sets[i].weight)
	}
	return addrs, kept
}

func (r *Route) hasAddress(v6 bool) bool { return len(ofFamily(v6, r.V4, r.V6)) > 0 }

// failsIn reports whether the cluster has addresses of a family, and failed health checks have removed them all.
func (r *Route) failsIn(v6 bool) bool { return r.hasFailedFamily && !r.hasAddress(v6) }

func ofFamily[T any](v6 bool, four, six T) T {
	if v6 {
		return six
	}
	return four
}

// Port returns the port that clients connect to for a service port. It returns 0 if the gateways do not forward it, or
// if it is down here and up in another cluster.
func (r *Route) Port(p *discovery.Port) uint16 {
	at := r.mappedPort(p)
	if p.Protocol == discovery.TCP && slices.Contains(r.closed, at) {
		return 0
	}
	return at
}

// mappedPort is like Port but ignores health.
func (r *Route) mappedPort(p *discovery.Port) uint16 {
	switch {
	case r.Reach != locality.ByGateway:
		return cmp.Or(r.targets[*p], p.Port)
	case p.NoGateway:
		return 0
	}
	return (&discovery.Gateway{Port: r.port}).PortFor(p)
}

// routeOf returns what answers need of a path. One through the tunnel has no address: clients get the virtual IP.
func routeOf(p *route.Path) Route {
	switch p.Reach {
	case locality.ByService, locality.ByEndpoint:
		r := NewRoute(p.Reach, p.Addrs)
		r.targets = p.Targets
		return r
	case locality.ByGateway:
		r := gatewayRoute(p.Hops, p.Closed)
		r.hasFailedFamily = p.HasFailedFamily
		return r
	default:
		return Route{Reach: p.Reach, plaintext: p.Excluded}
	}
}

func gatewayRoute(hops []route.Hop, closed []uint16) Route {
	addrs := make([]netip.Addr, len(hops))
	weight := func(h route.Hop) uint64 { return uint64(max(h.Gateway.Weight, 1)) }
	uneven := false
	for i, h := range hops {
		addrs[i], uneven = h.Addr, uneven || weight(h) != weight(hops[0])
	}
	r := NewRoute(locality.ByGateway, addrs)
	r.port, r.closed = hops[0].Gateway.Port, closed
	for first := 0; uneven && first < len(hops); {
		last := first + 1
		for last < len(hops) && hops[last].Gateway == hops[first].Gateway {
			last++
		}
		own := NewRoute(locality.ByGateway, addrs[first:last])
		r.sets = append(r.sets, addressSet{weight: weight(hops[first]), v4: own.V4, v6: own.V6})
		first = last
	}
	return r
}

// candidateOf returns an export as a candidate for locality.Decide, with the state and lowest round-trip time of its hops.
func (s *state) candidateOf(export discovery.Candidate, reach locality.Reach, path *route.Path) locality.Candidate {
	c, service := s.paths.Record(export.Cluster), export.Service
	out := locality.Candidate{
		Cluster: c.Name, Locality: c.Locality, Ready: service.Ready(), Total: service.Total(), Weight: service.Weight, Reach: reach,
		Freshness: s.liveness.states[c.Name], Spare: c.Drained || service.Drained,
		Priority: service.FailoverSettings().Priority, Holds: service.HoldsClients(), Health: path.Health,
	}

	health := s.health[c.Name]
	for _, h := range path.Hops {
		out.Gateway = max(out.Gateway, h.Health) // they are equally healthy, or never checked
		if h.RTT == 0 {
			continue
		}
		if out.RTT == 0 || h.RTT < out.RTT {
			out.RTT = h.RTT
		}
		if band := health.addresses[h.Measured].band; band != locality.NoBand && (out.Band == locality.NoBand || band < out.Band) {
			out.Band = band
		}
	}

	// Beyond the rates, only some addresses have a state. The others are as far away.
	isExternal := service.Kind == discovery.KindExternal
	if out.RTT == 0 && path.Health.Evidence == pathhealth.ByPath && !isExternal {
		out.RTT, out.Band = health.nearest, health.nearestBand
	}
	return out
}

// countServing counts only serving endpoints as ready, if any reachable cluster has one. Otherwise all published ones count: the
// members of a new database find each other by the service's name before any of them is ready.
func countServing(e *discovery.Entry, candidates []locality.Candidate) {
	someServing := false
	for i, c := range e.Candidates {
		someServing = someServing || candidates[i].Reach.OK() && c.Service.Serving() > 0
	}
	for i := 0; someServing && i < len(candidates); i++ {
		candidates[i].Ready = e.Candidates[i].Service.Serving()
	}
}

// NewRoute returns a route to the deduplicated addresses. Without any, its Reach is NoAddress.
func NewRoute(reach locality.Reach, addrs []netip.Addr) Route {
	r := Route{Reach: locality.NoAddress}
	limit := MaxAddresses
	if reach == locality.ByService { // local endpoints are trusted and not limited
		limit = len(addrs)
	}
	known := make(map[netip.Addr]struct{}, min(len(addrs), 2*limit))
	for _, addr := range addrs {
		addr = addr.Unmap()
		family := &r.V4
		if addr.Is6() {
			family = &r.V6
		}
		if _, duplicate := known[addr]; duplicate || !addr.IsValid() || len(*family) == limit {
			continue
		}
		known[addr] = struct{}{}
		*family = append(*family, addr.AsSlice())
		r.Reach = reach
	}
	return r
}
