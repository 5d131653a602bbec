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
	// Entry is the path for clusters that share no network with it: Gateway or Tunnel, even if that has no address yet.
	Entry Kind
	// Gateways are those of Entry, as the viewer reaches them. See View.RelayAt for their addresses.
	Gateways []discovery.Gateway
	// NeedsTunnel reports that the viewer's clients need their local tunnel for it, now or after a switch that is under way.
	NeedsTunnel bool

	cluster *discovery.Cluster
	shared  bool // the viewer is on its network
}

// IsTunnelOnly reports whether clients have no other path than the tunnel, which the exporting cluster may lack.
func (c Class) IsTunnelOnly() bool { return c.Entry == Tunnel && (c.Kind == Tunnel || c.Kind == None) }

// Classify returns the kind of the path to an export.
func (v *View) Classify(export discovery.Candidate) Class {
	cluster, s := v.Record(export.Cluster), export.Service
	c := Class{Entry: Gateway, Gateways: cluster.GatewaysFor(s), cluster: cluster, shared: cluster.SharesNetwork(v.viewer.Network)}
	if s.Tunnel {
		c.Entry, c.Gateways = Tunnel, v.local.TunnelOf(cluster)
	}
	// An external service with only host names is reached through gateways even from the local cluster.
	local, hosted := v.isLocal(cluster), s.Kind == discovery.KindExternal && len(s.Endpoints) == 0 && len(s.Gateways) > 0
	switch {
	case local && !hosted:
		c.Kind = Local
	case c.shared && slices.ContainsFunc(s.Endpoints, func(e discovery.Endpoint) bool { return v.fit(e.Addr) }):
		c.Kind = Direct
	case len(c.Gateways) > 0:
		c.Kind = c.Entry
	}
	c.NeedsTunnel = !local && c.Kind != Direct && s.AcceptsTunnel() && len(cluster.Tunnel) > 0
	return c
}

func (v *View) isLocal(c *discovery.Cluster) bool {
	return v.viewer.Cluster != "" && v.viewer.Cluster == c.Name
}

// Encrypted reports whether Isthmus encrypts the path from the viewer, or, for a local export, those from all remote clusters.
// ok is false if there is no path.
func (v *View) Encrypted(export discovery.Candidate) (encrypted, ok bool) {
	c := v.Classify(export)
	if c.Kind == Direct || c.Kind == Local && c.shared && len(export.Service.Endpoints) > 0 {
		return false, true
	}
	return c.Entry == Tunnel, len(c.Gateways) > 0
}

// Path is how clients reach an export now.
type Path struct {
	// Reach is the kind of the path, or why there is none.
	Reach locality.Reach
	// Addrs are those of a local Service, or of the endpoints on a shared network.
	Addrs []netip.Addr
	// Targets are the ports that have another number at Addrs: see TranslatedPorts.
	Targets map[discovery.Port]uint16
	// Hops are the usable addresses of the gateways or the tunnel. A direct path has them too: its endpoints are not measured, and
	// are as far away.
	Hops []Hop
	// Health is what the verdict about its cluster adds to the hops. With pathhealth.ByHeartbeats, package answer decides whether it
	// is down, because that depends on the other exports.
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

// IsTunnelled reports whether some cluster, healthy or not, exports a service through its tunnel. The table decides, because e may be
// a part of the service: one cluster, one member, or the clusters that a connection has not tried yet.
//
// With security.requireTunnel, the gateways of such a service are not used. Endpoints on a shared network still are: the viewer has a
// network only if its own configuration names one, and import.networks limits the clusters that may claim it.
func (v *View) IsTunnelled(e *discovery.Entry) bool {
	tunnelled := func(c discovery.Candidate) bool { return c.Service.Tunnel }
	if is := slices.ContainsFunc(e.Candidates, tunnelled); is || v.live.Table == nil {
		return is
	}
	whole := v.live.Table.Lookup(e.Key)
	return whole != nil && slices.ContainsFunc(whole.Candidates, tunnelled)
}

// resolve returns one path. key is that of its virtual IP.
func (v *View) resolve(key discovery.Key, export discovery.Candidate, tunnelOnly bool) (p Path) {
	c, s := v.Classify(export), export.Service
	if c.Kind == Local {
		if s.Kind == discovery.KindClusterIP && len(s.ClusterIPs) > 0 {
			return Path{Reach: locality.ByService, Addrs: s.ClusterIPs}
		}
		return Path{Reach: locality.ByService, Addrs: s.ServingEndpoints(), Targets: TranslatedPorts(s)}
	}
	if v.IsHidden(export) {
		return Path{Reach: locality.NoAddress}
	}
	hops, why := v.serviceHops(c, s)
	switch {
	case tunnelOnly && c.Entry == Gateway && !v.isLocal(c.cluster) && (len(hops) > 0 || why == locality.Unresolved):
		p = Path{Reach: locality.NoTunnel, Excluded: true}
	case len(hops) == 0:
		p = Path{Reach: why}
	case c.Entry == Gateway:
		p = Path{Reach: locality.ByGateway, HasFailedFamily: hasFailedFamily(hops)}
		p.Hops = selectHops(hops, s)
		p.Closed = v.closedPorts(c.cluster.Name, s, p.Hops)
	case v.hasVirtualIP(key):
		p = Path{Reach: locality.ByTunnel, Hops: selectHops(hops, s)}
	default:
		p = Path{Reach: locality.NoTunnel, Hops: selectHops(hops, s)}
	}
	if c.Kind == Direct {
		if addrs := slices.DeleteFunc(s.ServingEndpoints(), func(a netip.Addr) bool { return !v.fit(a) }); len(addrs) > 0 {
			p = Path{Reach: locality.ByEndpoint, Addrs: addrs, Hops: p.Hops}
		}
	}
	if c.shared && p.Reach == locality.NoGateway && s.Ready() == 0 {
		p.Reach = locality.NoAddress // it needs no gateway once an endpoint is ready
	}
	p.Health = healthOf(&p, v.verdictOf(export.Cluster), s)
	return p
}

// IsHidden reports whether isthmus.dev/clients excludes the viewer's cluster. That cluster's agents never receive the export, so this
// matters only for views from [View.From].
func (v *View) IsHidden(export discovery.Candidate) bool {
	return !export.Service.Policy(export.Cluster).IsVisibleTo(v.viewer.Cluster)
}

// AwaitsVirtualIP reports whether the tunnel listens for a virtual IP that has no address.
func (v *View) AwaitsVirtualIP(key discovery.Key) bool {
	return v.hasVirtualIP(key) && len(v.live.Gateways.VirtualIPs(key)) == 0
}

// hasVirtualIP reports whether a virtual IP leads the viewer's clients to their tunnel. Those of remote clusters are presumed to exist.
func (v *View) hasVirtualIP(key discovery.Key) bool {
	if v.viewer.Cluster != v.live.Cluster || v.viewer.Cluster == "" {
		return v.viewer.Cluster != ""
	}
	return v.viewer.VirtualIPs != discovery.VirtualIPsNever && v.live.Gateways != nil && len(v.live.Gateways.Ports[key]) > 0
}

// Forwarding returns how the local tunnel forwards a connection to an export, whose path for clients is reach. With Gateway and Direct,
// it connects where they would. pinned says that the connection is for one cluster or member, which a gateway cannot select.
func (v *View) Forwarding(export discovery.Candidate, reach locality.Reach, pinned bool) Kind {
	c, s := v.Classify(export), export.Service
	// A listener outlives its service's move to a gateway. Connecting there would bypass the client's egress policy.
	unsafe := v.viewer.RequireTunnel && reach == locality.ByGateway && slices.ContainsFunc(s.Gateways, isTenantChosen)
	switch {
	case v.isLocal(c.cluster):
		return Local
	case c.Entry == Tunnel, s.Switching && (pinned || unsafe):
		return Tunnel
	case reach == locality.ByEndpoint:
		return Direct
	case reach == locality.ByGateway && !unsafe:
		return Gateway
	}
	return None
}

// isTenantChosen reports whether the owner of a Service may have chosen any address for its gateway.
func isTenantChosen(g discovery.Gateway) bool {
	return g.Kind != discovery.GatewayLoadBalancer && g.Kind != discovery.GatewayNodePort
}
