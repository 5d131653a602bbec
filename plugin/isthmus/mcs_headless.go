package isthmus

import (
	"iter"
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
// numbers refer to the DNS specification of KEP-1645, as in mcs.go.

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
			route = q.tunnelMembersRoute(&d.Entry.Candidates[i])
		}
		if isDirect(route) && max(len(members.V4), len(members.V6)) < maxMCSRecords {
			members.V4 = concatIPs(members.V4, route.V4)
			members.V6 = concatIPs(members.V6, route.V6)
			q.stale = q.stale || verdict.Stale
		}
	}
	if len(members.V4)+len(members.V6) == 0 {
		return q.serveAddresses(d, anyCluster)
	}

	q.applyAffinity(d.All)
	return q.serveRoute(&members, q.random())
}

// serveMCSMemberPorts answers SRV with a record for each member and port (section 2.4.2). It omits clusters that are out
// of the plan, such as those that are down: a client that takes the records for a member list would wait for each.
func (q *query) serveMCSMemberPorts(d *answer.Decision, n name) (*dns.Msg, result) {
	var targets []srvTarget
	for _, i := range nearestFirst(d) {
		service := d.Entry.Candidates[i].Service
		verdict := &d.All.Verdicts[i]

		var ports []uint16
		for _, p := range service.Ports {
			if port := d.Routes[i].Port(&p); port != 0 && n.matchesPort(p) && !slices.Contains(ports, port) {
				ports = append(ports, port)
			}
		}
		if len(ports) == 0 || verdict.Tier == locality.TierOut {
			continue
		}

		for host, addrs := range memberHosts(service.Endpoints, q.random()) {
			if len(targets)+len(ports) > maxMCSRecords {
				break
			}
			target, ok := q.memberTarget(d, i, host, addrs)
			if !ok {
				continue
			}

			for _, port := range ports {
				target.port = port
				targets = append(targets, target)
			}
			q.stale = q.stale || verdict.Stale
		}
	}

	if len(targets) == 0 {
		return nil, q.emptyResult(d, anyCluster)
	}
	return q.targetReply(targets), resultAnswer
}

// memberTarget returns a member's target, without a port. ok is false if it has no usable address or name.
func (q *query) memberTarget(d *answer.Decision, cluster int, host string, addrs []netip.Addr) (_ srvTarget, ok bool) {
	c := &d.Entry.Candidates[cluster]
	route := &d.Routes[cluster]

	if route.Reach == locality.ByEndpoint { // a remote cluster must not send clients to loopback, local Pods or the like
		addrs = slices.DeleteFunc(addrs, func(addr netip.Addr) bool { return !q.decider.Fit(addr) })
	}
	name := host + "." + c.Cluster + "." + string(d.Entry.Key) + "." + labelSvc + "." + q.zone.origin
	if len(addrs) == 0 || len(name) > maxNameLength {
		return srvTarget{}, false
	}

	switch {
	case route.Reach == locality.ByTunnel:
		route = new(answer.NewRoute(locality.ByService, q.memberVirtualIPs(host, c.Cluster, d.Entry.Key)))
	case isDirect(route):
		route = new(answer.NewRoute(route.Reach, addrs))
	case !route.ReachesMember(c.Service):
		route = &answer.Route{} // section 2.4.2 requires the record, although serveMember gives its target no address
	}

	priority := d.All.Verdicts[cluster].Priority
	return srvTarget{standing: standing{priority: priority}, name: name, route: route, weight: equalWeight}, true
}

// memberHosts yields each host name with its addresses. It starts at a random member, so that truncated answers rotate
// through all of them. The members must be sorted by host name.
func memberHosts(members []discovery.Endpoint, random uint64) iter.Seq2[string, []netip.Addr] {
	return func(yield func(string, []netip.Addr) bool) {
		// A host may have several addresses. Starting between them would yield it twice.
		first := int(random % uint64(len(members)))
		for first > 0 && members[first-1].Hostname == members[first].Hostname {
			first--
		}

		for _, part := range [][]discovery.Endpoint{members[first:], members[:first]} {
			for len(part) > 0 {
				host := part[0].Hostname
				var addrs []netip.Addr
				for ; len(part) > 0 && part[0].Hostname == host; part = part[1:] {
					addrs = append(addrs, part[0].Addr)
				}
				if !yield(host, addrs) {
					return
				}
			}
		}
	}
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

// concatIPs appends b to a. If a is empty it shares b, clipped so that a later append cannot write into it.
func concatIPs(a, b []net.IP) []net.IP {
	if len(a) == 0 {
		return slices.Clip(b)
	}
	return append(a, b...)
}
