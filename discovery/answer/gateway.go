package answer

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// Remote clients reach a service through gateways. This file selects the gateway addresses to return and rates their
// health.

// gatewayIP is one address of a gateway.
type gatewayIP struct {
	gateway *discovery.Gateway
	addr    netip.Addr
	status  locality.Gateway // up, down and so on
	rtt     time.Duration
	band    locality.Band
}

// serviceGatewayIPs lists the addresses of a service's gateways. If there is none, reach says why.
func (s *state) serviceGatewayIPs(viewer *discovery.Viewer, c *discovery.Cluster, service *discovery.Service) (ips []gatewayIP, reach locality.Reach) {
	reach = locality.NoGateway
	gateways, relayed := c.GatewaysFor(service), false
	if service.Tunnel {
		from := s.record(viewer.Cluster)
		gateways, relayed = from.TunnelOf(c), from.Private() || c.Private()
	}
	var checks [discovery.MaxPortChecks]discovery.PortCheck
	for i := range gateways {
		found, why := s.gatewayIPs(viewer, c, &gateways[i], gateways[i].PortChecks(checks[:0], service))
		if !service.Tunnel { // a tunnel is authenticated, so a conflicting address is harmless
			found, why = s.dropConflicting(viewer, c, service, found, why)
		}
		ips = append(ips, found...)
		if why == locality.Unresolved || reach != locality.Unresolved && why != locality.NoGateway {
			reach = why
		}
	}
	unchecked := func(ip gatewayIP) bool { return ip.status == locality.GatewayUnchecked }
	// Local gateways are checked only by remote clusters, and paths through relays perhaps only while they are used.
	if slices.ContainsFunc(ips, unchecked) && (c.Name == s.viewer.Cluster || !s.gateways.ChecksAll(c.Name) || relayed) {
		for i := range ips {
			if unchecked(ips[i]) {
				ips[i].status = locality.GatewayUnknown
			}
		}
	}
	return ips, reach
}

// gatewayIPs lists the addresses of one gateway, with their state at the ports where it is
// checked.
func (s *state) gatewayIPs(viewer *discovery.Viewer, c *discovery.Cluster, g *discovery.Gateway, checks []discovery.PortCheck) (ips []gatewayIP, reach locality.Reach) {
	reach = locality.NoGateway
	addrs := g.Addresses
	if len(addrs) == 0 && g.Hostname != "" {
		var known bool
		if addrs, known = s.gateways.Host(c.Name, g.Hostname); !known {
			return nil, locality.Unresolved
		}
		reach = locality.NoHost
	}
	for _, addr := range addrs {
		// A cluster may route local clients to its own Pods and Services.
		if !s.routable(addr) && (c.Name != viewer.Cluster || !discovery.Fit(addr)) {
			reach = locality.Refused
			continue
		}
		ip := gatewayIP{gateway: g, addr: addr, status: locality.GatewayDown}
		s.setHealth(c.Name, &ip, checks)
		ips = append(ips, ip)
	}
	return ips, reach
}

// dropConflicting removes the addresses of a remote service that belong to something else in the local cluster. If
// none is left, reach says why.
func (s *state) dropConflicting(viewer *discovery.Viewer, c *discovery.Cluster, service *discovery.Service, ips []gatewayIP, reach locality.Reach) ([]gatewayIP, locality.Reach) {
	if len(s.taken) == 0 || viewer.Cluster != s.viewer.Cluster || c.Name == viewer.Cluster {
		return ips, reach
	}
	own := s.table.Service(viewer.Cluster, service.Key())
	left := slices.DeleteFunc(ips, func(ip gatewayIP) bool {
		return s.taken.Has(ip.addr, ip.gateway, service) && !s.record(viewer.Cluster).Names(own, ip.addr)
	})
	if len(left) < len(ips) {
		reach = locality.Refused
	}
	return left, reach
}

// setHealth sets the state and round-trip time of a gateway address from its health checks.
func (s *state) setHealth(cluster string, ip *gatewayIP, checks []discovery.PortCheck) {
	other := false
	for _, check := range checks {
		at, state := s.gateways.Find(cluster, discovery.GatewayAddress{AddrPort: netip.AddrPortFrom(ip.addr, check.Port), Check: check.Check})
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
		if is == locality.GatewayUp || ip.status != locality.GatewayUp && is < ip.status {
			ip.status = is
		}
		if state.RTT > 0 && (ip.rtt == 0 || state.RTT < ip.rtt) {
			ip.rtt, ip.band = state.RTT, s.health[cluster][at].band
		}
	}
	if ip.status == locality.GatewayDown && other {
		ip.status = locality.GatewayPartly
	}
}

// selectGatewayIPs returns the addresses for clients, at most MaxAddresses per family. Addresses that are down or not
// checked yet are omitted as long as there are others. All use the same port, because a client resolves port and
// address in separate queries; the service's own port is preferred.
func selectGatewayIPs(ips []gatewayIP, service *discovery.Service) []gatewayIP {
	rank := func(ip gatewayIP) locality.Gateway { return max(ip.status, locality.GatewayUp) } // one that is never checked counts as up
	first := rank(slices.MinFunc(ips, func(x, y gatewayIP) int { return cmp.Compare(rank(x), rank(y)) }))
	ips = slices.DeleteFunc(ips, func(ip gatewayIP) bool { return rank(ip) > first })
	best := ips[0].gateway
	for _, ip := range ips {
		if !slices.ContainsFunc(service.Ports, func(p discovery.Port) bool { return !p.NoGateway && ip.gateway.PortFor(&p) != p.Port }) {
			best = ip.gateway
			break
		}
	}
	remaining := map[bool]int{true: MaxAddresses, false: MaxAddresses} // of IPv4 and IPv6
	return slices.DeleteFunc(ips, func(ip gatewayIP) bool {
		if ip.gateway.Port != best.Port &&
			slices.ContainsFunc(service.Ports, func(p discovery.Port) bool { return ip.gateway.PortFor(&p) != best.PortFor(&p) }) {
			return true
		}
		v4 := ip.addr.Unmap().Is4()
		remaining[v4]--
		return remaining[v4] < 0
	})
}

// gatewayRoute returns the route through the gateways, and records their state and lowest round-trip time in the
// candidate.
func gatewayRoute(ips []gatewayIP, out *locality.Candidate) Route {
	addrs := make([]netip.Addr, len(ips))
	weight := func(ip gatewayIP) uint64 { return uint64(max(ip.gateway.Weight, 1)) }
	uneven := false
	for i, ip := range ips {
		addrs[i] = ip.addr
		uneven = uneven || weight(ip) != weight(ips[0])
		out.Gateway = max(out.Gateway, ip.status) // the addresses are equally healthy, or never checked
		if ip.rtt > 0 && (out.RTT == 0 || ip.rtt < out.RTT) {
			out.RTT = ip.rtt
		}
		if ip.band != locality.NoBand && (out.Band == locality.NoBand || ip.band < out.Band) {
			out.Band = ip.band
		}
	}
	r := NewRoute(locality.ByGateway, addrs)
	r.port = ips[0].gateway.Port
	for first := 0; uneven && first < len(ips); {
		last := first + 1
		for last < len(ips) && ips[last].gateway == ips[first].gateway {
			last++
		}
		own := NewRoute(locality.ByGateway, addrs[first:last])
		r.sets = append(r.sets, addressSet{weight: weight(ips[first]), v4: own.V4, v6: own.V6})
		first = last
	}
	return r
}
