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

// This file derives a cluster's targets from its records. Prober.SetTable calls collectTargets when those change. The
// owner of a target is a namespace or, for gateway sets and the tunnel, pathhealth.Operator.
// A gateway set is a list of gateways in the cluster's record, for the services that have none of their own.

// Of lists the targets for all remote clusters in a table, with up to eight ports of each address:
//
//   - their gateway sets, which serve all services without a gateway of their own,
//   - their tunnels, if these serve ready endpoints,
//   - the gateways of services with ready endpoints.
//
// Host names of local or unchecked gateways get CheckNone. The order decides what a limit drops: sets come before the
// gateways of services, and one port of every address before a second port of any. [Prober.SetTable] checks these and more.
func Of(table *discovery.Table, localCluster string) (all []Target) {
	paths := route.Of(table, localCluster)
	for _, cluster := range *table.Records() {
		for _, t := range collectTargets(table, paths, clusterInputs{record: cluster}).targets {
			if t.origin.Role == pathhealth.Gateway {
				all = append(all, *t.Target)
			}
		}
	}
	return all
}

// targetCollector collects the targets of one cluster.
type targetCollector struct {
	clusterInputs // record, gossip, isTunnelIdle and maxExtraPorts: see table.go

	paths   *route.View
	isLocal bool // local gateways are only resolved; remote clusters check them

	setTargets     targetsByPort              // gateway sets and the tunnel
	serviceTargets targetsByPort              // gateways of services, and further ports that services use on the sets
	omitted        int                        // how many targets the limits have dropped
	services       int                        // how many services and sets have been numbered
	hasService     map[pathhealth.Origin]bool // the pairs of gateway kind and owner that have a numbered service

	isDirect  bool       // clients reach some service over a shared network
	endpoints []endpoint // a few of these are checked, to learn whether the cluster is alive
}

// gatewayPort identifies a target within its cluster.
type gatewayPort struct {
	host     string
	addr     netip.Addr
	port     uint16
	check    discovery.Check
	isTunnel bool
}

type targetsByPort map[gatewayPort]*wantedTarget

// collectTargets lists the targets of one cluster, the most important first.
func collectTargets(table *discovery.Table, paths *route.View, in clusterInputs) targetList {
	cluster := in.record
	c := &targetCollector{
		clusterInputs:  in,
		paths:          paths,
		isLocal:        cluster.Name == paths.Local().Name,
		setTargets:     targetsByPort{},
		serviceTargets: targetsByPort{},
		hasService:     map[pathhealth.Origin]bool{},
	}

	for _, set := range cluster.GatewaySets {
		c.addSet(set.Gateways)
	}
	// A shape stands for all services with the same ports, gateways and settings.
	for _, shape := range table.Shapes(cluster.Name) {
		if shape.Ready { // otherwise it gets no traffic, and many gateways close the port
			c.addService(shape.Service)
		}
	}

	targets := slices.Concat(c.samples(), c.interleavePorts(c.setTargets), c.interleavePorts(c.serviceTargets))
	return targetList{targets, c.omitted}
}

// addService adds the gateways or the tunnel of a service. It does so even if clients connect to the endpoints directly,
// because the gateways are the fallback, and their RTT gives the cluster's distance.
func (c *targetCollector) addService(s *discovery.Service) {
	class := c.paths.Classify(discovery.Candidate{Cluster: c.record.Name, Service: s})
	if class.Kind == route.Direct {
		c.isDirect = true
		if !route.HasExternalEndpoints(s) { // those may outlive the cluster
			c.endpoints = appendEndpoints(c.endpoints, s, c.paths.Fit)
		}
	}

	// Kind is the path that local clients take. Entry is the path from other networks: gateways or the tunnel.
	if class.Entry == route.Tunnel {
		if !c.isTunnelIdle {
			c.addSet(class.Gateways)
		}
		return
	}

	c.addGateways(s, class.Gateways)
}

// addGateways adds the ports that a service uses at its gateways, unless addSet has added them.
func (c *targetCollector) addGateways(s *discovery.Service, gateways []discovery.Gateway) {
	var checks []discovery.PortCheck
	var added []*pathhealth.Origin
	for i := range gateways {
		g := &gateways[i]
		origin := &pathhealth.Origin{Kind: route.KindOf(s, g), Owner: route.OwnerOf(s)}
		checks = g.PortChecks(checks, s)
		for n, at := range checks {
			// A service without gateways of its own uses a set, and addSet has added g.Port for those.
			isInSets := len(s.Gateways) == 0 && at.Port == g.Port // as for nearly all services
			if !isInSets && c.addPort(c.serviceTargets, g, at, portUse{origin: origin, isSecond: n > 0}) {
				added = append(added, origin)
			}
		}
	}
	c.numberService(added)
}

// addSet adds gateways that many services share: a gateway set, or the tunnel.
func (c *targetCollector) addSet(gateways []discovery.Gateway) {
	var added []*pathhealth.Origin
	for i := range gateways {
		g := &gateways[i]
		origin := &pathhealth.Origin{Kind: pathhealth.Kind(g.Kind), Owner: pathhealth.Operator}
		if c.addPort(c.setTargets, g, discovery.PortCheck{Port: g.Port, Check: g.Check}, portUse{origin: origin}) {
			added = append(added, origin)
		}
	}
	c.numberService(added)
}

// numberService sets Origin.Service for the gateways of one service. Lower numbers are checked first. Each owner's first
// service with a kind of gateway gets a low number, so that the first checks cover many namespaces.
// For example, the load balancers of a/x, a/y and b/z are checked in the order a/x, b/z, a/y.
// The targets from addPort point to these origins, and so get the number too.
func (c *targetCollector) numberService(origins []*pathhealth.Origin) {
	if len(origins) == 0 {
		return
	}

	c.services++
	number := c.services
	// Service is still 0 here, so the keys differ only in kind and owner.
	if c.hasService[*origins[0]] {
		number += 2 * maxTrackedPerGroup // more than there are services, so it sorts after all first ones
	}
	c.hasService[*origins[0]] = true
	for _, origin := range origins {
		origin.Service = number
	}
}

// portUse says who uses a port of a gateway, and how.
type portUse struct {
	origin   *pathhealth.Origin
	isSecond bool // it is not the service's first checked port
}

// addPort adds a target for one port at each address of a gateway. It reports whether that adds any check.
func (c *targetCollector) addPort(to targetsByPort, g *discovery.Gateway, at discovery.PortCheck, use portUse) bool {
	key := gatewayPort{host: g.Hostname, port: at.Port, check: cmp.Or(at.Check, discovery.CheckTCP)}
	key.isTunnel = g.Kind == discovery.GatewayTunnel

	// Remote clusters check the local gateways. But a private cluster, which accepts no connections, checks
	// whether its relays reach its own tunnel.
	isOwnPrivateTunnel := c.isLocal && key.isTunnel && c.record.Private()
	isCheckedElsewhere := c.isLocal && !isOwnPrivateTunnel
	if isCheckedElsewhere || at.Port == 0 || g.Check == discovery.CheckNone {
		key.port = 0
		key.check = discovery.CheckNone
	}

	addrs := g.Addresses
	if g.Hostname != "" {
		addrs = []netip.Addr{{}} // one target without an address, so that the name is looked up
	} else if key.check == discovery.CheckNone {
		return false
	}

	before := len(to)
	for _, addr := range addrs {
		key.addr = addr
		switch known := to[key]; {
		case c.setTargets[key] != nil: // it is checked as part of a set
		case known != nil:
			// A shared port stays Second only if no service has it as its first.
			known.Second = known.Second && use.isSecond
		case len(to) == maxTrackedPerGroup:
			c.omitted++
		default:
			to[key] = &wantedTarget{origin: use.origin, Target: &Target{
				Cluster: c.record.Name, Host: key.host, Addr: key.addr, Port: key.port, Check: key.check,
				Tunnel: key.isTunnel, Second: use.isSecond,
			}}
		}
	}
	return len(to) > before && key.check != discovery.CheckNone
}

// interleavePorts lists one port of every address, then a second one, and so on. The first port of any service comes before the others.
func (c *targetCollector) interleavePorts(found targetsByPort) (all []wantedTarget) {
	sorted := slices.SortedFunc(maps.Values(found), func(x, y *wantedTarget) int {
		return cmp.Or(compareBools(x.Second, y.Second), x.compare(y.Target))
	})

	var rounds [][]wantedTarget    // rounds[i] has the i-th port of each address
	ports := map[gatewayPort]int{} // by address or host name
	for _, t := range sorted {
		address := gatewayPort{addr: t.Addr, host: t.Host}
		if ports[address] == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[ports[address]] = append(rounds[ports[address]], *t)
		ports[address]++
	}

	// Each node may have thousands of node ports, so the ports beyond checksPerAddress have a limit of their own.
	first := min(len(rounds), checksPerAddress)
	extra := slices.Concat(rounds[first:]...)
	kept := min(len(extra), c.maxExtraPorts)
	c.omitted += len(extra) - kept
	return append(slices.Concat(rounds[:first]...), extra[:kept]...)
}

// samples returns the targets that stand for a cluster on a shared network.
func (c *targetCollector) samples() (all []wantedTarget) {
	for _, at := range c.gossip {
		if c.isDirect && at.IsValid() {
			all = append(all, sampleTarget(c.record.Name, at, pathhealth.GossipAddress))
		}
	}
	return append(all, sampleEndpoints(c.record.Name, c.endpoints)...)
}
