package answer

import (
	"cmp"
	"math/bits"
	"net"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// MaxAddresses limits the addresses per family in a route to a remote cluster.
const MaxAddresses = route.MaxAddresses

// Route is how clients reach a service in one cluster.
type Route struct {
	Reach locality.Reach
	// V4 and V6 are the addresses. All replies share their bytes: never write to them.
	V4, V6 []net.IP

	gatewayPort uint16            // the port that the gateways listen on, 0 if they name none
	closedPorts []uint16          // gateway ports that are down while others are up
	weighted    []weightedGateway // nil if all gateways have the same weight

	// targetPorts are the ports that have another number at the endpoints of a local service.
	targetPorts map[discovery.Port]uint16
	// isExcluded reports that the cluster has gateways, and that security.requireTunnel keeps clients from them.
	isExcluded bool
	// hasFailedFamily reports that V4 or V6 is empty only because its health checks fail.
	hasFailedFamily bool
}

// weightedGateway is the weight and the addresses of one gateway.
type weightedGateway struct {
	weight uint64
	v4, v6 []net.IP
}

func (g *weightedGateway) addressesIn(f family) []net.IP { return ofFamily(f, g.v4, g.v6) }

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
		list := &r.V4
		if addr.Is6() {
			list = &r.V6
		}
		if _, duplicate := known[addr]; duplicate || !addr.IsValid() || len(*list) == limit {
			continue
		}
		known[addr] = struct{}{}
		*list = append(*list, addr.AsSlice())
		r.Reach = reach
	}
	return r
}

// routeOf returns what answers need of a path. A route through the tunnel has no address: clients get the virtual IP.
func routeOf(p *route.Path) Route {
	switch p.Reach {
	case locality.ByService, locality.ByEndpoint:
		r := NewRoute(p.Reach, p.Addrs)
		r.targetPorts = p.Targets
		return r
	case locality.ByGateway:
		r := gatewayRoute(p.Hops, p.Closed)
		r.hasFailedFamily = p.HasFailedFamily
		return r
	default:
		return Route{Reach: p.Reach, isExcluded: p.Excluded}
	}
}

func gatewayRoute(hops []route.Hop, closedPorts []uint16) Route {
	addrs := make([]netip.Addr, len(hops))
	weightsDiffer := false
	for i, h := range hops {
		addrs[i] = h.Addr
		weightsDiffer = weightsDiffer || weightOf(h.Gateway) != weightOf(hops[0].Gateway)
	}

	r := NewRoute(locality.ByGateway, addrs)
	r.gatewayPort = hops[0].Gateway.Port // all hops of a path use the same ports
	r.closedPorts = closedPorts
	if !weightsDiffer {
		return r
	}

	// The hops of one gateway are adjacent.
	for start := 0; start < len(hops); {
		gateway := hops[start].Gateway
		end := start + 1
		for end < len(hops) && hops[end].Gateway == gateway {
			end++
		}

		part := NewRoute(locality.ByGateway, addrs[start:end])
		r.weighted = append(r.weighted, weightedGateway{weight: weightOf(gateway), v4: part.V4, v6: part.V6})
		start = end
	}
	return r
}

func weightOf(g *discovery.Gateway) uint64 { return uint64(max(g.Weight, 1)) }

// Addresses returns the addresses of a family for one answer, usually all of them. If the gateways' weights differ, it
// draws one gateway by weight: clients reorder what they get, so the others must not be in the answer.
func (r *Route) Addresses(v6 bool, random func() uint64) []net.IP {
	f := family(v6)
	if r.weighted == nil {
		return r.addressesIn(f)
	}

	var total uint64
	for i := range r.weighted {
		if len(r.weighted[i].addressesIn(f)) > 0 {
			total += r.weighted[i].weight
		}
	}

	draw, _ := bits.Mul64(random(), total) // uniform in [0, total), as in locality.Plan.Pick
	for i := range r.weighted {
		addrs := r.weighted[i].addressesIn(f)
		if len(addrs) == 0 {
			continue
		}
		if draw < r.weighted[i].weight {
			return addrs
		}
		draw -= r.weighted[i].weight
	}
	return nil
}

// AddressesFor returns the addresses of a family for a client with affinity, and the index of the one it sticks to, or
// -1. client is a hash from [locality.ClientHash]. Few clients move when addresses are added or removed. It does not
// allocate.
func (r *Route) AddressesFor(v6 bool, client uint64) (addrs []net.IP, kept int) {
	f := family(v6)
	kept = -1
	draw := locality.DrawFor(client)
	consider := func(ips []net.IP, weight uint64) {
		for i, ip := range ips {
			addr, _ := netip.AddrFromSlice(ip)
			// The addresses of a gateway share its weight. Better takes the inverse of each one's part.
			if draw.Better(locality.ClientHash(addr), float64(len(ips))/float64(weight)) {
				addrs, kept = ips, i
			}
		}
	}

	if r.weighted == nil {
		consider(r.addressesIn(f), 1)
	}
	for i := range r.weighted {
		consider(r.weighted[i].addressesIn(f), r.weighted[i].weight)
	}
	return addrs, kept
}

func (r *Route) addressesIn(f family) []net.IP { return ofFamily(f, r.V4, r.V6) }

func (r *Route) hasAddress(f family) bool { return len(r.addressesIn(f)) > 0 }

// failsIn reports whether the cluster has addresses of a family, and failed health checks have removed them all.
func (r *Route) failsIn(f family) bool { return r.hasFailedFamily && !r.hasAddress(f) }

// Port returns the port that clients connect to for a service port. It returns 0 if the gateways do not forward it, or
// if it is down here and up in another cluster.
func (r *Route) Port(p *discovery.Port) uint16 {
	port := r.mappedPort(p)
	if p.Protocol == discovery.TCP && slices.Contains(r.closedPorts, port) {
		return 0
	}
	return port
}

// mappedPort is like Port but ignores health.
func (r *Route) mappedPort(p *discovery.Port) uint16 {
	switch {
	case r.Reach != locality.ByGateway:
		return cmp.Or(r.targetPorts[*p], p.Port)
	case p.NoGateway:
		return 0
	}
	return (&discovery.Gateway{Port: r.gatewayPort}).PortFor(p)
}

// isPortClosed reports whether Port omits a port because it is down.
func (r *Route) isPortClosed(p *discovery.Port) bool { return r.Port(p) != r.mappedPort(p) }
