package isthmus

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/internal/routing/shareip"
)

const (
	// maxRemoteMembers limits the endpoints of remote headless services that have a PTR record. It bounds the memory that
	// a hostile cluster can take.
	maxRemoteMembers = 1 << 16
	// maxGatewayAddrs limits the gateway addresses that are collected for one cluster. A route keeps 250 of each family.
	maxGatewayAddrs = 1 << 14
	// rebuildPause is the least time between two builds of the index, as a multiple of the last build's duration. With
	// 100,000 services a build takes 100 ms, so builds get at most 5 % of the time.
	rebuildPause = 20
)

// reverseIndex maps addresses to names for reverse zones, and clusters to their gateway addresses. It is an immutable
// index of one state of the table.
type reverseIndex struct {
	names         []addrName              // sorted by address, then by rank
	gateways      map[string]answer.Route // by cluster
	remoteMembers int                     // counts towards maxRemoteMembers

	// The inputs of the index. It is outdated when one of them changes.
	layout uint64                   // counts the table's changes, except those of endpoint counts
	viewer *discovery.Viewer        // names the local cluster
	states *discovery.GatewayStates // has the virtual IPs, and the addresses of gateways with host names

	builtAt   time.Time
	buildTime time.Duration
}

// addrName is an address with one of its names, without the zone.
type addrName struct {
	addr netip.Addr
	rank int // its precedence among the names of addr
	name string
}

// Names of a lower rank come first. A local name hides all others, because remote clusters can claim any address.
const (
	rankLocal = iota
	rankLocalGateway
	rankRemoteGateway
	rankRemoteMember
)

// namesFrom returns the names of a prefix's first address and of all higher addresses.
func (x *reverseIndex) namesFrom(p netip.Prefix) []addrName {
	i, _ := slices.BinarySearchFunc(x.names, p.Addr(), func(n addrName, addr netip.Addr) int { return n.addr.Compare(addr) })
	return x.names[i:]
}

// reverseCache holds a link's reverseIndex.
type reverseCache struct {
	current atomic.Pointer[reverseIndex]
	mu      sync.Mutex // held while an index is built
}

// reverseIndex returns the index of the table, and rebuilds it on demand. Concurrent queries use the previous index.
func (l *sharedLink) reverseIndex() *reverseIndex {
	cache := &l.reverse
	previous := cache.current.Load()
	if previous == nil {
		cache.mu.Lock() // there is no index to use meanwhile
	} else if !previous.needsRebuild(l) || !cache.mu.TryLock() {
		return previous
	}
	defer cache.mu.Unlock()

	if latest := cache.current.Load(); latest != previous {
		return latest // another query has built it
	}

	index := buildReverseIndex(l)
	cache.current.Store(index)
	return index
}

// needsRebuild reports whether the index is outdated, and the pause after its build is over.
func (x *reverseIndex) needsRebuild(l *sharedLink) bool {
	isCurrent := x.layout == l.Table().Layout() && x.viewer == l.View() && x.states.SameAddresses(l.Gateways())
	return !isCurrent && time.Since(x.builtAt) >= rebuildPause*x.buildTime
}

func buildReverseIndex(l *sharedLink) *reverseIndex {
	start := time.Now()

	// The inputs are read before the scan, so that a change during the scan outdates the index.
	x := &reverseIndex{layout: l.Table().Layout(), viewer: l.View(), states: l.Gateways(), gateways: map[string]answer.Route{}}
	x.addTable(l.Table())

	x.builtAt = time.Now()
	x.buildTime = x.builtAt.Sub(start)
	return x
}

// addTable names the ClusterIPs, virtual IPs, members and gateways of all services.
func (x *reverseIndex) addTable(table *discovery.Table) {
	clusters := *table.Records()
	paths := route.New(x.viewer, clusters, route.Live{}) // health does not affect names

	// Both a cluster and its services list gateways, so their addresses are collected first and named last.
	gateways := map[string]map[netip.Addr]bool{} // by cluster
	for _, c := range clusters {
		gateways[c.Name] = map[netip.Addr]bool{}
		for _, set := range c.GatewaySets {
			x.collectGateways(gateways[c.Name], c.Name, set.Gateways)
		}
	}

	x.addShareIPs()
	table.Scan(func(e *discovery.Entry) bool {
		x.addVirtualIPs(e)
		for _, c := range e.Candidates {
			if gateways[c.Cluster] == nil {
				continue // the cluster joined after the list of clusters was read
			}
			x.collectGateways(gateways[c.Cluster], c.Cluster, c.Service.Gateways)

			isLocal := c.Cluster == x.viewer.Cluster
			if isLocal {
				x.addLocal(e.Key, c.Service.ClusterIPs)
			}
			if c.Service.Kind != discovery.KindHeadless {
				continue
			}
			if isLocal || paths.Classify(c).Kind == route.Direct {
				x.addMembers(e.Key, c, paths.Fit)
			}
		}
		return true
	})

	for cluster, addrs := range gateways {
		x.addGateways(cluster, addrs, paths.Fit)
	}
	slices.SortFunc(x.names, func(a, b addrName) int {
		return cmp.Or(a.addr.Compare(b.addr), a.rank-b.rank, strings.Compare(a.name, b.name))
	})
}

// addLocal names addresses of the local cluster.
func (x *reverseIndex) addLocal(key discovery.Key, addrs []netip.Addr) {
	for _, addr := range addrs {
		x.names = append(x.names, addrName{addr.Unmap(), rankLocal, string(key)})
	}
}

// addVirtualIPs names the virtual IPs of a service, of its members, and of its single clusters.
func (x *reverseIndex) addVirtualIPs(e *discovery.Entry) {
	x.addLocal(e.Key, x.states.VirtualIPs(e.Key))
	for key := range answer.Members(e) {
		x.addLocal(key, x.states.VirtualIPs(key))
	}
	for _, c := range e.Candidates {
		if c.Service.Tunnel {
			key := answer.ClusterKey(c.Cluster, e.Key)
			x.addLocal(key, x.states.VirtualIPs(key))
		}
	}
}

// addShareIPs names share IPs after their service. kube-proxy knows no weights, so a service with weighted clusters
// may have a further virtual IP for each of them, its share IP, and DNS draws among those.
func (x *reverseIndex) addShareIPs() {
	if x.states == nil {
		return
	}
	for key, addrs := range x.states.Virtual {
		if cluster, service := shareip.SplitKey(key); cluster != "" {
			x.addLocal(service, addrs)
		}
	}
}

// addMembers names the ready endpoints of a headless service in one cluster.
func (x *reverseIndex) addMembers(key discovery.Key, c discovery.Candidate, isUsable func(netip.Addr) bool) {
	isRemote := c.Cluster != x.viewer.Cluster
	for _, member := range c.Service.Endpoints {
		if !member.Ready || member.Hostname == "" {
			continue
		}

		rank := rankLocal
		if isRemote {
			if x.remoteMembers == maxRemoteMembers || !isUsable(member.Addr) {
				continue
			}
			rank = rankRemoteMember
			x.remoteMembers++
		}
		x.names = append(x.names, addrName{member.Addr.Unmap(), rank, member.Hostname + "." + c.Cluster + "." + string(key)})
	}
}

// collectGateways adds the addresses of gateways to their cluster's known ones.
func (x *reverseIndex) collectGateways(known map[netip.Addr]bool, cluster string, gateways []discovery.Gateway) {
	for _, g := range gateways {
		addrs := g.Addresses
		if len(addrs) == 0 && g.Hostname != "" {
			addrs, _ = x.states.Host(cluster, g.Hostname)
		}
		for _, addr := range addrs[:min(len(addrs), maxGatewayAddrs-len(known))] {
			known[addr.Unmap()] = true
		}
	}
}

// addGateways gives a cluster's gateway addresses the name CLUSTER.gateway.
func (x *reverseIndex) addGateways(cluster string, known map[netip.Addr]bool, isUsable func(netip.Addr) bool) {
	addrs := slices.DeleteFunc(slices.Collect(maps.Keys(known)), func(addr netip.Addr) bool { return !isUsable(addr) })
	if len(addrs) == 0 {
		return
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	gatewayRoute := answer.NewRoute(locality.ByGateway, addrs)
	x.gateways[cluster] = gatewayRoute

	rank := rankRemoteGateway
	if cluster == x.viewer.Cluster {
		rank = rankLocalGateway
	}

	// Only the addresses that the route has kept are named, so that the target of a PTR record resolves back to them.
	for _, ip := range slices.Concat(gatewayRoute.V4, gatewayRoute.V6) {
		addr, _ := netip.AddrFromSlice(ip)
		x.names = append(x.names, addrName{addr, rank, cluster + "." + labelGateway})
	}
}
