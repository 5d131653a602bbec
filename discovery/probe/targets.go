package probe

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

const (
	// portsPerAddress is how many ports of one address of a cluster are checked. [Snapshot.States] says what counts for the
	// others. Each watcher of a clusterset checks them. So a hostile record can send at most 1,600 connections a second to
	// somebody else's address, if 500 clusters have two watchers each and check every 5 s.
	portsPerAddress = 8
	// maxFound is how many gateways of a cluster are looked at, to bound the memory that a hostile one costs. Node ports make
	// 8 for each service at most, and there are 2,768 of them.
	maxFound = 32768
)

// Of lists the gateways of all clusters in a table except our own: those of their sets, their tunnels if services with ready
// endpoints are behind them, and those that such services have for themselves. Host names of gateways that are not to be
// checked, and our own, have CheckNone. The order decides what is left out at a limit: a cluster's sets come before gateways of
// single services, and one port of every address before a second port of any.
func Of(table *discovery.Table, own string) (all []Target) {
	for _, c := range *table.Records() {
		f := &finder{cluster: c, ours: c.Name == own, sets: map[Target]int{}, others: map[Target]int{}}
		for _, set := range c.GatewaySets {
			f.addSet(set.Gateways)
		}
		for _, shape := range table.Shapes(c.Name) {
			if shape.Ready { // else nobody is sent there, and many gateways close a port without endpoints
				f.addService(shape.Service)
			}
		}
		all = append(append(all, spread(f.sets)...), spread(f.others)...)
	}
	return all
}

// finder collects the targets of one cluster, each with its rank: the first port of any service is checked before the others.
type finder struct {
	cluster      *discovery.Cluster
	ours         bool           // others check our own gateways; we only look up their host names
	sets, others map[Target]int // others has gateways of services, and other ports of the sets'
}

func (f *finder) addService(s *discovery.Service) {
	gateways := f.cluster.GatewaysFor(s)
	if s.Tunnel {
		f.addSet(gateways)
		return
	}
	var checks []discovery.PortCheck
	for i := range gateways {
		checks = gateways[i].PortChecks(checks, s)
		for n, at := range checks {
			if len(s.Gateways) > 0 || at.Port != gateways[i].Port { // else sets has it, as for nearly all services
				f.add(f.others, &gateways[i], at, min(n, 1))
			}
		}
	}
}

func (f *finder) addSet(gateways []discovery.Gateway) {
	for i := range gateways {
		f.add(f.sets, &gateways[i], discovery.PortCheck{Port: gateways[i].Port, Check: gateways[i].Check}, 0)
	}
}

func (f *finder) add(to map[Target]int, g *discovery.Gateway, at discovery.PortCheck, rank int) {
	t := Target{Cluster: f.cluster.Name, Host: g.Hostname, Port: at.Port, Check: cmp.Or(at.Check, discovery.CheckTCP)}
	addrs := g.Addresses
	if g.Hostname != "" {
		addrs = []netip.Addr{{}} // it is looked up
	}
	if f.ours || at.Port == 0 || g.Check == discovery.CheckNone {
		t.Port, t.Check = 0, discovery.CheckNone
	}
	for _, t.Addr = range addrs {
		if t.Check == discovery.CheckNone && t.Host == "" {
			continue
		}
		if _, known := f.sets[t]; known {
			continue
		}
		if before, known := to[t]; known && rank < before || !known && len(to) < maxFound {
			to[t] = rank
		}
	}
}

// spread lists one port of every address, then a second one, and so on.
func spread(found map[Target]int) []Target {
	var rounds [portsPerAddress][]Target
	ports := map[Target]int{} // by address or host name
	for _, t := range slices.SortedFunc(maps.Keys(found), func(x, y Target) int { return cmp.Or(found[x]-found[y], x.compare(y)) }) {
		at := Target{Addr: t.Addr, Host: t.Host}
		if ports[at] < portsPerAddress {
			t.Second = found[t] > 0
			rounds[ports[at]] = append(rounds[ports[at]], t)
			ports[at]++
		}
	}
	return slices.Concat(rounds[:]...)
}
