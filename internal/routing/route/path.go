package route

import (
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// Kind is the kind of a path.
type Kind uint8

// The kinds. Only Tunnel is encrypted.
const (
	None    Kind = iota
	Local        // the Service itself
	Direct       // its endpoints, over a shared network
	Gateway      // a load balancer, node port, Ingress or Gateway
	Tunnel
)

// Class is what the records say about the path to one cluster's export.
type Class struct {
	// Kind is the path that the viewer's clients take.
	Kind Kind
	// Entry is the path from other networks than the export's: Gateway or Tunnel, even if that has no address yet.
	Entry Kind
	// Gateways are those of Entry, as the viewer reaches them. An address may be a placeholder for a cluster that
	// relays to the tunnel: see View.RelayAt.
	Gateways []discovery.Gateway
	// NeedsTunnel reports that the viewer's clients need their local tunnel, now or after the export has
	// finished switching from a gateway to the tunnel.
	NeedsTunnel bool

	cluster       *discovery.Cluster // the exporting cluster
	sharesNetwork bool               // the viewer is on that cluster's network
}

// Classify returns the kind of the path to an export.
func (v *View) Classify(export discovery.Candidate) Class {
	cluster := v.Record(export.Cluster)
	s := export.Service
	c := Class{
		Entry:         Gateway,
		Gateways:      cluster.GatewaysFor(s),
		cluster:       cluster,
		sharesNetwork: cluster.SharesNetwork(v.viewer.Network),
	}
	if s.Tunnel {
		c.Entry = Tunnel
		c.Gateways = v.local.TunnelOf(cluster)
	}

	// An external service with only host names is reached through gateways even from the local cluster.
	hasOnlyHostNames := s.Kind == discovery.KindExternal && len(s.Endpoints) == 0 && len(s.Gateways) > 0
	isLocal := v.isLocal(cluster)
	switch {
	case isLocal && !hasOnlyHostNames:
		c.Kind = Local
	case c.sharesNetwork && slices.ContainsFunc(s.Endpoints, func(e discovery.Endpoint) bool { return v.fit(e.Addr) }):
		c.Kind = Direct
	case len(c.Gateways) > 0:
		c.Kind = c.Entry
	}

	c.NeedsTunnel = !isLocal && c.Kind != Direct && s.AcceptsTunnel() && len(cluster.Tunnel) > 0
	return c
}

// Path is how clients reach an export now.
type Path struct {
	// Reach is the kind of the path, or why there is none.
	Reach locality.Reach
	// Addrs are those of a local Service, or of the endpoints on a shared network.
	Addrs []netip.Addr
	// Targets are the ports that have another number at Addrs: see TranslatedPorts.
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

// LacksFamily reports whether clients connect to addresses of the export, and none of them is in an IP family.
func (p *Path) LacksFamily(v6 bool) bool {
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

// Resolve appends the path to each export of an entry to paths.
func (v *View) Resolve(paths []Path, e *discovery.Entry) []Path {
	tunnelOnly := v.viewer.RequireTunnel && v.IsTunnelled(e)
	paths = slices.Grow(paths, len(e.Candidates))
	for _, export := range e.Candidates {
		paths = append(paths, v.resolve(e.Key, export, tunnelOnly))
	}
	return paths
}

// resolve returns the path to one export. key identifies its virtual IP, and tunnelOnly forbids plaintext gateways.
func (v *View) resolve(key discovery.Key, export discovery.Candidate, tunnelOnly bool) Path {
	c := v.Classify(export)
	s := export.Service
	if c.Kind == Local {
		return localPath(s)
	}
	if v.IsHidden(export) { // the export does not allow clients in the viewer's cluster
		return Path{Reach: locality.NoAddress}
	}

	// Even on a shared network, the gateways come first: they are the fallback, and provide the round-trip time.
	p := v.entryPath(key, c, s, tunnelOnly)
	if c.Kind == Direct {
		addrs := slices.DeleteFunc(s.ServingEndpoints(), func(a netip.Addr) bool { return !v.fit(a) })
		if len(addrs) > 0 {
			p = Path{Reach: locality.ByEndpoint, Addrs: addrs, Hops: p.Hops}
		}
	}
	if c.sharesNetwork && p.Reach == locality.NoGateway && s.Ready() == 0 {
		p.Reach = locality.NoAddress // the export needs no gateway once an endpoint is ready
	}

	p.Health = healthOf(&p, v.verdictOf(export.Cluster), s)
	return p
}

// localPath returns the path to a service in the viewer's cluster: its ClusterIPs, or else its endpoints.
func localPath(s *discovery.Service) Path {
	if s.Kind == discovery.KindClusterIP && len(s.ClusterIPs) > 0 {
		return Path{Reach: locality.ByService, Addrs: s.ClusterIPs}
	}
	return Path{Reach: locality.ByService, Addrs: s.ServingEndpoints(), Targets: TranslatedPorts(s)}
}

// entryPath returns the path through an export's gateways or tunnel, whichever c.Entry names.
func (v *View) entryPath(key discovery.Key, c Class, s *discovery.Service, tunnelOnly bool) Path {
	hops, whyNone := v.serviceHops(c, s)
	isForbidden := tunnelOnly && c.Entry == Gateway && !v.isLocal(c.cluster)
	mayHaveHops := len(hops) > 0 || whyNone == locality.Unresolved

	switch {
	case isForbidden && mayHaveHops:
		return Path{Reach: locality.NoTunnel, Excluded: true}
	case len(hops) == 0:
		return Path{Reach: whyNone}
	case c.Entry == Tunnel:
		return v.tunnelPath(key, selectHops(hops, s))
	}

	// selectHops overwrites hops, so hasFailedFamily must read them first.
	p := Path{Reach: locality.ByGateway, HasFailedFamily: hasFailedFamily(hops)}
	p.Hops = selectHops(hops, s)
	p.Closed = v.closedPorts(c.cluster.Name, s, p.Hops)
	return p
}
