package route

import (
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// Route is how clients reach an export now.
type Route struct {
	// Reach is the kind of the path, or why there is none.
	Reach locality.Reach
	// Addrs are those of a local Service, or of the endpoints on a shared network.
	Addrs []netip.Addr
	// Targets maps a service port to the port on which Addrs listen, if the two differ.
	Targets map[discovery.Port]uint16

	// Hops are the usable addresses of the gateways or the tunnel. A direct path has them too, for their
	// round-trip time: that of its endpoints is not measured.
	Hops []Hop
	// Health is what the watcher's verdict about the cluster adds to the hops' own checks. With
	// pathhealth.ByHeartbeats, package answer decides whether the path is down: that depends on the other exports.
	Health pathhealth.Health
	// Closed are the gateway ports that are down while others are up.
	Closed []uint16
	// HasFailedFamily reports that the gateways have an IP family that Hops lack because its checks fail.
	HasFailedFamily bool

	// Excluded reports that the export has gateways, and that security.requireTunnel keeps clients from them.
	Excluded bool
}

// Resolve appends the path to each export of an entry to paths.
func (v *View) Resolve(paths []Route, e *discovery.Entry) []Route {
	tunnelOnly := v.viewer.RequireTunnel && v.IsTunnelled(e)
	paths = slices.Grow(paths, len(e.Candidates))
	for _, export := range e.Candidates {
		paths = append(paths, v.resolve(e.Key, export, tunnelOnly))
	}
	return paths
}

// resolve returns the path to one export. key identifies its virtual IP, and tunnelOnly forbids plaintext gateways.
func (v *View) resolve(key discovery.Key, export discovery.Candidate, tunnelOnly bool) Route {
	c := v.Classify(export)
	s := export.Service
	if c.Kind == Local {
		return localPath(s)
	}
	if v.IsHidden(export) { // the export does not allow clients in the viewer's cluster
		return Route{Reach: locality.NoAddress}
	}

	// On a shared network, serving endpoints replace the gateways. Their hops are kept for the round-trip time.
	p := v.gatewayOrTunnelPath(key, c, s, tunnelOnly)
	if c.Kind == Direct {
		addrs := slices.DeleteFunc(s.ServingEndpoints(), func(a netip.Addr) bool { return !v.isSafeAddr(a) })
		if len(addrs) > 0 {
			p = Route{Reach: locality.ByEndpoint, Addrs: addrs, Hops: p.Hops}
		}
	}

	// An export without any endpoint is not Direct yet. On a shared network, what it lacks is an endpoint, not a gateway.
	if c.sharesNetwork && p.Reach == locality.NoGateway && s.Ready() == 0 {
		p.Reach = locality.NoAddress
	}

	p.Health = exportHealth(&p, v.verdictOf(export.Cluster), s)
	return p
}

// localPath returns the path to a service in the viewer's cluster: its ClusterIPs, or else its endpoints.
func localPath(s *discovery.Service) Route {
	if s.Kind == discovery.KindClusterIP && len(s.ClusterIPs) > 0 {
		return Route{Reach: locality.ByService, Addrs: s.ClusterIPs}
	}
	return Route{Reach: locality.ByService, Addrs: s.ServingEndpoints(), Targets: TranslatedPorts(s)}
}

// gatewayOrTunnelPath returns the path through an export's gateways or tunnel, whichever it offers (c.Entry).
func (v *View) gatewayOrTunnelPath(key discovery.Key, c Class, s *discovery.Service, tunnelOnly bool) Route {
	hops, whyNone := v.serviceHops(c, s)
	isRemote := !v.isLocal(c.cluster) // a local export gets here if it is an external service with only host names
	isForbidden := tunnelOnly && c.Entry == Gateway && isRemote
	mayHaveHops := len(hops) > 0 || whyNone == locality.Unresolved

	switch {
	case isForbidden && mayHaveHops:
		return Route{Reach: locality.NoTunnel, Excluded: true}
	case len(hops) == 0:
		return Route{Reach: whyNone}
	case c.Entry == Tunnel:
		return v.tunnelPath(key, selectHops(hops, s))
	}

	// selectHops overwrites hops, so hasFailedFamily must read them first.
	p := Route{Reach: locality.ByGateway, HasFailedFamily: hasFailedFamily(hops)}
	p.Hops = selectHops(hops, s)
	p.Closed = v.closedPorts(c.cluster.Name, s, p.Hops)
	return p
}

// LacksFamily reports whether clients connect to addresses of the export, and none of them is in an IP family.
func (p *Route) LacksFamily(v6 bool) bool {
	isInFamily := func(addr netip.Addr) bool { return addr.Unmap().Is6() == v6 }
	switch p.Reach {
	case locality.ByService, locality.ByEndpoint:
		return !slices.ContainsFunc(p.Addrs, isInFamily)
	case locality.ByGateway:
		return !slices.ContainsFunc(p.Hops, func(h Hop) bool { return isInFamily(h.Addr) })
	default:
		return false
	}
}
