package route

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// MaxAddresses limits the addresses per family in a path to a remote cluster. 250 A records fill a message of 4,096
// bytes, and a client uses only the first few.
const MaxAddresses = 250

// Hop is the first step to a remote cluster: an address of its gateway or tunnel, or a relay.
type Hop struct {
	Gateway *discovery.Gateway
	Addr    netip.Addr // invalid with a Relay
	Relay   string
	Health  locality.Gateway
	// Evidence is what Health rests on. Only the hops of an export have it.
	Evidence pathhealth.Evidence
	RTT      time.Duration
	// Measured is the key of the health check that RTT is from.
	Measured discovery.GatewayAddress
}

// serviceHops lists the hops of an export's entry. If there is none, reach says why.
func (v *View) serviceHops(c Class, service *discovery.Service) (hops []Hop, reach locality.Reach) {
	reach = locality.NoGateway
	var buffer [discovery.MaxPortChecks]discovery.PortCheck
	for i := range c.Gateways {
		g := &c.Gateways[i]
		checks := g.PortChecks(buffer[:0], service)
		if hasNoTCP(service, g) {
			checks = append(buffer[:0], discovery.PortCheck{Main: true}) // it follows its address
		}

		found, why := v.gatewayHops(c.cluster, g, checks)
		if c.Entry == Gateway { // a tunnel is authenticated, so a conflicting address is harmless
			found, why = v.dropConflicting(c.cluster, service, found, why)
		}
		hops = append(hops, found...)
		if why == locality.Unresolved || reach != locality.Unresolved && why != locality.NoGateway {
			reach = why
		}
	}

	verdict := v.verdictOf(c.cluster.Name)
	for i := range hops {
		hops[i].followVerdict(verdict, service)
	}
	if c.Entry == Gateway { // the watcher sends such addresses of a tunnel as down
		failUncheckedFamily(hops)
	}

	unchecked := func(h Hop) bool { return h.Health == locality.GatewayUnchecked }
	if slices.ContainsFunc(hops, unchecked) && !v.awaitsChecks(c.cluster.Name, hops) {
		for i := range hops {
			if unchecked(hops[i]) {
				hops[i].Health = locality.GatewayUnknown
			}
		}
	}
	return hops, reach
}

// awaitsChecks reports whether the hops that are still unchecked must pass a check before clients get them.
func (v *View) awaitsChecks(cluster string, hops []Hop) bool {
	// Local gateways are checked only by remote clusters, and paths through relays perhaps only while they are used.
	if cluster == v.live.Cluster || hops[0].Relay != "" {
		return false
	}
	// A partial verdict has left only those to which the watcher has no route.
	return v.verdictOf(cluster).IsPartial || v.live.Gateways.ChecksAll(cluster)
}

// failUncheckedFamily marks unchecked addresses as down if all of the other IP family fail. The watcher never checks a family that
// it lacks, so they would take over and hide the outage.
func failUncheckedFamily(hops []Hop) {
	if max(bestOfFamily(hops, false), bestOfFamily(hops, true)) <= locality.GatewayUnchecked {
		return
	}
	for i := range hops {
		if hops[i].Health == locality.GatewayUnchecked {
			hops[i].Health = locality.GatewayDown
		}
	}
}

// GatewayHops lists the addresses of one of a cluster's gateways, apart from any service.
func (v *View) GatewayHops(c *discovery.Cluster, g *discovery.Gateway) []Hop {
	hops, _ := v.From(&discovery.Viewer{}).gatewayHops(c, g, g.PortChecks(nil, nil))
	return hops
}

// gatewayHops lists the addresses of one gateway, with their state at the ports where it is checked.
func (v *View) gatewayHops(c *discovery.Cluster, g *discovery.Gateway, checks []discovery.PortCheck) (hops []Hop, reach locality.Reach) {
	reach = locality.NoGateway
	addrs := g.Addresses
	if len(addrs) == 0 && g.Hostname != "" {
		var known bool
		if addrs, known = v.live.Gateways.Host(c.Name, g.Hostname); !known {
			return nil, locality.Unresolved
		}
		reach = locality.NoHost
	}
	for _, addr := range addrs {
		// A cluster may route local clients to its own Pods and Services.
		if !v.fit(addr) && (c.Name != v.viewer.Cluster || !discovery.Fit(addr)) {
			reach = locality.Refused
			continue
		}
		hop := Hop{Gateway: g, Addr: addr, Health: locality.GatewayDown}
		v.setHealth(c.Name, &hop, checks)
		if g.Kind == discovery.GatewayTunnel {
			if hop.Relay = v.local.RelayAt(c, addr); hop.Relay != "" {
				hop.Addr = netip.Addr{}
			}
		}
		hops = append(hops, hop)
	}
	return hops, reach
}

// dropConflicting removes the addresses of a remote service that belong to something else in the local cluster, unless the local
// record of the same service has them too. If none is left, reach says why.
func (v *View) dropConflicting(c *discovery.Cluster, service *discovery.Service, hops []Hop, reach locality.Reach) ([]Hop, locality.Reach) {
	if len(v.live.Taken) == 0 || v.viewer.Cluster != v.live.Cluster || c.Name == v.viewer.Cluster {
		return hops, reach
	}
	own := v.live.Table.Service(v.viewer.Cluster, service.Key())
	left := slices.DeleteFunc(hops, func(h Hop) bool { return v.live.Taken.Has(h.Addr, h.Gateway, service) && !v.local.Names(own, h.Addr) })
	if len(left) < len(hops) {
		reach = locality.Refused
	}
	return left, reach
}

// setHealth sets the state and round-trip time of a hop from its health checks.
func (v *View) setHealth(cluster string, hop *Hop, checks []discovery.PortCheck) {
	other := false
	for _, check := range checks {
		at, state := v.live.Gateways.Find(cluster, discovery.GatewayAddress{AddrPort: netip.AddrPortFrom(hop.Addr, check.Port), Check: check.Check})
		is := locality.GatewayUnknown
		switch {
		case state.Up:
			is = locality.GatewayUp
		case state.Known:
			is = locality.GatewayDown
		case check.Port != 0 && check.Check != discovery.CheckNone:
			is = locality.GatewayUnchecked
		}
		if !check.Main {
			other = other || is != locality.GatewayDown
			continue
		}
		if is == locality.GatewayUp || hop.Health != locality.GatewayUp && is < hop.Health {
			hop.Health = is
		}
		if state.RTT > 0 && (hop.RTT == 0 || state.RTT < hop.RTT) {
			hop.RTT, hop.Measured = state.RTT, at
		}
	}
	if hop.Health == locality.GatewayDown && other {
		hop.Health = locality.GatewayPartly
	}
}

// rank orders hops by health, the best first. One that is never checked counts as up.
func (h Hop) rank() locality.Gateway { return max(h.Health, locality.GatewayUp) }

// bestOfFamily returns the best rank among the addresses of an IP family, or 0 if there are none.
func bestOfFamily(hops []Hop, v6 bool) (best locality.Gateway) {
	for _, h := range hops {
		if h.Addr.Unmap().Is6() == v6 && (best == 0 || h.rank() < best) {
			best = h.rank()
		}
	}
	return best
}

// hasFailedFamily reports whether selectHops omits an IP family because its checks fail. One without a check may never get one, so
// it counts as missing instead.
func hasFailedFamily(hops []Hop) bool {
	v4, v6 := bestOfFamily(hops, false), bestOfFamily(hops, true)
	hasBoth := v4 != 0 && v6 != 0
	return hasBoth && v4 != v6 && max(v4, v6) > locality.GatewayUnchecked
}

// selectHops returns the addresses for clients, at most MaxAddresses per family. Addresses that are down or not
// checked yet are omitted as long as there are others. All use the same port, because a client resolves port and
// address in separate queries; the service's own port is preferred.
func selectHops(hops []Hop, service *discovery.Service) []Hop {
	first := slices.MinFunc(hops, func(x, y Hop) int { return cmp.Compare(x.rank(), y.rank()) }).rank()
	hops = slices.DeleteFunc(hops, func(h Hop) bool { return h.rank() > first })
	hops = dropReplaced(hops)
	best := hops[0].Gateway
	for _, h := range hops {
		if !slices.ContainsFunc(service.Ports, func(p discovery.Port) bool { return !p.NoGateway && h.Gateway.PortFor(&p) != p.Port }) {
			best = h.Gateway
			break
		}
	}
	remaining := map[bool]int{true: MaxAddresses, false: MaxAddresses} // of IPv4 and IPv6
	return slices.DeleteFunc(hops, func(h Hop) bool {
		if h.Gateway.Port != best.Port &&
			slices.ContainsFunc(service.Ports, func(p discovery.Port) bool { return h.Gateway.PortFor(&p) != best.PortFor(&p) }) {
			return true
		}
		v4 := h.Addr.Unmap().Is4()
		remaining[v4]--
		return remaining[v4] < 0
	})
}

// dropReplaced removes the old nodes of a rollout from each IP family that has a new one. Their Pods can exit at any time, and the
// record would follow only a second later.
func dropReplaced(hops []Hop) []Hop {
	if !slices.ContainsFunc(hops, func(h Hop) bool { return h.Gateway.IsLeaving }) {
		return hops
	}

	// The other entries of a gateway set replace nothing.
	type nodePort struct {
		port   uint16
		isIPv4 bool
	}
	portOf := func(h Hop) nodePort { return nodePort{h.Gateway.Port, h.Addr.Unmap().Is4()} }

	hasNew := map[nodePort]bool{}
	for _, h := range hops {
		if h.Gateway.Kind == discovery.GatewayNodePort && !h.Gateway.IsLeaving {
			hasNew[portOf(h)] = true
		}
	}
	return slices.DeleteFunc(hops, func(h Hop) bool { return h.Gateway.IsLeaving && hasNew[portOf(h)] })
}

// closedPorts returns the gateway ports that are down on all of a cluster's addresses.
func (v *View) closedPorts(cluster string, service *discovery.Service, hops []Hop) (ports []uint16) {
	if len(service.Ports) < 2 {
		return nil
	}
	for _, check := range hops[0].Gateway.PortChecks(nil, service) {
		if !slices.ContainsFunc(hops, func(h Hop) bool {
			state := v.live.Gateways.State(cluster, discovery.GatewayAddress{AddrPort: netip.AddrPortFrom(h.Addr, check.Port), Check: check.Check})
			return !state.Known || state.Up
		}) {
			ports = append(ports, check.Port)
		}
	}
	return ports
}
