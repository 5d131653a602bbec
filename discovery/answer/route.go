package answer

import (
	"math/bits"
	"net"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// MaxAddresses limits the addresses per family in a route to a remote cluster. 250 A records fill a message of 4,096
// bytes, and a client uses only the first few.
const MaxAddresses = 250

// Route is how clients reach a service in one cluster.
type Route struct {
	Reach locality.Reach
	// V4 and V6 are the addresses. All replies share their bytes: never write to them.
	V4, V6 []net.IP
	port   uint16       // the gateways' own, 0 if they name none
	closed []uint16     // gateway ports that are down while others are up
	sets   []addressSet // of gateways that do not all have the same weight, else nil
	tunnel []net.IP     // of the cluster's tunnel, which clients never get
	// plaintext reports that the cluster has gateways, and that clients may not use them: see state.tunnelOnly.
	plaintext bool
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

func ofFamily(v6 bool, four, six []net.IP) []net.IP {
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
		return p.Port
	case p.NoGateway:
		return 0
	}
	return (&discovery.Gateway{Port: r.port}).PortFor(p)
}

// buildRoute returns a viewer's route to a service in one cluster, and that cluster as a candidate for
// locality.Decide. key identifies the virtual IP. tunnelOnly excludes the gateways of remote clusters.
func (s *state) buildRoute(viewer *discovery.Viewer, key discovery.Key, export discovery.Candidate, tunnelOnly bool) (Route, locality.Candidate) {
	c, service := s.record(export.Cluster), export.Service
	out := locality.Candidate{
		Cluster: c.Name, Locality: c.Locality, Ready: service.Ready(), Total: service.Total(), Weight: service.Weight,
		Freshness: s.liveness.states[c.Name], Spare: c.Drained || service.Drained,
	}
	local := viewer.Cluster != "" && viewer.Cluster == c.Name
	// An external service with only host names is reached through gateways even from the local cluster.
	if hosted := service.Kind == discovery.KindExternal && len(service.Endpoints) == 0 && len(service.Gateways) > 0; local && !hosted {
		addrs := service.ClusterIPs
		if service.Kind != discovery.KindClusterIP || len(addrs) == 0 {
			addrs = service.ServingEndpoints()
		}
		r := NewRoute(locality.ByService, addrs)
		out.Reach = r.Reach
		return r, out
	}
	if excludesViewer(export, viewer) {
		out.Reach = locality.NoAddress
		return Route{Reach: out.Reach}, out
	}
	ips, reach := s.serviceGatewayIPs(viewer, c, service)
	r := Route{Reach: reach}
	if tunnelOnly && !local && !service.Tunnel && (len(ips) > 0 || reach == locality.Unresolved) {
		r = Route{Reach: locality.NoTunnel, plaintext: true}
	} else if len(ips) > 0 {
		ips = selectGatewayIPs(ips, service)
		r = gatewayRoute(ips, &out)
		if service.Tunnel {
			r = s.tunnelRoute(viewer, key, r)
		} else {
			r.closed = s.closedPorts(c.Name, service, ips)
		}
	}
	if c.SharesNetwork(viewer.Network) {
		// Endpoints are not measured. They are as far away as the gateways.
		routable := slices.DeleteFunc(service.ServingEndpoints(), func(a netip.Addr) bool { return !s.routable(a) })
		if direct := NewRoute(locality.ByEndpoint, routable); direct.Reach.OK() {
			r = direct
		} else if r.Reach == locality.NoGateway && service.Ready() == 0 {
			r.Reach = locality.NoAddress // it needs no gateway once an endpoint is ready
		}
	}
	out.Reach = r.Reach
	return r, out
}

// excludesViewer reports whether isthmus.dev/clients excludes the viewer's cluster. That cluster's agents never
// receive the service, so this matters only for Question.From.
func excludesViewer(c discovery.Candidate, viewer *discovery.Viewer) bool {
	return !c.Service.Policy(c.Cluster).IsVisibleTo(viewer.Cluster)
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
