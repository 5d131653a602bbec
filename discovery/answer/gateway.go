package answer

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// Clients in other clusters reach a service through gateways. This file finds the addresses of these that
// clients get, and how good they are.

// gatewayIP is one address of a gateway.
type gatewayIP struct {
	gateway *discovery.Gateway
	addr    netip.Addr
	is      locality.Gateway // up, down …
	rtt     time.Duration
	band    locality.Band
}

// ips lists the addresses of a service's gateways. If there is none, reach says why.
func (s *state) ips(viewer *discovery.Viewer, c *discovery.Cluster, service *discovery.Service) (ips []gatewayIP, reach locality.Reach) {
	reach = locality.NoGateway
	gateways := c.GatewaysFor(service)
	var checks [discovery.MaxPortChecks]discovery.PortCheck
	for i := range gateways {
		found, why := s.ipsOf(viewer, c, &gateways[i], gateways[i].PortChecks(checks[:0], service))
		if !service.Tunnel { // whatever answers there has to show the cluster's certificate
			found, why = s.withoutTaken(viewer, c, service, found, why)
		}
		ips = append(ips, found...)
		if why == locality.Unresolved || reach != locality.Unresolved && why != locality.NoGateway {
			reach = why
		}
	}
	unchecked := func(ip gatewayIP) bool { return ip.is == locality.GatewayUnchecked }
	if slices.ContainsFunc(ips, unchecked) && (c.Name == s.viewer.Cluster || !s.gateways.ChecksAll(c.Name)) { // others check our own gateways
		for i := range ips {
			if unchecked(ips[i]) {
				ips[i].is = locality.GatewayUnknown
			}
		}
	}
	return ips, reach
}

// ipsOf lists the addresses of one gateway, with their state at the ports where it is
// checked.
func (s *state) ipsOf(viewer *discovery.Viewer, c *discovery.Cluster, g *discovery.Gateway, checks []discovery.PortCheck) (ips []gatewayIP, reach locality.Reach) {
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
		// A cluster may lead its own clients to its own Pods and Services.
		if !s.fit(addr) && (c.Name != viewer.Cluster || !discovery.Fit(addr)) {
			reach = locality.Refused
			continue
		}
		ip := gatewayIP{gateway: g, addr: addr, is: locality.GatewayDown}
		s.rate(c.Name, &ip, checks)
		ips = append(ips, ip)
	}
	return ips, reach
}

// withoutTaken leaves out the addresses of a cluster's service that belong to something else in the clients' own
// cluster. reach says why there is no other.
func (s *state) withoutTaken(viewer *discovery.Viewer, c *discovery.Cluster, service *discovery.Service, ips []gatewayIP, reach locality.Reach) ([]gatewayIP, locality.Reach) {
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

// rate finds out how good an address of a gateway is.
func (s *state) rate(cluster string, ip *gatewayIP, checks []discovery.PortCheck) {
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
		if is == locality.GatewayUp || ip.is != locality.GatewayUp && is < ip.is {
			ip.is = is
		}
		if state.RTT > 0 && (ip.rtt == 0 || state.RTT < ip.rtt) {
			ip.rtt, ip.band = state.RTT, s.health[cluster][at].band
		}
	}
	if ip.is == locality.GatewayDown && other {
		ip.is = locality.GatewayPartly
	}
}

// usable returns the addresses that clients get, at most MaxAddresses of each family. Addresses
// that are down or have not answered yet are left out as long as there are others. All listen
// on the same port, since a client looks up the port and the address in two queries: the
// service's own port if any gateway has it.
func usable(ips []gatewayIP, service *discovery.Service) []gatewayIP {
	rank := func(ip gatewayIP) locality.Gateway { return max(ip.is, locality.GatewayUp) } // one that is never checked counts as up
	first := rank(slices.MinFunc(ips, func(x, y gatewayIP) int { return cmp.Compare(rank(x), rank(y)) }))
	ips = slices.DeleteFunc(ips, func(ip gatewayIP) bool { return rank(ip) > first })
	best := ips[0].gateway
	for _, ip := range ips {
		if !slices.ContainsFunc(service.Ports, func(p discovery.Port) bool { return !p.NoGateway && ip.gateway.PortFor(&p) != p.Port }) {
			best = ip.gateway
			break
		}
	}
	room := map[bool]int{true: MaxAddresses, false: MaxAddresses} // of IPv4 and IPv6
	return slices.DeleteFunc(ips, func(ip gatewayIP) bool {
		if ip.gateway.Port != best.Port &&
			slices.ContainsFunc(service.Ports, func(p discovery.Port) bool { return ip.gateway.PortFor(&p) != best.PortFor(&p) }) {
			return true
		}
		v4 := ip.addr.Unmap().Is4()
		room[v4]--
		return room[v4] < 0
	})
}

// throughGateways makes the route through gateways, and notes in the candidate how they
// do: the state, and the shortest time to any of them.
func throughGateways(ips []gatewayIP, out *locality.Candidate) Route {
	addrs := make([]netip.Addr, len(ips))
	weight := func(ip gatewayIP) uint64 { return uint64(max(ip.gateway.Weight, 1)) }
	uneven := false
	for i, ip := range ips {
		addrs[i] = ip.addr
		uneven = uneven || weight(ip) != weight(ips[0])
		out.Gateway = max(out.Gateway, ip.is) // usable has left equally good ones, and those that are never checked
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
