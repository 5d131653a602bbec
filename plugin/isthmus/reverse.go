package isthmus

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/internal/routing/shareip"
)

// The reverse DNS domains (RFC 1035 section 3.5, RFC 3596 section 2.5).
const (
	arpa4 = "in-addr.arpa."
	arpa6 = "ip6.arpa."
)

const (
	// maxPTR limits the records of one address: a few clusters may share a load
	// balancer, and any cluster can claim any address.
	maxPTR = 16
	// maxRemoteHosts limits the named endpoints of other clusters on the network that
	// have a PTR record. It bounds the memory that a hostile cluster can take.
	maxRemoteHosts = 1 << 16
	// maxGatewayAddrs limits the addresses of one cluster's gateways that are looked at.
	// One answer has 250 of each family.
	maxGatewayAddrs = 1 << 14
)

// reverseNames maps addresses to names for reverse zones, and clusters to their gateway addresses. It is an immutable
// index of one state of the table.
type reverseNames struct {
	names       []addrName              // by address
	gateways    map[string]answer.Route // by cluster
	remoteHosts int                     // named endpoints of other clusters

	layout    uint64 // of the table
	viewer    *discovery.Viewer
	states    *discovery.GatewayStates // host names of gateways
	builtAt   time.Time
	buildTime time.Duration // to make it
}

// addrName is an address with one of its names, without the zone.
type addrName struct {
	addr netip.Addr
	rank int
	name string
}

// Names of a lower rank come first. A local name hides all others, because remote clusters can claim any address.
const (
	rankLocal = iota
	rankLocalGateway
	rankGateway
	rankHost
)

// reverseCache holds a link's reverseNames.
type reverseCache struct {
	current atomic.Pointer[reverseNames]
	mu      sync.Mutex // held while names are collected
}

// reverseNames returns the index for the current table, rebuilding it on demand. With 100,000 services that takes 100
// ms, so rebuilds get at most 5 % of the time, and concurrent queries use the previous index.
func (l *sharedLink) reverseNames() *reverseNames {
	r, x := &l.reverse, l.reverse.current.Load()
	switch {
	case x == nil:
		r.mu.Lock()
	case x.layout == l.Table().Layout() && x.viewer == l.View() && x.states.SameAddresses(l.Gateways()),
		time.Since(x.builtAt) < 20*x.buildTime, !r.mu.TryLock():
		return x
	}
	defer r.mu.Unlock()
	if latest := r.current.Load(); latest != x {
		return latest // another query has collected them
	}
	begin := time.Now()
	x = &reverseNames{layout: l.Table().Layout(), viewer: l.View(), states: l.Gateways(), gateways: map[string]answer.Route{}}
	x.collect(l.Table())
	x.builtAt = time.Now()
	x.buildTime = x.builtAt.Sub(begin)
	r.current.Store(x)
	return x
}

func (x *reverseNames) collect(table *discovery.Table) {
	gateways := map[string]map[netip.Addr]bool{} // by cluster
	records := *table.Records()
	paths := route.New(x.viewer, records, route.Live{})
	for _, c := range records {
		gateways[c.Name] = map[netip.Addr]bool{}
		for _, set := range c.GatewaySets {
			x.addGateways(gateways[c.Name], c.Name, set.Gateways)
		}
	}
	addLocal := func(key discovery.Key, addrs []netip.Addr) {
		for _, addr := range addrs {
			x.names = append(x.names, addrName{addr.Unmap(), rankLocal, string(key)})
		}
	}
	for key, addrs := range cmp.Or(x.states, &discovery.GatewayStates{}).Virtual {
		if cluster, service := shareip.SplitKey(key); cluster != "" {
			addLocal(service, addrs)
		}
	}
	table.Scan(func(e *discovery.Entry) bool {
		addLocal(e.Key, x.states.VirtualIPs(e.Key))
		for key := range answer.Members(e) {
			addLocal(key, x.states.VirtualIPs(key))
		}
		for _, c := range e.Candidates {
			if c.Service.Tunnel {
				key := answer.ClusterKey(c.Cluster, e.Key)
				addLocal(key, x.states.VirtualIPs(key))
			}
			if gateways[c.Cluster] == nil {
				continue // it came after we took the records
			}
			x.addGateways(gateways[c.Cluster], c.Cluster, c.Service.Gateways)
			own := c.Cluster == x.viewer.Cluster
			if own {
				addLocal(e.Key, c.Service.ClusterIPs)
			}
			if c.Service.Kind == discovery.KindHeadless && (own || paths.Classify(c).Kind == route.Direct) {
				x.addHosts(e.Key, c, own, paths.Fit)
			}
		}
		return true
	})
	for cluster, known := range gateways {
		x.nameGateways(cluster, known, paths.Fit)
	}
	slices.SortFunc(x.names, func(a, b addrName) int {
		return cmp.Or(a.addr.Compare(b.addr), a.rank-b.rank, strings.Compare(a.name, b.name))
	})
}

// addHosts names the ready endpoints of a headless service in one cluster.
func (x *reverseNames) addHosts(key discovery.Key, c discovery.Candidate, own bool, fit func(netip.Addr) bool) {
	for _, host := range c.Service.Endpoints {
		if !host.Ready || host.Hostname == "" || !own && (x.remoteHosts == maxRemoteHosts || !fit(host.Addr)) {
			continue
		}
		rank := rankLocal
		if !own {
			rank = rankHost
			x.remoteHosts++
		}
		x.names = append(x.names, addrName{host.Addr.Unmap(), rank, host.Hostname + "." + c.Cluster + "." + string(key)})
	}
}

// addGateways adds the addresses of gateways to those that are known of their cluster.
func (x *reverseNames) addGateways(known map[netip.Addr]bool, cluster string, gateways []discovery.Gateway) {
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

// nameGateways names the addresses of a cluster's gateways, as many as one answer has: the
// name of a PTR record has that address in turn.
func (x *reverseNames) nameGateways(cluster string, known map[netip.Addr]bool, fit func(netip.Addr) bool) {
	addrs := slices.DeleteFunc(slices.Collect(maps.Keys(known)), func(addr netip.Addr) bool { return !fit(addr) })
	if len(addrs) == 0 {
		return
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	route := answer.NewRoute(locality.ByGateway, addrs)
	x.gateways[cluster] = route
	rank := rankGateway
	if cluster == x.viewer.Cluster {
		rank = rankLocalGateway
	}
	for _, ip := range slices.Concat(route.V4, route.V6) {
		addr, _ := netip.AddrFromSlice(ip)
		x.names = append(x.names, addrName{addr, rank, cluster + "." + labelGateway})
	}
}

// namesFrom returns the names from the first address of a network on.
func (x *reverseNames) namesFrom(p netip.Prefix) []addrName {
	i, _ := slices.BinarySearchFunc(x.names, p.Addr(), func(n addrName, addr netip.Addr) int { return n.addr.Compare(addr) })
	return x.names[i:]
}

// serveReverse answers a name in a reverse zone.
func (q *query) serveReverse() (*dns.Msg, result) {
	p := parseReverse(q.name)
	names := q.link.reverseNames().namesFrom(p)
	switch {
	case !p.IsValid() || len(names) == 0 || !p.Contains(names[0].addr):
		return nil, resultNXDomain
	case !p.IsSingleIP():
		return nil, resultNoData // above the names of addresses
	case q.qtype == dns.TypeANY:
		return q.serveANY()
	case q.qtype != dns.TypePTR:
		return nil, resultNoData
	}
	var rrs []dns.RR
	for _, n := range names {
		target := n.name + "." + q.zone.forward.origin
		if n.addr != p.Addr() || names[0].rank == rankLocal && n.rank != rankLocal || len(rrs) == maxPTR {
			break
		}
		if len(target) <= maxName {
			rrs = append(rrs, &dns.PTR{Hdr: q.header(dns.TypePTR), Ptr: target})
		}
	}
	if len(rrs) == 0 {
		return nil, resultNoData
	}
	return q.recordReply(rrs...)
}

// parseReverse reads the address of a reverse name (lower case, fully qualified), or the
// network of an inner one. It is not valid for names of no address, or in another form than
// the one that each address has.
func parseReverse(name string) netip.Prefix {
	tree, size, base, bits := arpa4, 4, 10, 8
	if isSubdomain(arpa6, name) {
		tree, size, base, bits = arpa6, 16, 16, 4
	}
	if !isSubdomain(tree, name) || name[0] == '.' {
		return netip.Prefix{}
	}
	var addr [16]byte
	n := 0 // bits
	for rest := strings.TrimSuffix(strings.TrimSuffix(name, tree), "."); rest != ""; n += bits {
		var label string
		rest, label = cutLast(rest)
		digit, err := strconv.ParseUint(label, base, bits)
		if err != nil || n == 8*size || label != strconv.FormatUint(digit, base) {
			return netip.Prefix{}
		}
		addr[n/8] |= byte(digit) << (8 - bits - n%8)
	}
	ip, _ := netip.AddrFromSlice(addr[:size])
	return netip.PrefixFrom(ip, n)
}
