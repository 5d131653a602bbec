package probe

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// Of lists the targets for all remote clusters in a table: their gateway sets, their tunnels if these serve ready
// endpoints, and the gateways of services with ready endpoints, with up to eight ports of each address. Host names of local or
// unchecked gateways get CheckNone. The order decides what a limit drops: sets come before per-service gateways, and one port of every
// address before a second port of any. [Prober.SetTable] checks these and more.
func Of(table *discovery.Table, localCluster string) (all []Target) {
	paths := route.Of(table, localCluster)
	for _, c := range *table.Records() {
		for _, t := range collectTargets(table, paths, clusterInputs{record: c}).targets {
			if t.origin.Role == pathhealth.Gateway {
				all = append(all, *t.Target)
			}
		}
	}
	return all
}

// targetCollector collects the targets of one cluster.
type targetCollector struct {
	clusterInputs
	paths   *route.View
	isLocal bool // local gateways are only resolved; remote clusters check them

	sets, others map[gatewayPort]*wantedTarget // others has gateways of services, and other ports of the sets'
	omitted      int
	services     int                        // that have been added, including sets
	isPresent    map[pathhealth.Origin]bool // kinds and owners that have a target

	isDirect  bool // clients reach some service over a shared network
	endpoints []endpoint
}

// gatewayPort identifies a target within its cluster.
type gatewayPort struct {
	host     string
	addr     netip.Addr
	at       uint16
	check    discovery.Check
	isTunnel bool
}

func collectTargets(table *discovery.Table, paths *route.View, in clusterInputs) targetList {
	c := in.record
	f := &targetCollector{
		clusterInputs: in, paths: paths, isLocal: c.Name == paths.Local().Name,
		sets: map[gatewayPort]*wantedTarget{}, others: map[gatewayPort]*wantedTarget{}, isPresent: map[pathhealth.Origin]bool{},
	}
	for _, set := range c.GatewaySets {
		f.addSet(set.Gateways)
	}
	for _, shape := range table.Shapes(c.Name) {
		if shape.Ready { // otherwise it gets no traffic, and many gateways close the port
			f.addService(shape.Service)
		}
	}

	targets := slices.Concat(f.samples(), f.interleavePorts(f.sets), f.interleavePorts(f.others))
	return targetList{targets, f.omitted}
}

// addService adds the entry of a service even if the path is direct: it is the fallback, and gives the distance.
func (f *targetCollector) addService(s *discovery.Service) {
	class := f.paths.Classify(discovery.Candidate{Cluster: f.record.Name, Service: s})
	if class.Kind == route.Direct {
		f.isDirect = true
		if !route.HasExternalEndpoints(s) {
			f.endpoints = appendEndpoints(f.endpoints, s, f.paths.Fit)
		}
	}
	if class.Entry == route.Tunnel {
		if !f.isTunnelIdle {
			f.addSet(class.Gateways)
		}
		return
	}

	var checks []discovery.PortCheck
	var added []*pathhealth.Origin
	for i := range class.Gateways {
		g := &class.Gateways[i]
		origin := &pathhealth.Origin{Kind: route.KindOf(s, g), Owner: route.OwnerOf(s)}
		checks = g.PortChecks(checks, s)
		for n, at := range checks {
			isInSets := len(s.Gateways) == 0 && at.Port == g.Port // as for nearly all services
			if !isInSets && f.add(f.others, g, at, wantedTarget{&Target{Second: n > 0}, origin}) {
				added = append(added, origin)
			}
		}
	}
	f.number(added)
}

func (f *targetCollector) addSet(gateways []discovery.Gateway) {
	var added []*pathhealth.Origin
	for i := range gateways {
		g := &gateways[i]
		origin := &pathhealth.Origin{Kind: pathhealth.Kind(g.Kind), Owner: pathhealth.Operator}
		if f.add(f.sets, g, discovery.PortCheck{Port: g.Port, Check: g.Check}, wantedTarget{&Target{}, origin}) {
			added = append(added, origin)
		}
	}
	f.number(added)
}

// number gives the origins of one service its number. The first service of each owner on a path comes before all others, so that the
// first checks are a sample across namespaces.
func (f *targetCollector) number(origins []*pathhealth.Origin) {
	if len(origins) == 0 {
		return
	}

	f.services++
	number := f.services
	if f.isPresent[*origins[0]] {
		number += 2 * maxTrackedPerGroup // more than there are services
	}
	f.isPresent[*origins[0]] = true
	for _, origin := range origins {
		origin.Service = number
	}
}

// add adds a port at all addresses of a gateway. like has their origin and Target.Second. It reports whether a check is new.
func (f *targetCollector) add(to map[gatewayPort]*wantedTarget, g *discovery.Gateway, at discovery.PortCheck, like wantedTarget) bool {
	key := gatewayPort{host: g.Hostname, at: at.Port, check: cmp.Or(at.Check, discovery.CheckTCP)}
	key.isTunnel = g.Kind == discovery.GatewayTunnel
	// A private cluster checks whether its relays reach it.
	isCheckedElsewhere := f.isLocal && (!key.isTunnel || !f.record.Private())
	if isCheckedElsewhere || at.Port == 0 || g.Check == discovery.CheckNone {
		key.at, key.check = 0, discovery.CheckNone
	}

	addrs := g.Addresses
	if g.Hostname != "" {
		addrs = []netip.Addr{{}} // it is looked up
	} else if key.check == discovery.CheckNone {
		return false
	}

	before := len(to)
	for _, key.addr = range addrs {
		switch known := to[key]; {
		case f.sets[key] != nil:
		case known != nil:
			known.Second = known.Second && like.Second
		case len(to) == maxTrackedPerGroup:
			f.omitted++
		default:
			to[key] = &wantedTarget{origin: like.origin, Target: &Target{
				Cluster: f.record.Name, Host: key.host, Addr: key.addr, Port: key.at, Check: key.check,
				Tunnel: key.isTunnel, Second: like.Second,
			}}
		}
	}
	return len(to) > before && key.check != discovery.CheckNone
}

// interleavePorts lists one port of every address, then a second one, and so on. The first port of any service comes before the others.
func (f *targetCollector) interleavePorts(found map[gatewayPort]*wantedTarget) (all []wantedTarget) {
	sorted := slices.SortedFunc(maps.Values(found), func(x, y *wantedTarget) int {
		return cmp.Or(compareBools(x.Second, y.Second), x.compare(y.Target))
	})

	var rounds [][]wantedTarget
	ports := map[gatewayPort]int{} // by address or host name
	for _, t := range sorted {
		address := gatewayPort{addr: t.Addr, host: t.Host}
		if ports[address] == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[ports[address]] = append(rounds[ports[address]], *t)
		ports[address]++
	}

	// Node ports multiply, so all clusters share a limit for the ports that would take turns.
	first := min(len(rounds), checksPerAddress)
	extra := slices.Concat(rounds[first:]...)
	kept := min(len(extra), f.maxExtraPorts)
	f.omitted += len(extra) - kept
	return append(slices.Concat(rounds[:first]...), extra[:kept]...)
}

// samples returns the targets that stand for a cluster on a shared network.
func (f *targetCollector) samples() (all []wantedTarget) {
	for _, at := range f.gossip {
		if f.isDirect && at.IsValid() {
			all = append(all, sampleTarget(f.record.Name, at, pathhealth.GossipAddress))
		}
	}
	return append(all, sampleEndpoints(f.record.Name, f.endpoints)...)
}
