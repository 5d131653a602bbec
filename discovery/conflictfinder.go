package discovery

import (
	"fmt"
	"net/netip"
	"slices"
)

// conflictFinder knows which private addresses are in use in the local cluster, and finds remote gateways that have
// the same ones. It normalizes addresses with Destination, so an IPv4 address also matches its IPv6 forms.
type conflictFinder struct {
	// holders describes what uses each local address and port, such as "node n1". Port 0 (allPorts) means that it
	// uses the whole address.
	holders map[netip.AddrPort]string
	addrs   map[netip.Addr]bool // the addresses in holders, to rule out most remote ones with one lookup
	hosts   *GatewayStates      // resolves the host names of remote gateways
}

// newConflictFinder returns a finder that knows the local cluster's gateway sets, and the nodes and load balancers in
// holders.
func newConflictFinder(local *Cluster, holders map[netip.Addr]string, hosts *GatewayStates) *conflictFinder {
	f := &conflictFinder{holders: map[netip.AddrPort]string{}, addrs: map[netip.Addr]bool{}, hosts: hosts}
	for a, holder := range holders {
		f.add(netip.AddrPortFrom(Destination(a), allPorts), holder)
	}
	for _, set := range local.GatewaySets {
		for _, g := range set.Gateways {
			for _, a := range g.Addresses {
				f.add(netip.AddrPortFrom(Destination(a), g.Port), fmt.Sprintf("gateway set %q", set.Name))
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
				f.add(at, "service "+s.Namespace+"/"+s.Name)
			}
		}
		return true
	})
}

// add records the holder of a private address, keeping the first by name. Public addresses are unambiguous.
func (f *conflictFinder) add(at netip.AddrPort, holder string) {
	if !inPrivateRange(at.Addr()) {
		return
	}
	if before := f.holders[at]; before == "" || holder < before {
		f.holders[at] = holder
		f.addrs[at.Addr()] = true
	}
}

// portsToAdd returns the private addresses and ports of a local service's gateways. It skips an address that is known
// as a whole, as those of nodes and load balancers are.
func (f *conflictFinder) portsToAdd(s *Service) (ports []netip.AddrPort) {
	for i := range s.Gateways {
		for _, a := range s.Gateways[i].Addresses {
			a = Destination(a)
			isKnown := f.holders[netip.AddrPortFrom(a, allPorts)] != ""
			if inPrivateRange(a) && !isKnown {
				ports = appendForwardedPorts(ports, a, &s.Gateways[i], s)
			}
		}
	}
	return ports
}

// find returns the conflicts of a remote cluster's service. It does not set their fields Service and Common.
func (f *conflictFinder) find(c *Cluster, s *Service) (found []Conflict) {
	gateways := c.GatewaysFor(s)
	for i := range gateways {
		g := &gateways[i]
		addrs := g.Addresses
		if g.Hostname != "" {
			addrs, _ = f.hosts.Host(c.Name, g.Hostname)
		}
		for _, a := range addrs {
			if at, holder := f.findHolder(a, g, s); holder != "" {
				found = append(found, Conflict{At: at, Holder: holder, Cluster: c.Name})
			}
		}
	}
	return found
}

// findHolder returns what uses a remote gateway's address locally, either as a whole or at one of the service's ports.
// holder is "" if nothing does.
func (f *conflictFinder) findHolder(a netip.Addr, g *Gateway, s *Service) (at netip.AddrPort, holder string) {
	if !f.addrs[Destination(a)] {
		return at, ""
	}
	for _, at := range wholeAddressAndPorts(a, g, s) {
		if holder := f.holders[at]; holder != "" {
			return at, holder
		}
	}
	return at, ""
}
