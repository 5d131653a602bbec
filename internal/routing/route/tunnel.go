package route

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// The tunnel carries connections between clusters over mutual TLS. Clients enter it at a virtual IP: an address in
// the local cluster that stands for one service.
//
// A [Class] names two paths. Its Entry is what the export offers to other networks: Gateway or Tunnel. Its Kind is
// what the viewer's clients take: Local, Direct (to endpoints on a shared network), the Entry, or None.

// tunnelPath returns the path over the hops to a remote tunnel. Clients can take it only if they have a virtual IP.
func (v *View) tunnelPath(key discovery.Key, hops []Hop) Path {
	if !v.hasVirtualIP(key) {
		return Path{Reach: locality.NoTunnel, Hops: hops}
	}
	return Path{Reach: locality.ByTunnel, Hops: hops}
}

// hasVirtualIP reports whether a virtual IP routes the viewer's clients to their tunnel.
func (v *View) hasVirtualIP(key discovery.Key) bool {
	switch {
	case v.viewer.Cluster == "":
		return false // the clients are outside all clusters
	case v.viewer.Cluster != v.live.Cluster:
		return true // the virtual IPs of a remote cluster are unknown, and presumed to exist
	case v.viewer.VirtualIPs == discovery.VirtualIPsNever:
		return false
	}

	// Ports has the ports on which the local tunnel listens for each virtual IP.
	return v.live.Gateways != nil && len(v.live.Gateways.Ports[key]) > 0
}

// AwaitsVirtualIP reports whether the tunnel listens for a virtual IP that has no address.
func (v *View) AwaitsVirtualIP(key discovery.Key) bool {
	return v.hasVirtualIP(key) && len(v.live.Gateways.VirtualIPs(key)) == 0
}

// IsTunnelOnly reports whether clients have no other path than the tunnel, which the exporting cluster may lack.
func (c Class) IsTunnelOnly() bool { return c.Entry == Tunnel && (c.Kind == Tunnel || c.Kind == None) }

// IsTunnelled reports whether some cluster, healthy or not, exports a service through its tunnel.
//
// With security.requireTunnel, the gateways of such a service are not used. Endpoints on a shared network still are:
// the viewer has a network only if its own configuration names one, and import.networks limits the clusters that may
// claim it.
func (v *View) IsTunnelled(e *discovery.Entry) bool {
	tunnelled := func(c discovery.Candidate) bool { return c.Service.Tunnel }
	if slices.ContainsFunc(e.Candidates, tunnelled) {
		return true
	}
	if v.live.Table == nil {
		return false
	}

	// e may be a part of the service: one cluster, one member, or the clusters that a connection has not tried yet.
	whole := v.live.Table.Lookup(e.Key)
	return whole != nil && slices.ContainsFunc(whole.Candidates, tunnelled)
}

// Encrypted reports whether Isthmus encrypts the path from the viewer, or, for a local export, those from all remote clusters.
// ok is false if there is no path.
func (v *View) Encrypted(export discovery.Candidate) (encrypted, ok bool) {
	c := v.Classify(export)
	isDirectForOthers := c.Kind == Local && c.sharesNetwork && len(export.Service.Endpoints) > 0
	if c.Kind == Direct || isDirectForOthers {
		return false, true
	}
	return c.Entry == Tunnel, len(c.Gateways) > 0
}

// Forwarding returns how the local tunnel forwards a connection to an export. reach is the clients' own path to the
// export: with Gateway and Direct, the tunnel connects where they would. pinned says that the connection is for one
// cluster or one member of a headless service, which a gateway cannot select.
func (v *View) Forwarding(export discovery.Candidate, reach locality.Reach, pinned bool) Kind {
	c := v.Classify(export)
	s := export.Service

	// The local tunnel may still get connections for a service that has moved to a gateway. If the service's owner
	// chose the gateway's address, forwarding there would let clients bypass their own egress policy.
	isUnsafe := v.viewer.RequireTunnel && reach == locality.ByGateway && slices.ContainsFunc(s.Gateways, isTenantChosen)

	switch {
	case v.isLocal(c.cluster):
		return Local
	case c.Entry == Tunnel, s.Switching && (pinned || isUnsafe): // while switching, both gateway and tunnel work
		return Tunnel
	case reach == locality.ByEndpoint:
		return Direct
	case reach == locality.ByGateway && !isUnsafe:
		return Gateway
	}
	return None
}

// isTenantChosen reports whether the owner of a Service may have chosen any address for its gateway.
func isTenantChosen(g discovery.Gateway) bool {
	return g.Kind != discovery.GatewayLoadBalancer && g.Kind != discovery.GatewayNodePort
}
