package isthmus

import (
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// In an MCS zone, a headless service resolves to its members, the ready endpoints, in all clusters at once. Section
// numbers refer to the DNS specification of KEP-1645, as in mcs.go. SRV records are in mcs_headless_srv.go.

// serveMCSMembers answers A or AAAA with the members that are reached without a gateway (section 2.4.1). If there are
// too many, it prefers the nearest clusters. If there are none, it draws a cluster as in a plain zone.
func (q *query) serveMCSMembers(d *answer.Decision) (*dns.Msg, result) {
	var members answer.Route
	for _, i := range nearestFirst(d) {
		verdict := &d.All.Verdicts[i]
		if verdict.Tier == locality.TierOut && verdict.Reason.FailsChecks() {
			continue // this cluster is down, and another one is not
		}

		route := &d.Routes[i]
		if route.Reach == locality.ByTunnel {
			route = q.tunnelMembersRoute(&d.Entry.Candidates[i]) // virtual IPs are local, so this route is direct
		}
		isFull := max(len(members.V4), len(members.V6)) >= maxMCSRecords
		if isDirect(route) && !isFull {
			members.V4 = concatIPs(members.V4, route.V4)
			members.V6 = concatIPs(members.V6, route.V6)
			q.usesStaleCluster = q.usesStaleCluster || verdict.Stale
		}
	}
	if len(members.V4)+len(members.V6) == 0 {
		return q.serveAddresses(d, anyCluster)
	}

	q.applyAffinity(d.All)
	return q.serveRoute(&members, q.random())
}

// serveMCSCluster answers the names at and below CLUSTER.SERVICE.NAMESPACE.svc. Only those of members have records.
func (q *query) serveMCSCluster(d *answer.Decision, n name) (*dns.Msg, result) {
	cluster := d.Index(n.cluster)
	switch {
	case cluster == noCluster:
		return nil, resultNXDomain
	case n.kind == nameMember:
		return q.serveMember(d.Entry.Candidates[cluster], n.host)
	}
	return nil, noDataIfExists(n.kind == nameService)
}

// isHeadless reports whether a service is headless. If its clusters disagree, the local cluster wins, because remote
// records are less trusted, or else the oldest export (KEP-1645, "Conflict Resolution Policy").
func (q *query) isHeadless(e *discovery.Entry) bool {
	if local := e.Candidate(q.link.View().Cluster); local != nil {
		return local.Kind == discovery.KindHeadless
	}
	return slices.MinFunc(e.Candidates, discovery.ByAge).Service.Kind == discovery.KindHeadless
}

// readyMembersKey is the key under which an entry caches the result of readyMembers.
type readyMembersKey struct{}

// readyMembers returns a copy of a headless service with only its ready endpoints, and only the clusters that have any.
// The copy is cached, because there may be thousands of endpoints.
func readyMembers(e *discovery.Entry) *discovery.Entry {
	if cached, ok := e.Memo(readyMembersKey{}).(*discovery.Entry); ok {
		return cached
	}

	members := &discovery.Entry{Key: e.Key}
	for _, c := range e.Candidates {
		c.Service = withReadyEndpoints(c.Service)
		if len(c.Service.Endpoints) > 0 {
			members.Candidates = append(members.Candidates, c)
		}
	}
	e.SetMemo(readyMembersKey{}, members)
	return members
}

// withReadyEndpoints returns a copy of one cluster's service with only its ready members, sorted by host name. It clears
// NotServing, which marks endpoints that are ready only by publishNotReadyAddresses: the specification lists those too.
func withReadyEndpoints(original *discovery.Service) *discovery.Service {
	s := *original
	s.Counts = slices.Clone(s.Counts)
	for i := range s.Counts {
		s.Counts[i].NotServing = 0
	}

	s.Endpoints = nil
	for _, member := range original.Endpoints {
		if s.Kind == discovery.KindHeadless && member.Ready {
			member.Hostname = answer.HostOf(&member)
			member.NotServing = false
			s.Endpoints = append(s.Endpoints, member)
		}
	}
	slices.SortStableFunc(s.Endpoints, func(x, y discovery.Endpoint) int { return strings.Compare(x.Hostname, y.Hostname) })
	return &s
}

// tunnelMembersRoute returns a route to the virtual IPs of a headless service's members in a cluster behind the tunnel.
func (q *query) tunnelMembersRoute(c *discovery.Candidate) *answer.Route {
	var addrs []netip.Addr
	for _, member := range c.Service.Endpoints {
		addrs = append(addrs, q.memberVirtualIPs(member.Hostname, c.Cluster, c.Service.Key())...)
	}
	return new(answer.NewRoute(locality.ByService, addrs))
}

// memberVirtualIPs returns the virtual IPs of one member of a headless service.
func (q *query) memberVirtualIPs(host, cluster string, service discovery.Key) []netip.Addr {
	return q.link.Gateways().VirtualIPs(answer.MemberKey(host, cluster, service))
}

// nearestFirst returns the indexes of a decision's clusters, the nearest first and the unusable ones last.
func nearestFirst(d *answer.Decision) []int {
	order := make([]int, len(d.Routes))
	for i := range order {
		order[i] = i
	}

	tier := func(i int) int {
		if d.All.Verdicts[i].Tier == locality.TierOut {
			return locality.MaxPriorities
		}
		return d.All.Verdicts[i].Priority
	}
	slices.SortStableFunc(order, func(x, y int) int { return tier(x) - tier(y) })
	return order
}

// isDirect reports whether a route needs neither a gateway nor the tunnel.
func isDirect(r *answer.Route) bool {
	return r.Reach == locality.ByService || r.Reach == locality.ByEndpoint
}

// concatIPs appends b to a. If a is empty it returns b without a copy, clipped so that a later append cannot write into it.
func concatIPs(a, b []net.IP) []net.IP {
	if len(a) == 0 {
		return slices.Clip(b)
	}
	return append(a, b...)
}
