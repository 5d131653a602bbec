package probe

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/route"
)

const (
	// portsPerAddress limits the checked ports per address of a cluster; [Snapshot.States] infers the rest. Every
	// watcher of the clusterset checks them, so a hostile record can direct at most 1,600 connections a second at a
	// third party, with 500 clusters of two watchers and a 5 s interval.
	portsPerAddress = 8
	// maxFound is how many gateways of a cluster are looked at, to bound the memory that a hostile one costs. Node ports make
	// 8 for each service at most, and there are 2,768 of them.
	maxFound = 32768
)

// Of lists the targets for all remote clusters in a table: their gateway sets, their tunnels if these serve ready
// endpoints, and the gateways of services with ready endpoints. Host names of local or unchecked gateways get
// CheckNone. The order decides what a limit drops: sets come before per-service gateways, and one port of every
// address before a second port of any.
func Of(table *discovery.Table, localCluster string) (all []Target) {
	paths := route.Of(table, localCluster)
	for _, c := range *table.Records() {
		f := &targetCollector{cluster: c, local: c.Name == localCluster, sets: map[Target]int{}, others: map[Target]int{}}
		for _, set := range c.GatewaySets {
			f.addSet(set.Gateways)
		}
		for _, shape := range table.Shapes(c.Name) {
			if shape.Ready { // otherwise it gets no traffic, and many gateways close the port
				f.addService(shape.Service, paths.Classify(discovery.Candidate{Cluster: c.Name, Service: shape.Service}))
			}
		}
		all = append(append(all, interleavePorts(f.sets)...), interleavePorts(f.others)...)
	}
	return all
}

// targetCollector collects the targets of one cluster, each with its rank: the first port of any service is checked before the others.
type targetCollector struct {
	cluster      *discovery.Cluster
	local        bool           // local gateways are only resolved; remote clusters check them
	sets, others map[Target]int // others has gateways of services, and other ports of the sets'
}

// addService adds the entry of a service even if the path is direct: it is the fallback, and gives the distance.
func (f *targetCollector) addService(s *discovery.Service, class route.Class) {
	gateways := class.Gateways
	if class.Entry == route.Tunnel {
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

func (f *targetCollector) addSet(gateways []discovery.Gateway) {
	for i := range gateways {
		f.add(f.sets, &gateways[i], discovery.PortCheck{Port: gateways[i].Port, Check: gateways[i].Check}, 0)
	}
}

func (f *targetCollector) add(to map[Target]int, g *discovery.Gateway, at discovery.PortCheck, rank int) {
	t := Target{Cluster: f.cluster.Name, Host: g.Hostname, Port: at.Port, Check: cmp.Or(at.Check, discovery.CheckTCP), Tunnel: g.Kind == discovery.GatewayTunnel}
	addrs := g.Addresses
	if g.Hostname != "" {
		addrs = []netip.Addr{{}} // it is looked up
	}
	// A private cluster checks whether its relays reach it.
	if f.local && (!t.Tunnel || !f.cluster.Private()) || at.Port == 0 || g.Check == discovery.CheckNone {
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

// interleavePorts lists one port of every address, then a second one, and so on.
func interleavePorts(found map[Target]int) []Target {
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
