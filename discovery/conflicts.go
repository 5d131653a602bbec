package discovery

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
)

// Two sites may use the same private addresses, so a remote gateway's address may belong to something else locally.
// The watcher finds such addresses here, so that clients are not sent to the wrong server.

// Conflict is an address that a remote cluster publishes for a service, and that belongs to something else locally.
type Conflict struct {
	At      netip.AddrPort // port 0 stands for all ports
	Holder  string         // what has the address locally, such as "node n1"
	Cluster string         // the remote cluster
	Service Key            // the first by name of that cluster's services at the address
	// Common reports that both clusters list the address for the same service. That is valid for a shared load
	// balancer, so the address is still served.
	Common bool
}

// Conflicts finds the remote gateways whose addresses belong to something else in the given cluster: to one of its own
// gateways, or to one of holders, which describes its nodes and load balancers by address. hosts has the addresses of
// gateways with a host name. There is one conflict for each address, port, remote cluster and value of Common.
// Clusters on the same network are skipped, because an address is unique there.
func Conflicts(t *Table, cluster string, holders map[netip.Addr]string, hosts *GatewayStates) []Conflict {
	return ConflictsTrusting(t, cluster, holders, hosts, func(string) bool { return true })
}

// ConflictsTrusting is [Conflicts], but the gateways of a local service count only if its namespace is trusted.
func ConflictsTrusting(
	t *Table, cluster string, holders map[netip.Addr]string, hosts *GatewayStates, trusted func(namespace string) bool,
) []Conflict {
	records := *t.Records()
	own := FindCluster(records, cluster)
	if own == nil {
		return nil
	}
	local := own.collectLocalAddrs(t, holders, trusted)

	// Services with the same ports, gateways and settings share a shape, so there are far fewer shapes than services.
	// Usually they show no conflict, and the table need not be scanned.
	suspects := map[string]*Cluster{}
	for _, c := range records {
		hasConflict := func(s Shape) bool { return len(local.conflicts(c, s.Service, hosts)) > 0 }
		if c != own && !c.SharesNetwork(own.Network) && slices.ContainsFunc(t.Shapes(c.Name), hasConflict) {
			suspects[c.Name] = c
		}
	}
	if len(suspects) == 0 {
		return nil
	}

	// Conflict.Service is empty in the keys, so that conflicts which differ only in their service become one.
	firstService := map[Conflict]Key{}
	t.Scan(func(e *Entry) bool {
		for _, remote := range e.Candidates {
			c := suspects[remote.Cluster]
			if c == nil {
				continue
			}
			for _, conflict := range local.conflicts(c, remote.Service, hosts) {
				conflict.Common = own.Names(e.Candidate(cluster), conflict.At.Addr())
				if first, known := firstService[conflict]; !known || e.Key < first {
					firstService[conflict] = e.Key
				}
			}
		}
		return true
	})
	return listConflicts(firstService)
}

// listConflicts returns the conflicts with their services filled in, sorted by cluster and address.
func listConflicts(firstService map[Conflict]Key) []Conflict {
	all := make([]Conflict, 0, len(firstService))
	for c, service := range firstService {
		c.Service = service
		all = append(all, c)
	}

	slices.SortFunc(all, func(a, b Conflict) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), a.At.Compare(b.At), cmp.Compare(a.Service, b.Service))
	})
	return all
}

// Names reports whether a service of the cluster has a gateway with an address. s may be nil.
func (c *Cluster) Names(s *Service, a netip.Addr) bool {
	return s != nil && slices.ContainsFunc(c.GatewaysFor(s), func(g Gateway) bool {
		return slices.ContainsFunc(g.Addresses, func(b netip.Addr) bool { return Destination(a) == Destination(b) })
	})
}

// localAddrs describes what the local cluster has at each of its addresses. Port 0 means all ports.
type localAddrs struct {
	holders map[netip.AddrPort]string
	addrs   map[netip.Addr]bool // the addresses in holders, to rule out most remote ones with one lookup
}

// collectLocalAddrs gathers the addresses of holders, of the cluster's gateway sets, and of its services' gateways.
func (c *Cluster) collectLocalAddrs(t *Table, holders map[netip.Addr]string, trusted func(namespace string) bool) *localAddrs {
	l := &localAddrs{map[netip.AddrPort]string{}, map[netip.Addr]bool{}}
	for a, holder := range holders {
		l.add(netip.AddrPortFrom(Destination(a), allPorts), holder)
	}
	for _, set := range c.GatewaySets {
		for _, g := range set.Gateways {
			for _, a := range g.Addresses {
				l.add(netip.AddrPortFrom(Destination(a), g.Port), fmt.Sprintf("gateway set %q", set.Name))
			}
		}
	}

	// The table is scanned only if the shapes show that a service has something to add.
	if !slices.ContainsFunc(t.Shapes(c.Name), func(s Shape) bool { return len(l.unheldPorts(s.Service)) > 0 }) {
		return l
	}
	t.Scan(func(e *Entry) bool {
		if s := e.Candidate(c.Name); s != nil && trusted(s.Namespace) {
			for _, at := range l.unheldPorts(s) {
				l.add(at, "service "+s.Namespace+"/"+s.Name)
			}
		}
		return true
	})
	return l
}

// add records the holder of a private address, keeping the first by name. Public addresses are unambiguous.
func (l *localAddrs) add(at netip.AddrPort, holder string) {
	if !inPrivateRange(at.Addr()) {
		return
	}
	if before := l.holders[at]; before == "" || holder < before {
		l.holders[at] = holder
		l.addrs[at.Addr()] = true
	}
}

// unheldPorts returns the ports of a service's own gateways at private addresses that are not already held entirely,
// as most are by nodes and load balancers.
func (l *localAddrs) unheldPorts(s *Service) (ports []netip.AddrPort) {
	for i := range s.Gateways {
		for _, a := range s.Gateways[i].Addresses {
			a = Destination(a)
			if inPrivateRange(a) && l.holders[netip.AddrPortFrom(a, allPorts)] == "" {
				ports = append(ports, portsAt(a, &s.Gateways[i], s)[1:]...) // the first stands for the whole address
			}
		}
	}
	return ports
}

// conflicts returns the addresses of another cluster's service that are held here. Service and Common are not set.
func (l *localAddrs) conflicts(c *Cluster, s *Service, hosts *GatewayStates) (found []Conflict) {
	gateways := c.GatewaysFor(s)
	for i := range gateways {
		g := &gateways[i]
		addrs := g.Addresses
		if g.Hostname != "" {
			addrs, _ = hosts.Host(c.Name, g.Hostname)
		}
		for _, a := range addrs {
			if at, holder := l.findHolder(a, g, s); holder != "" {
				found = append(found, Conflict{At: at, Holder: holder, Cluster: c.Name})
			}
		}
	}
	return found
}

// findHolder returns the first of a gateway's ports at an address that is held locally. holder is "" if none is.
func (l *localAddrs) findHolder(a netip.Addr, g *Gateway, s *Service) (at netip.AddrPort, holder string) {
	if !l.addrs[Destination(a)] {
		return at, ""
	}
	for _, at := range portsAt(a, g, s) {
		if holder := l.holders[at]; holder != "" {
			return at, holder
		}
	}
	return at, ""
}
