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
		return true // the clients are in another cluster than this process, so their virtual IP is presumed to exist
	case v.viewer.VirtualIPs == discovery.VirtualIPsNever:
		return false
	}

	// Ports has the ports on which the local tunnel listens for each virtual IP.
	return v.live.Gateways != nil && len(v.live.Gateways.Ports[key]) > 0
}

// AwaitsVirtualIP reports whether the tunnel is ready for a service, but its virtual IP is not allocated yet.
func (v *View) AwaitsVirtualIP(key discovery.Key) bool {
	return v.hasVirtualIP(key) && len(v.live.Gateways.VirtualIPs(key)) == 0
}

// IsTunnelOnly reports whether clients have no other path than the tunnel, which the exporting cluster may lack.
func (c Class) IsTunnelOnly() bool { return c.Entry == Tunnel && (c.Kind == Tunnel || c.Kind == None) }

// IsTunnelled reports whether some cluster, healthy or not, exports a service through its tunnel.
//
// With security.requireTunnel, clients then get none of the service's plaintext gateways. They still get endpoints on
// a shared network, because the local configuration opts into that network, and limits its clusters (import.networks).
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

// Forwarding returns where the local tunnel sends a connection that it has accepted for an export. That is usually
// the remote tunnel. If the export does not use one, the tunnel connects where the clients themselves would, which reach
// says. pinned means that the connection is for one particular cluster, or one member of a headless service.
func (v *View) Forwarding(export discovery.Candidate, reach locality.Reach, pinned bool) Kind {
	c := v.Classify(export)
	if v.isLocal(c.cluster) {
		return Local
	}
	if c.Entry == Tunnel {
		return Tunnel
	}

	// A service's owner may be able to give its gateway any address. Forwarding there would let clients bypass their
	// egress policy, so security.requireTunnel forbids it.
	s := export.Service
	usesGateway := reach == locality.ByGateway
	isGatewayForbidden := usesGateway && v.viewer.RequireTunnel && slices.ContainsFunc(s.Gateways, isTenantChosen)

	// While an export switches between a gateway and the tunnel, both work. The tunnel then takes the connections
	// that the gateway cannot serve, which include pinned ones.
	if s.Switching && (pinned || isGatewayForbidden) {
		return Tunnel
	}

	switch {
	case reach == locality.ByEndpoint:
		return Direct
	case usesGateway && !isGatewayForbidden:
		return Gateway
	}
	return None
}

// isTenantChosen reports whether the owner of a Service may have chosen any address for its gateway.
func isTenantChosen(g discovery.Gateway) bool {
	return g.Kind != discovery.GatewayLoadBalancer && g.Kind != discovery.GatewayNodePort
}
