package discovery

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Two sites may use the same private addresses. A remote gateway address then points to something else in the local
// cluster, and clients would reach the wrong service.

const (
	// MaxTaken is the length of the longest Viewer.Taken, in bytes.
	MaxTaken = 64 << 10
	// TakenUnknown is Viewer.Taken of a watcher that has just started. Agents keep what they know.
	TakenUnknown = "?"
)

// Taken is the set of remote gateway addresses that conflict with something in the local cluster. Port 0 means all
// ports.
type Taken map[netip.AddrPort]struct{}

// ParseTaken reads Viewer.Taken. It leaves out what is not an address with a port.
func ParseTaken(text string) Taken {
	all := Taken{}
	for word := range strings.FieldsSeq(text) {
		if at, err := netip.ParseAddrPort(word); err == nil {
			all[at] = struct{}{}
		}
	}
	return all
}

// Has reports whether an address is taken at a port where a gateway serves a service.
func (t Taken) Has(a netip.Addr, g *Gateway, s *Service) bool {
	return len(t) > 0 && slices.ContainsFunc(portsAt(a, g, s), func(at netip.AddrPort) bool {
		_, found := t[at]
		return found
	})
}

// portsAt returns where a gateway serves a service at an address. The first one is the whole address, with port 0.
func portsAt(a netip.Addr, g *Gateway, s *Service) []netip.AddrPort {
	a = Destination(a)
	all := []netip.AddrPort{netip.AddrPortFrom(a, 0)}
	for i := range s.Ports {
		if !s.Ports[i].NoGateway {
			all = append(all, netip.AddrPortFrom(a, g.PortFor(&s.Ports[i])))
		}
	}
	return all
}

// Names reports whether a service of the cluster has a gateway with an address. s may be nil.
func (c *Cluster) Names(s *Service, a netip.Addr) bool {
	return s != nil && slices.ContainsFunc(c.GatewaysFor(s), func(g Gateway) bool {
		return slices.ContainsFunc(g.Addresses, func(b netip.Addr) bool { return Destination(a) == Destination(b) })
	})
}

// Conflict is an address that another cluster names for a service, and that belongs to something else in this one.
type Conflict struct {
	At      netip.AddrPort // port 0 stands for all ports
	Holder  string         // what has it here, such as "node n1"
	Cluster string         // the one that names it
	Service Key            // the first of its services there
	// Common reports that both clusters list the address for the same service. That is valid for a shared load
	// balancer, so the address is still served.
	Common bool
}

// FormatTaken returns Viewer.Taken for a list of conflicts, truncated to MaxTaken.
func FormatTaken(conflicts []Conflict) string {
	var words []string
	for _, c := range conflicts {
		if !c.Common {
			words = append(words, c.At.String())
		}
	}
	slices.Sort(words)
	text := strings.Join(slices.Compact(words), " ")
	if len(text) > MaxTaken {
		text = text[:strings.LastIndexByte(text[:MaxTaken], ' ')]
	}
	return text
}

// Conflicts finds gateways of other clusters whose addresses belong to something else in this one: to a node or load
// balancer, which holders has with a description, or to a gateway in the table. There is one conflict for each address
// and cluster.
//
// Clusters of one network have no address twice.
func Conflicts(t *Table, cluster string, holders map[netip.Addr]string, hosts *GatewayStates) []Conflict {
	return ConflictsTrusting(t, cluster, holders, hosts, func(string) bool { return true })
}

// ConflictsTrusting is [Conflicts], but the gateways of a local service count only if its namespace is trusted.
func ConflictsTrusting(t *Table, cluster string, holders map[netip.Addr]string, hosts *GatewayStates, trusted func(namespace string) bool) []Conflict {
	records := *t.Records()
	own := FindCluster(records, cluster)
	if own == nil {
		return nil
	}
	held := own.collectLocalAddrs(t, holders, trusted)
	suspects := map[string]*Cluster{} // mostly none, and then the services need not be looked at
	for _, c := range records {
		conflicts := func(s Shape) bool { return len(held.conflicts(c, s.Service, hosts)) > 0 }
		if c != own && !c.SharesNetwork(own.Network) && slices.ContainsFunc(t.Shapes(c.Name), conflicts) {
			suspects[c.Name] = c
		}
	}
	if len(suspects) == 0 {
		return nil
	}
	found := map[Conflict]Key{} // without the service, which is the value
	t.Scan(func(e *Entry) bool {
		for _, other := range e.Candidates {
			c := suspects[other.Cluster]
			if c == nil {
				continue
			}
			for _, id := range held.conflicts(c, other.Service, hosts) {
				id.Common = own.Names(e.Candidate(cluster), id.At.Addr())
				if first, known := found[id]; !known || e.Key < first {
					found[id] = e.Key
				}
			}
		}
		return true
	})
	all := make([]Conflict, 0, len(found))
	for c, service := range found {
		c.Service = service
		all = append(all, c)
	}
	slices.SortFunc(all, func(a, b Conflict) int {
		return cmp.Or(strings.Compare(a.Cluster, b.Cluster), a.At.Compare(b.At), strings.Compare(string(a.Service), string(b.Service)))
	})
	return all
}

// localAddrs describes what the local cluster has at each of its addresses. Port 0 means all ports.
type localAddrs struct {
	all   map[netip.AddrPort]string
	addrs map[netip.Addr]bool // for a quick look: most addresses of others are not here
}

// conflicts returns the addresses of another cluster's service that are held here. Service and Common are not set.
func (h *localAddrs) conflicts(c *Cluster, s *Service, hosts *GatewayStates) (found []Conflict) {
	gateways := c.GatewaysFor(s)
	for i := range gateways {
		g := &gateways[i]
		addrs := g.Addresses
		if g.Hostname != "" {
			addrs, _ = hosts.Host(c.Name, g.Hostname)
		}
		for _, a := range addrs {
			if at, holder := h.findHolder(a, g, s); holder != "" {
				found = append(found, Conflict{At: at, Holder: holder, Cluster: c.Name})
			}
		}
	}
	return found
}

func (h *localAddrs) findHolder(a netip.Addr, g *Gateway, s *Service) (at netip.AddrPort, holder string) {
	if !h.addrs[Destination(a)] {
		return at, ""
	}
	for _, at := range portsAt(a, g, s) {
		if holder := h.all[at]; holder != "" {
			return at, holder
		}
	}
	return at, ""
}

// add records the holder of a private address, keeping the first by name. Public addresses are unambiguous.
func (h *localAddrs) add(at netip.AddrPort, holder string) {
	if before := h.all[at]; isPrivate(at.Addr()) && (before == "" || holder < before) {
		h.all[at], h.addrs[at.Addr()] = holder, true
	}
}

// carrierGrade are addresses behind a provider's NAT (RFC 6598), which are as private as those of RFC 1918.
var carrierGrade = netip.MustParsePrefix("100.64.0.0/10")

func isPrivate(a netip.Addr) bool { return a.IsPrivate() || carrierGrade.Contains(a) }

func (c *Cluster) collectLocalAddrs(t *Table, holders map[netip.Addr]string, trusted func(namespace string) bool) *localAddrs {
	h := &localAddrs{map[netip.AddrPort]string{}, map[netip.Addr]bool{}}
	for a, holder := range holders {
		h.add(netip.AddrPortFrom(Destination(a), 0), holder)
	}
	for _, set := range c.GatewaySets {
		for _, g := range set.Gateways {
			for _, a := range g.Addresses {
				h.add(netip.AddrPortFrom(Destination(a), g.Port), fmt.Sprintf("gateway set %q", set.Name))
			}
		}
	}
	if !slices.ContainsFunc(t.Shapes(c.Name), func(s Shape) bool { return len(h.unheldPorts(s.Service)) > 0 }) {
		return h
	}
	t.Scan(func(e *Entry) bool {
		if s := e.Candidate(c.Name); s != nil && trusted(s.Namespace) {
			for _, at := range h.unheldPorts(s) {
				h.add(at, "service "+s.Namespace+"/"+s.Name)
			}
		}
		return true
	})
	return h
}

// unheldPorts returns the ports of a service's own gateways at private addresses that are not already held entirely,
// as most are by nodes and load balancers.
func (h *localAddrs) unheldPorts(s *Service) (ports []netip.AddrPort) {
	for i := range s.Gateways {
		for _, a := range s.Gateways[i].Addresses {
			if a = Destination(a); isPrivate(a) && h.all[netip.AddrPortFrom(a, 0)] == "" {
				ports = append(ports, portsAt(a, &s.Gateways[i], s)[1:]...)
			}
		}
	}
	return ports
}
