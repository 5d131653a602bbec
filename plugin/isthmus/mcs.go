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

// An MCS zone has the names and records of KEP-1645, "Kubernetes DNS-Based Multicluster
// Service Discovery" version 1.0.0, and nothing else: no aliases, which could pass for
// services there, and no name of a ClusterIP service in one cluster (section
// 2.3.4).

const (
	// labelSvc is the label between the namespace and the zone.
	labelSvc = "svc"
	// mcsVersion is what dns-version.ZONE says (section 2.2).
	mcsVersion = "1.0.0"
	// mcsWeight is the weight of all SRV records, as in CoreDNS's kubernetes plugin.
	mcsWeight = 100
	// maxRecords limits the records of one answer. KEP-1645 wants all members.
	// 512 SRV records of 100 bytes nearly fill a message.
	maxRecords = 512
)

// serveMCS answers a name in an MCS zone, given relative to the zone.
func (q *query) serveMCS(table *discovery.Table, rest string) (*dns.Msg, result) {
	if rest == labelDNS || rest == labelSvc && slices.ContainsFunc(table.Clusters(), func(c discovery.ClusterState) bool { return c.Services > 0 }) {
		return nil, resultNoData
	}
	rest, found := strings.CutSuffix(rest, "."+labelSvc)
	if !found || rest == "" {
		return nil, resultNXDomain
	}
	n := parseName(rest)
	if n.key == "" {
		return nil, noDataIfExists(table.Namespace(n.namespace))
	}
	e := table.Lookup(n.key)
	if e == nil || n.kind == nameUnknown || n.kind == nameWhy {
		return nil, resultNXDomain
	}
	headless := q.isHeadless(e)
	if headless {
		e = membersOf(e)
	}
	if len(e.Candidates) == 0 {
		return nil, q.fail(resultNXDomain, locality.ReasonNoReady.String()) // section 2.4.1
	}
	d := q.decider.Decide(e)
	q.decision, q.chosen = d, -1
	return q.serveMCSName(d, n, headless)
}

// serveMCSName answers a name of a service that exists.
func (q *query) serveMCSName(d *answer.Decision, n name, headless bool) (*dns.Msg, result) {
	if n.cluster == "" {
		switch {
		case n.kind == namePort && n.proto != protoHTTPS && hasPort(d, -1, n):
			return q.serveMCSPort(d, n, headless)
		case n.kind != nameService && n.kind != nameServer:
			return nil, resultNXDomain
		case q.qtype == dns.TypeSRV && headless:
			return q.serveMCSMemberPorts(d, n)
		case q.qtype == dns.TypeSRV && q.link.View().VirtualIPs == discovery.VirtualIPsAlways && !d.HasVirtualIP():
			return nil, q.fail(resultNoData, causeNoVirtualIP) // in a moment it has one, with other ports
		case q.qtype == dns.TypeSRV:
			return q.serveCommonPorts(d, n)
		case q.qtype == dns.TypeANY:
			return q.serveANY()
		case q.qtype != dns.TypeA && q.qtype != dns.TypeAAAA:
			return nil, resultNoData
		case headless:
			return q.serveMCSMembers(d)
		}
		return q.serveAddresses(d, -1)
	}
	cluster := d.Index(n.cluster)
	switch {
	case !headless || cluster < 0:
		return nil, resultNXDomain
	case n.kind == nameHost:
		return q.serveMember(d.Entry.Candidates[cluster], n.host)
	}
	return nil, noDataIfExists(n.kind == nameService) // above the names of members
}

// noDataIfExists is the result for an empty non-terminal (RFC 8020).
func noDataIfExists(exists bool) result {
	if exists {
		return resultNoData
	}
	return resultNXDomain
}

// isHeadless reports whether a service is headless. If its clusters disagree, the local cluster wins, because remote
// records are less trusted, or else the oldest export (KEP-1645, "Conflict Resolution Policy").
func (q *query) isHeadless(e *discovery.Entry) bool {
	if own := e.Candidate(q.link.View().Cluster); own != nil {
		return own.Kind == discovery.KindHeadless
	}
	return slices.MinFunc(e.Candidates, discovery.ByAge).Service.Kind == discovery.KindHeadless
}

// onlyMembers is the memo owner for the result of membersOf.
type onlyMembers struct{}

// membersOf returns a headless service with nothing but its ready endpoints, by host name. It is
// kept with the entry, because there may be thousands.
func membersOf(e *discovery.Entry) *discovery.Entry {
	if all, ok := e.Memo(onlyMembers{}).(*discovery.Entry); ok {
		return all
	}
	all := &discovery.Entry{Key: e.Key}
	for _, c := range e.Candidates {
		s := *c.Service
		s.Endpoints, s.Counts = nil, slices.Clone(s.Counts)
		for i := range s.Counts { // the specification lists all that are published
			s.Counts[i].NotServing = 0
		}
		for _, member := range c.Service.Endpoints {
			if s.Kind == discovery.KindHeadless && member.Ready {
				member.Hostname, member.NotServing = answer.HostOf(&member), false
				s.Endpoints = append(s.Endpoints, member)
			}
		}
		slices.SortStableFunc(s.Endpoints, func(x, y discovery.Endpoint) int { return strings.Compare(x.Hostname, y.Hostname) })
		if c.Service = &s; len(s.Endpoints) > 0 {
			all.Candidates = append(all.Candidates, c)
		}
	}
	e.SetMemo(onlyMembers{}, all)
	return all
}

// nearestFirst returns the indexes of a decision's clusters, ordered by tier.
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

func isDirect(r *answer.Route) bool {
	return r.Reach == locality.ByService || r.Reach == locality.ByEndpoint
}

// serveMCSMembers answers with the members that are reached without a gateway (section 2.4.1), the
// nearest clusters' if there are too many. If there are none, a cluster is chosen as in a plain zone.
func (q *query) serveMCSMembers(d *answer.Decision) (*dns.Msg, result) {
	var all answer.Route
	for _, i := range nearestFirst(d) {
		if v := &d.All.Verdicts[i]; v.Tier == locality.TierOut && v.Reason.FailsChecks() {
			continue // it is down, and another cluster is not
		}

		r := &d.Routes[i]
		if r.Reach == locality.ByTunnel {
			r = q.tunnelMembersRoute(&d.Entry.Candidates[i])
		}
		if isDirect(r) && max(len(all.V4), len(all.V6)) < maxRecords {
			all.V4, all.V6 = concatIPs(all.V4, r.V4), concatIPs(all.V6, r.V6)
			q.stale = q.stale || d.All.Verdicts[i].Stale
		}
	}
	if len(all.V4)+len(all.V6) == 0 {
		return q.serveAddresses(d, -1)
	}
	q.applyAffinity(d.All)
	return q.serveRoute(&all, q.random())
}

// tunnelMembersRoute returns a route to the virtual IPs of the members that are reached through a tunnel.
func (q *query) tunnelMembersRoute(c *discovery.Candidate) *answer.Route {
	var addrs []netip.Addr
	for _, member := range c.Service.Endpoints {
		addrs = append(addrs, q.link.Gateways().VirtualIPs(answer.MemberKey(member.Hostname, c.Cluster, c.Service.Key()))...)
	}
	return new(answer.NewRoute(locality.ByService, addrs))
}

// concatIPs concatenates two lists, without copying if one is empty.
func concatIPs(a, b []net.IP) []net.IP {
	if len(a) == 0 {
		return slices.Clip(b)
	}
	return append(a, b...)
}

// serveMCSPort answers _port._proto with the service as the target (section 2.3.2), or with each
// member of a headless service (section 2.4.2).
//
// A client looks up the address of the service by another query, which may choose another
// cluster. So the port must be the same in all of them. If gateways listen on different
// ports, each cluster needs a target of its own. Only plain zones have such names (section
// 2.3.4), so a stanza without a plain zone answers NODATA.
func (q *query) serveMCSPort(d *answer.Decision, n name, headless bool) (*dns.Msg, result) {
	switch {
	case q.qtype == dns.TypeANY && n.port != "":
		return q.serveANY()
	case q.qtype != dns.TypeSRV || n.port == "":
		return nil, resultNoData
	case headless:
		return q.serveMCSMemberPorts(d, n)
	}
	m, res := q.serveCommonPorts(d, n)
	if m == nil && !d.All.Empty() && q.zone.forward != nil {
		plain := *q
		plain.zone = q.zone.forward
		m, res = plain.serveTargets(d, -1, n)
		q.stale = plain.stale
		q.cause = plain.cause
	}
	return m, res
}

// commonPort returns the port that clients connect to in all selected clusters, or 0 if it differs or one of them
// lacks it. A virtual IP has all ports of the service.
func commonPort(d *answer.Decision, p *discovery.Port) (common uint16) {
	for i := range d.Routes {
		for _, v6 := range []bool{false, true} {
			if plan := d.Plan(v6); i >= len(plan.Verdicts) || !plan.Verdicts[i].In {
				continue
			}
			port := p.Port
			if d.To(i, v6) == &d.Routes[i] {
				port = 0
				ports := d.Entry.Candidates[i].Service.Ports
				if k := slices.IndexFunc(ports, func(o discovery.Port) bool { return o.Name == p.Name && o.Protocol == p.Protocol }); k >= 0 {
					port = d.Routes[i].Port(&ports[k])
				}
			}
			if port == 0 || common != 0 && port != common {
				return 0
			}
			common = port
		}
	}
	return common
}

// serveMCSMemberPorts leaves out members behind gateways that are down while there are others: a
// client that takes the records for a list of members would wait for each.
func (q *query) serveMCSMemberPorts(d *answer.Decision, n name) (*dns.Msg, result) {
	var list []srvTarget
	for _, i := range nearestFirst(d) {
		c, route, v := &d.Entry.Candidates[i], &d.Routes[i], &d.All.Verdicts[i]
		var ports []uint16
		for _, p := range c.Service.Ports {
			if port := route.Port(&p); port != 0 && n.matches(p) && !slices.Contains(ports, port) {
				ports = append(ports, port)
			}
		}
		if len(ports) == 0 || v.Tier == locality.TierOut {
			continue
		}
		for host, addrs := range memberHosts(c.Service.Endpoints, q.random()) {
			if len(list)+len(ports) > maxRecords {
				break
			}
			if route.Reach == locality.ByEndpoint {
				addrs = slices.DeleteFunc(addrs, func(addr netip.Addr) bool { return !q.decider.Fit(addr) })
			}
			target := host + "." + c.Cluster + "." + string(d.Entry.Key) + "." + labelSvc + "." + q.zone.origin
			if len(addrs) == 0 || len(target) > maxName {
				continue
			}
			p := srvTarget{target: target, route: route, standing: standing{priority: v.Priority}, weight: mcsWeight}
			switch {
			case route.Reach == locality.ByTunnel:
				p.route = new(answer.NewRoute(locality.ByService, q.link.Gateways().VirtualIPs(answer.MemberKey(host, c.Cluster, d.Entry.Key))))
			case isDirect(route):
				p.route = new(answer.NewRoute(route.Reach, addrs))
			case !route.ReachesMember(c.Service):
				p.route = &answer.Route{} // section 2.4.2 wants the record, and host gives the name no address
			}
			for _, p.port = range ports {
				list = append(list, p)
			}
			q.stale = q.stale || v.Stale
		}
	}
	if len(list) == 0 {
		return nil, q.emptyResult(d, -1)
	}
	return q.targetReply(list), resultAnswer
}

// memberHosts yields the members' host names and addresses, starting at a position chosen by r so that truncated
// answers rotate through all of them. The members must be in the order of membersOf.
func memberHosts(members []discovery.Endpoint, r uint64) iter.Seq2[string, []netip.Addr] {
	return func(yield func(string, []netip.Addr) bool) {
		first := int(r % uint64(len(members)))
		for first > 0 && members[first-1].Hostname == members[first].Hostname {
			first--
		}
		for _, part := range [][]discovery.Endpoint{members[first:], members[:first]} {
			for len(part) > 0 {
				host, addrs := part[0].Hostname, []netip.Addr(nil)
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
