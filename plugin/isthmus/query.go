package isthmus

import (
	"net"
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// query is the state of one DNS query.
type query struct {
	*Isthmus
	from  netip.Addr // the client or its resolver
	req   *dns.Msg   // nil in appendResponse
	zone  *zone
	name  string // lower case, in zone
	qtype uint16
	// decision is the queried service's decision, or nil. chosen is the index of the selected cluster, or -1 if there
	// is no single one. Both are exposed as metadata.
	decision *answer.Decision
	chosen   int
	// client is the hash of the client's address if affinity applies, otherwise 0.
	client uint64
	// stale reports that the answer points to a cluster without a recent heartbeat.
	stale bool
	// scope is the prefix for record targets that keeps them in the queried topology zone or region.
	scope string
	// exact reports that the virtual IP routes only to the queried cluster or member.
	exact bool
	// cause says why the query fails, or why a service has no address. It is "" for ordinary NODATA and NXDOMAIN.
	cause string
}

// owner returns the query name in its original case, which some resolvers verify (draft-vixie-dnsext-dns0x20).
func (q *query) owner() string { return q.req.Question[0].Name }

// resolve builds the response. The message is nil unless the result is resultAnswer.
func (q *query) resolve() (*dns.Msg, result) {
	if q.req.Question[0].Qclass != dns.ClassINET || q.qtype == dns.TypeAXFR || q.qtype == dns.TypeIXFR {
		return nil, resultRefused
	}
	table := q.link.Table()
	if q.link.View() == nil || !table.Loaded() {
		return nil, q.fail(resultServFail, causeNoTable)
	}
	rest := q.zone.relative(q.name)
	if q.zone.kind == zoneReverse && (rest != "" || q.qtype == dns.TypePTR) {
		return q.serveReverse()
	}
	n := parseName(rest)
	switch n.kind {
	case nameApex:
		return q.serveApex()
	case nameServer:
		return q.serveRoute(&q.server, 0)
	case nameVersion:
		return q.serveVersion()
	}
	if q.zone.kind == zoneMCS {
		return q.serveMCS(table, rest)
	}
	if n.kind == nameClusters {
		return q.serveClusters()
	}
	if n.key != "" {
		if e := table.Lookup(n.key); e != nil {
			return q.serveService(n, e)
		}
	}
	// CLUSTER.gateway.ZONE has the addresses whose PTR records have that name. A service's name comes before it.
	if n.namespace == labelGateway && n.kind == nameService && n.cluster == "" {
		cluster, _ := cutLast(string(n.key))
		if gateways, found := q.link.reverseNames().gateways[cluster]; found {
			return q.serveRoute(&gateways, q.random())
		}
	}
	full := q.name[:len(q.name)-1]
	n2, host := parseAlias(full)
	if e := table.Alias(host); e != nil && q.zone.mayAlias(host) {
		return q.serveService(n2, e)
	}
	switch {
	case n.kind == nameServerParent,
		n.kind == nameNamespace && (n.namespace == labelGateway || table.Namespace(n.namespace)),
		table.AliasBelow(full):
		return nil, resultNoData // an empty non-terminal (RFC 8020)
	}
	return nil, resultNXDomain
}

// serveService answers a name that belongs to an existing service.
//
// Here and in its callees, d is the service's decision, and cluster is the index of the cluster in the query name, or
// -1 if it has none.
func (q *query) serveService(n name, e *discovery.Entry) (*dns.Msg, result) {
	d, cluster := q.decider.Decide(e), -1
	if n.cluster != "" {
		if cluster = d.Index(n.cluster); cluster < 0 {
			return nil, resultNXDomain
		}
		if own := q.decider.ClusterEntry(e, cluster); own != nil && (n.kind == nameService || n.kind == namePort) {
			d, cluster, q.exact = q.decider.Decide(own), 0, true
		} else {
			d, cluster = q.decider.Only(d, cluster)
			q.exact = len(e.Candidates) == 1 && d.Tunnelled()
		}
	}
	q.decision, q.chosen = d, cluster
	switch n.kind {
	case nameService:
		return q.serveServiceName(d, cluster)
	case namePort:
		return q.servePort(d, cluster, n)
	case nameWhy:
		return q.serveWhy(e)
	case nameHost:
		return q.serveMember(d.Entry.Candidates[cluster], n.host)
	case nameScope:
		return q.serveScoped(d, cluster, n)
	case nameScopeParent:
		return nil, resultNoData
	}
	return nil, resultNXDomain
}

// serveServiceName answers NAME.NAMESPACE or CLUSTER.NAME.NAMESPACE.
func (q *query) serveServiceName(d *answer.Decision, cluster int) (*dns.Msg, result) {
	switch q.qtype {
	case dns.TypeA, dns.TypeAAAA:
		return q.serveAddresses(d, cluster)
	case dns.TypeSRV, dns.TypeHTTPS, dns.TypeSVCB:
		return q.serveTargets(d, cluster, name{})
	case dns.TypeANY:
		return q.serveANY()
	}
	return nil, resultNoData
}

// serveAddresses answers with the addresses of the given cluster, or of one picked by the plan for the queried family.
func (q *query) serveAddresses(d *answer.Decision, cluster int) (*dns.Msg, result) {
	ips, res := q.chooseAddresses(d, cluster)
	if res != resultAnswer {
		return nil, res
	}
	return q.addressReply(ips), resultAnswer
}

// chooseAddresses makes the choice for serveAddresses and appendResponse, and counts it.
func (q *query) chooseAddresses(d *answer.Decision, cluster int) (rotation, result) {
	r, plan, named := q.random(), d.All, cluster >= 0
	if !named {
		plan = d.Plan(q.qtype == dns.TypeAAAA)
		cluster = q.pickCluster(plan, r)
	}
	q.applyAffinity(plan)
	if cluster < 0 || plan.Verdicts[cluster].Tier == locality.TierOut {
		return rotation{}, q.emptyResult(d, cluster)
	}

	v := &plan.Verdicts[cluster]
	q.decision, q.chosen, q.stale = d, cluster, v.Stale
	route := &d.Routes[cluster]
	takesAny := !named && q.scope == "" // otherwise the client wants these clusters and no others
	if takesAny || q.exact {
		route = q.routeTo(d, cluster, q.qtype == dns.TypeAAAA)
	}
	ips := q.pickAddresses(route, r)
	if ips.n == 0 {
		res := q.emptyResult(d, cluster)
		if takesAny || q.exact {
			route = q.routeTo(d, cluster, q.qtype != dns.TypeAAAA)
		}
		if len(route.V4)+len(route.V6) == 0 {
			q.cause = whyNoRoute(d, !takesAny && !q.exact)
		}
		return rotation{}, res
	}

	if named {
		q.metrics.answers[v.Tier][locality.ReasonNone].Inc()
	} else {
		q.metrics.answers[v.Tier][v.Reason].Inc()
	}
	return ips, resultAnswer
}

// rotation is the addresses of one answer: n of all, beginning at first and wrapping around.
type rotation struct {
	all      []net.IP
	first, n int
}

func (r rotation) at(i int) net.IP { return r.all[(r.first+i)%len(r.all)] }

// pickAddresses returns a route's addresses of the queried family, beginning at any of them by r, or at the one that the client keeps.
func (q *query) pickAddresses(route *answer.Route, r uint64) rotation {
	var ips []net.IP
	if q.client != 0 {
		var kept int
		ips, kept = route.AddressesFor(q.qtype == dns.TypeAAAA, q.client)
		r = uint64(max(kept, 0))
	} else {
		ips = route.Addresses(q.qtype == dns.TypeAAAA, q.random)
	}
	if len(ips) == 0 {
		return rotation{}
	}

	limit := maxRRSet
	if q.zone.kind == zoneMCS {
		limit = maxRecords
	}
	return rotation{all: ips, first: int(uint32(r) % uint32(len(ips))), n: min(len(ips), limit)}
}

// routeTo returns the route to a cluster. Virtual IPs on loopback are returned only to clients on this host.
func (q *query) routeTo(d *answer.Decision, cluster int, v6 bool) *answer.Route {
	route := d.To(cluster, v6)
	if route != &d.Routes[cluster] && slices.ContainsFunc(route.V4, net.IP.IsLoopback) && !q.from.Unmap().IsLoopback() {
		return &d.Routes[cluster]
	}
	return route
}

// pickCluster picks one of a plan's clusters, honouring affinity. It returns -1 if there is none.
func (q *query) pickCluster(p *locality.Plan, r uint64) int {
	if q.applyAffinity(p) {
		return p.PickFor(q.client)
	}
	return p.Pick(r)
}

// applyAffinity sets q.client if the plan has client affinity, and reports whether it did.
func (q *query) applyAffinity(p *locality.Plan) bool {
	if !p.Affine() {
		return false
	}
	if q.from.IsValid() {
		q.client = locality.ClientHash(q.from)
	}
	return q.client != 0
}

// clientOf returns the source address of a query: the client or its resolver. EDNS Client Subnet (RFC 7871) is
// ignored, because it is only a prefix and can be forged.
func clientOf(addr net.Addr) netip.Addr {
	switch a := addr.(type) {
	case *net.UDPAddr:
		return a.AddrPort().Addr()
	case *net.TCPAddr:
		return a.AddrPort().Addr()
	case nil:
		return netip.Addr{}
	}
	at, _ := netip.ParseAddrPort(addr.String())
	return at.Addr()
}

// serveMember answers the name of one endpoint of a headless service, as that of a service which
// has only this endpoint.
func (q *query) serveMember(c discovery.Candidate, host string) (*dns.Msg, result) {
	member := answer.MemberOf(c.Service, host)
	switch {
	case member != nil:
	case answer.KnowsMembers(c.Service):
		return nil, resultNXDomain
	case c.Cluster == q.link.View().Cluster:
		return nil, q.fail(resultServFail, causeMoreMembers)
	default:
		return nil, q.fail(resultNoData, causeUnlisted)
	}
	d := q.decider.Decide(&discovery.Entry{Key: answer.HostKey(host, c.Cluster, member), Candidates: []discovery.Candidate{{Cluster: c.Cluster, Service: member}}})
	q.exact = d.Tunnelled()
	switch {
	case !d.Routes[0].ReachesMember(c.Service):
		return nil, q.fail(resultNoData, causeBalanced) // a wrong member, such as a read-only database, is worse than none
	case q.qtype == dns.TypeA, q.qtype == dns.TypeAAAA:
		return q.serveAddresses(d, 0)
	case q.qtype == dns.TypeANY && !d.All.Empty():
		return q.serveANY()
	}
	return nil, resultNoData
}

// emptyResult returns the result when the given cluster, or any cluster for -1, has no address. It is SERVFAIL, so
// that the client retries, if an address is pending or the table is incomplete.
func (q *query) emptyResult(d *answer.Decision, cluster int) result {
	switch {
	case d.Unresolved(cluster):
		return q.fail(resultServFail, whyEmpty(d, cluster))
	case cluster < 0 && d.All.Empty() && !q.link.Table().Complete():
		return q.fail(resultServFail, causeIncomplete)
	case cluster >= 0 && d.Routes[cluster].Reach == locality.ByTunnel && !q.exact:
		return q.fail(resultNoData, causeSharedIP)
	}
	return q.fail(resultNoData, whyEmpty(d, cluster))
}
