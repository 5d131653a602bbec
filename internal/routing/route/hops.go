package route

import (
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// Hop is the first step to a remote cluster: an address of its gateway or tunnel, or a relay.
type Hop struct {
	Gateway *discovery.Gateway
	Addr    netip.Addr // invalid with a Relay
	Relay   string     // the cluster that relays connections to the tunnel, if any

	Health locality.Gateway
	// Evidence says whether Health comes from the hop's own check or from those of similar gateways. It is set only in
	// the hops of a Path.
	Evidence pathhealth.Evidence

	RTT time.Duration
	// Measured is the key of the health check that RTT is from.
	Measured discovery.GatewayAddress
}

// serviceHops lists the hops to an export's gateways or tunnel, with their health. If there are none, whyNone has the
// reason.
func (v *View) serviceHops(c Class, service *discovery.Service) (hops []Hop, whyNone locality.Reach) {
	whyNone = locality.NoGateway
	var buffer [discovery.MaxPortChecks]discovery.PortCheck
	for i := range c.Gateways {
		g := &c.Gateways[i]
		checks := g.PortChecks(buffer[:0], service)
		if hasNoPortToCheck(service, g) {
			checks = append(buffer[:0], discovery.PortCheck{Main: true}) // no port to check: use the whole address
		}

		found, reason := v.gatewayHops(c.cluster, g, checks)
		if c.Entry == Gateway { // a tunnel is authenticated, so a conflicting address is harmless
			before := len(found)
			found = v.dropConflicting(c.cluster, service, found)
			if len(found) < before {
				reason = locality.Refused
			}
		}
		hops = append(hops, found...)

		// Keep the most useful reason. An unresolved host name wins, because clients should then retry.
		if whyNone != locality.Unresolved && reason != locality.NoGateway {
			whyNone = reason
		}
	}

	v.inferHealth(c, service, hops)
	return hops, whyNone
}

// inferHealth adjusts the health of hops by what is known beyond their own checks. The main source is the watcher's
// verdict about the cluster as a whole, such as that all its load balancers are down.
func (v *View) inferHealth(c Class, service *discovery.Service, hops []Hop) {
	verdict := v.verdictOf(c.cluster.Name)
	for i := range hops {
		hops[i].applyVerdict(verdict, service)
	}
	if c.Entry == Gateway { // the watcher has already done this for a tunnel
		failUncheckedFamily(hops)
	}

	v.assumeUncheckedUp(c.cluster.Name, hops)
}

// GatewayHops lists the addresses of one of a cluster's gateways, apart from any service.
func (v *View) GatewayHops(c *discovery.Cluster, g *discovery.Gateway) []Hop {
	outside := v.From(&discovery.Viewer{}) // a viewer in no cluster
	hops, _ := outside.gatewayHops(c, g, g.PortChecks(nil, nil))
	return hops
}

// gatewayHops lists the addresses of one gateway, with their health at the checked ports. If there are none, whyNone
// has the reason.
func (v *View) gatewayHops(
	c *discovery.Cluster, g *discovery.Gateway, checks []discovery.PortCheck,
) (hops []Hop, whyNone locality.Reach) {
	whyNone = locality.NoGateway
	addrs := g.Addresses
	if len(addrs) == 0 && g.Hostname != "" {
		resolved, known := v.live.Gateways.Host(c.Name, g.Hostname)
		if !known {
			return nil, locality.Unresolved
		}
		addrs = resolved
		whyNone = locality.NoHost
	}

	for _, addr := range addrs {
		if !v.isAllowedGateway(c, addr) {
			whyNone = locality.Refused
			continue
		}

		hop := Hop{Gateway: g, Addr: addr}
		v.setHealth(c.Name, &hop, checks)
		if g.Kind == discovery.GatewayTunnel {
			hop.Relay = v.local.RelayAt(c, addr)
			if hop.Relay != "" {
				hop.Addr = netip.Addr{} // it was the relay's placeholder: see relays.go
			}
		}
		hops = append(hops, hop)
	}
	return hops, whyNone
}

// isAllowedGateway reports whether clients may be sent to an address of a cluster's gateway.
func (v *View) isAllowedGateway(c *discovery.Cluster, addr netip.Addr) bool {
	if v.isSafeAddr(addr) {
		return true
	}
	// A cluster may route local clients to its own Pods and Services.
	return c.Name == v.viewer.Cluster && discovery.Fit(addr)
}

// dropConflicting removes the addresses of a remote service that belong to something else in the local cluster, unless
// the local record of the same service has them too.
func (v *View) dropConflicting(c *discovery.Cluster, service *discovery.Service, hops []Hop) []Hop {
	// Conflicts are known only for clients in the local cluster.
	if len(v.live.Taken) == 0 || v.viewer.Cluster != v.live.Cluster || c.Name == v.viewer.Cluster {
		return hops
	}

	localService := v.live.Table.Service(v.viewer.Cluster, service.Key())
	return slices.DeleteFunc(hops, func(h Hop) bool {
		isUsedLocally := v.live.Taken.Has(h.Addr, h.Gateway, service)
		return isUsedLocally && !v.local.Names(localService, h.Addr)
	})
}
