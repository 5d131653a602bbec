package discovery

import (
	"fmt"
	"net/netip"
	"slices"
)

// conflictFinder knows which private addresses are in use in the local cluster, and finds remote gateways that have
// the same ones. It normalizes addresses with Destination, so an IPv4 address also matches its IPv6 forms.
type conflictFinder struct {
	// usedBy describes what uses each local address and port. Port 0 (allPorts) stands for the whole address:
	//
	//	10.0.0.5:0    node n1
	//	10.0.0.9:443  service shop/web
	usedBy   map[netip.AddrPort]string
	addrs    map[netip.Addr]bool // the addresses in usedBy, to rule out most remote ones with one lookup
	resolver *GatewayStates      // resolves the host names of remote gateways
}

// newConflictFinder returns a finder that knows the local cluster's nodes, load balancers and gateway sets.
func newConflictFinder(local *Cluster, nodesAndBalancers map[netip.Addr]string, resolver *GatewayStates) *conflictFinder {
	f := &conflictFinder{usedBy: map[netip.AddrPort]string{}, addrs: map[netip.Addr]bool{}, resolver: resolver}
	for a, description := range nodesAndBalancers {
		f.markUsed(netip.AddrPortFrom(Destination(a), allPorts), description)
	}

	for _, set := range local.GatewaySets {
		for _, g := range set.Gateways {
			for _, a := range g.Addresses {
				f.markUsed(netip.AddrPortFrom(Destination(a), g.Port), fmt.Sprintf("gateway set %q", set.Name))
			}
		}
	}
	return f
}

// addServices adds the gateways that the local cluster's services have of their own, in trusted namespaces.
func (f *conflictFinder) addServices(t *Table, cluster string, trusted func(namespace string) bool) {
	// There are far fewer shapes than services, and they usually show that a scan would add nothing.
	hasPortsToAdd := func(s Shape) bool { return len(f.portsToAdd(s.Service)) > 0 }
	if !slices.ContainsFunc(t.Shapes(cluster), hasPortsToAdd) {
		return
	}

	t.Scan(func(e *Entry) bool {
		if s := e.Candidate(cluster); s != nil && trusted(s.Namespace) {
			for _, at := range f.portsToAdd(s) {
				f.markUsed(at, "service "+s.Namespace+"/"+s.Name)
			}
		}
		return true
	})
}

// portsToAdd returns the private addresses and ports of a local service's gateways. It skips the addresses of nodes
// and load balancers, for example, because all their ports already count as used.
func (f *conflictFinder) portsToAdd(s *Service) (ports []netip.AddrPort) {
	for i := range s.Gateways {
		for _, a := range s.Gateways[i].Addresses {
			a = Destination(a)
			areAllPortsUsed := f.usedBy[netip.AddrPortFrom(a, allPorts)] != ""
			if inPrivateRange(a) && !areAllPortsUsed {
				ports = appendForwardedPorts(ports, a, &s.Gateways[i], s)
			}
		}
	}
	return ports
}

// markUsed records what uses an address locally. If several things do, it keeps the alphabetically first, so that
// reports are stable. It ignores public addresses, which mean the same at every site.
func (f *conflictFinder) markUsed(at netip.AddrPort, description string) {
	if !inPrivateRange(at.Addr()) {
		return
	}
	if before := f.usedBy[at]; before == "" || description < before {
		f.usedBy[at] = description
		f.addrs[at.Addr()] = true
	}
}

// find returns the conflicts of a remote cluster's service. It does not set their fields Service and Common.
func (f *conflictFinder) find(c *Cluster, s *Service) (found []Conflict) {
	gateways := c.GatewaysFor(s)
	for i := range gateways {
		g := &gateways[i]
		addrs := g.Addresses
		if g.Hostname != "" {
			addrs, _ = f.resolver.Host(c.Name, g.Hostname)
		}
		for _, a := range addrs {
			if at, holder := f.findLocalUse(a, g, s); holder != "" {
				found = append(found, Conflict{At: at, Holder: holder, Cluster: c.Name})
			}
		}
	}
	return found
}

// findLocalUse returns what uses a remote gateway's address locally, either as a whole or at one of the service's ports.
// holder is "" if nothing does.
func (f *conflictFinder) findLocalUse(a netip.Addr, g *Gateway, s *Service) (at netip.AddrPort, holder string) {
	if !f.addrs[Destination(a)] {
		return at, ""
	}
	for _, at := range wholeAddressAndPorts(a, g, s) {
		if holder := f.usedBy[at]; holder != "" {
			return at, holder
		}
	}
	return at, ""
}
