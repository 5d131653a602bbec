package isthmus

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

const (
	// maxName is the length of the longest name as text, the last dot included
	// (RFC 1035 section 2.3.4: 255 bytes on the wire).
	maxName = 254
	// maxHints limits the addresses of each family in one SVCB record. They only save
	// a lookup of the target, which has them all (RFC 9460 section 7.3).
	maxHints = 8
	// httpsPort is the port of an https URL without one.
	httpsPort = 443
)

// srvTarget is the target and port of a service in one cluster. It becomes an SRV, SVCB or HTTPS record.
type srvTarget struct {
	standing
	target string
	route  *answer.Route
	port   uint16
	weight uint16  // among the targets with the same priority
	order  float64 // among them, drawn by share
}

// servePort answers _port._proto and _proto names, which exist if a cluster has such a port.
func (q *query) servePort(d *answer.Decision, cluster int, n name) (m *dns.Msg, res result) {
	web := n.proto == protoHTTPS
	res = resultNoData
	switch {
	case n.port == "": // an empty non-terminal
	case web && q.qtype == dns.TypeHTTPS, !web && (q.qtype == dns.TypeSRV || q.qtype == dns.TypeSVCB):
		m, res = q.serveTargets(d, cluster, n)
	case q.qtype == dns.TypeANY && hasPort(d, cluster, n) && (!web || speaksHTTPS(d, cluster, n)):
		m, res = q.serveANY()
	}
	if m == nil && !hasPort(d, cluster, n) {
		res = q.fail(resultNXDomain, "") // whatever else is wrong with the service
	}
	return m, res
}

func hasPort(d *answer.Decision, cluster int, n name) bool {
	for i, c := range d.Entry.Candidates {
		if (cluster < 0 || i == cluster) && slices.ContainsFunc(c.Service.Ports, n.exists) {
			return true
		}
	}
	return false
}

// exists reports whether a port makes the name exist. A port without a name has only
// the name of its number.
func (n *name) exists(p discovery.Port) bool {
	return (p.Name != "" || n.proto == protoHTTPS) && n.matches(p)
}

// matches reports whether the name means the port. A name without port and protocol
// means all ports.
func (n *name) matches(p discovery.Port) bool {
	if n.proto == protoHTTPS {
		return p.Protocol == discovery.TCP && (n.port == "" || n.port == strconv.Itoa(int(p.Port)))
	}
	return (n.port == "" || n.port == p.Name) && (n.proto == "" || n.proto == p.Protocol.String())
}

// serveTargets answers SRV, SVCB and HTTPS with the targets of a port in all clusters, or in one. The selected
// clusters come first. Within a priority the order is a weighted shuffle, for clients that just take the first record.
// With affinity, the client's cluster comes first.
func (q *query) serveTargets(d *answer.Decision, cluster int, n name) (*dns.Msg, result) {
	if q.qtype == dns.TypeHTTPS && !speaksHTTPS(d, cluster, n) {
		return nil, resultNoData
	}
	perCluster := q.clusterRoutes(d)
	if d.Tunnelled() && (cluster < 0 || q.exact) && q.scope == "" && perCluster == nil {
		return q.serveCommonPorts(d, n) // no name of a single cluster has an address
	}
	plan := d.All
	if cluster < 0 {
		plan = d.Targets()
	}
	nearest := nearestSelected(plan)
	all := make([]srvTarget, 0, 8) // on the stack
	targets, random := q.targetNames(d.Entry), rand.New(randSource(q.random))
	for i := range plan.Verdicts {
		v := &plan.Verdicts[i]
		if v.Tier == locality.TierOut || cluster >= 0 && i != cluster {
			continue
		}
		c, route, own := &d.Entry.Candidates[i], &d.Routes[i], len(all)
		if perCluster != nil {
			route = perCluster[i]
		}
		p := srvTarget{standing: standingOf(v, nearest), target: targets[i], route: route}
		if len(p.target) > maxName || route.Reach == locality.ByTunnel { // the virtual IP also routes to other clusters
			continue
		}
		ports := q.queriedPorts(n, route, c.Service.Ports, d.Entry.Candidates[i:i+1])
		for j := range ports {
			if q.qtype != dns.TypeHTTPS && !n.matches(ports[j]) {
				continue
			}
			// Sorting by such a number is the same as drawing by weight one after the other
			// (Efraimidis and Spirakis, "Weighted random sampling with a reservoir").
			p.order = random.ExpFloat64() / p.share
			p.port = route.Port(&ports[j])
			// Several ports of a service may be one at the gateway, and the records of an
			// RRset differ (RFC 2181 section 5).
			if p.port != 0 && !slices.ContainsFunc(all[own:], func(o srvTarget) bool { return o.port == p.port }) {
				all = append(all, p)
				q.stale = q.stale || v.Stale
			}
		}
	}
	if len(all) == 0 {
		return nil, q.emptyResult(d, cluster)
	}
	assignWeights(all)
	if cluster < 0 && q.applyAffinity(plan) && !plan.Empty() {
		stickTo(all, targets[plan.PickFor(q.client)])
	}
	sortTargets(all)
	if q.qtype != dns.TypeSRV {
		rankServing(all)
	}
	return q.targetReply(all[:min(len(all), maxRRSet)]), resultAnswer
}

// clusterRoutes returns a route to each cluster of a tunnelled service, if all have their own address. Otherwise it returns nil.
func (q *query) clusterRoutes(d *answer.Decision) (routes []*answer.Route) {
	if !d.Tunnelled() || q.exact || q.scope != "" {
		return nil
	}
	for i := range d.Routes {
		route := &d.Routes[i]
		if route.Reach == locality.ByTunnel {
			own := q.decider.ClusterEntry(d.Entry, i)
			if own == nil {
				return nil
			}
			route = q.routeTo(q.decider.Decide(own), 0, false)
		}
		routes = append(routes, route)
	}
	return routes
}

// serveCommonPorts answers with the service itself as the target of each port that the name means.
func (q *query) serveCommonPorts(d *answer.Decision, n name) (*dns.Msg, result) {
	r := q.random()
	v4, v6 := q.pickCluster(d.Plan(false), r), q.pickCluster(d.Plan(true), r)
	if v4 < 0 && v6 < 0 {
		return nil, q.emptyResult(d, -1)
	}
	route := &answer.Route{Reach: locality.ByService}
	if v4 >= 0 {
		route.V4, q.stale = q.routeTo(d, v4, false).V4, d.Plan(false).Verdicts[v4].Stale
	}
	if v6 >= 0 {
		route.V6, q.stale = q.routeTo(d, v6, true).V6, q.stale || d.Plan(true).Verdicts[v6].Stale
	}
	target := string(d.Entry.Key) + "." + q.zone.origin
	if q.zone.kind == zoneMCS {
		target = string(d.Entry.Key) + "." + labelSvc + "." + q.zone.origin
	}
	var list []srvTarget
	for _, p := range q.queriedPorts(n, route, d.Entry.Ports(), d.Entry.Candidates) {
		if q.qtype != dns.TypeHTTPS && !n.matches(p) {
			continue
		}
		port := commonPort(d, &p)
		if port != 0 && !slices.ContainsFunc(list, func(o srvTarget) bool { return o.port == port }) {
			list = append(list, srvTarget{target: target, route: route, port: port, weight: mcsWeight})
		}
	}
	if len(list) == 0 {
		return nil, resultNoData
	}
	return q.targetReply(list), resultAnswer
}

// targetNames returns the names of a service in its clusters. They are kept with the entry. A
// scope has an entry of its own.
func (q *query) targetNames(e *discovery.Entry) []string {
	names, _ := e.Memo(q.zone.origin).([]string)
	if names == nil {
		for _, c := range e.Candidates {
			names = append(names, q.scope+c.Cluster+"."+string(e.Key)+"."+q.zone.origin)
		}
		e.SetMemo(q.zone.origin, names)
	}
	return names
}

// queriedPorts lists the ports of some exports that a question may mean.
func (q *query) queriedPorts(n name, route *answer.Route, ports []discovery.Port, exports []discovery.Candidate) []discovery.Port {
	switch {
	case q.qtype == dns.TypeHTTPS:
		return webPort(n, route, ports)
	case q.qtype == dns.TypeSVCB && n.port == "" && len(ports) != 1:
		return onlyPort(ports, exports) // SVCB records are alternatives, so of several the client has to say which it means
	}
	return ports
}

// onlyPort returns the one port that is not translated, or none if there are several.
func onlyPort(ports []discovery.Port, exports []discovery.Candidate) []discovery.Port {
	ports = slices.Clone(ports)
	for _, c := range exports {
		translated := route.TranslatedPorts(c.Service)
		ports = slices.DeleteFunc(ports, func(p discovery.Port) bool { return translated[p] != 0 })
	}
	if len(ports) != 1 {
		return nil
	}
	return ports
}

// webPort returns the port that serves HTTPS, or none if there is none on this route. Of several it prefers the best
// match for a URL without a port.
func webPort(n name, route *answer.Route, ports []discovery.Port) (best []discovery.Port) {
	most := 0
	for i, p := range ports {
		rank := 0
		switch {
		case p.Protocol != discovery.TCP || n.port != "" && !n.matches(p) || route.Port(&p) == 0:
		case p.Port == httpsPort:
			rank = 3
		case p.Name == "https":
			rank = 2
		case strings.HasPrefix(p.Name, "https-"):
			rank = 1
		}
		if rank > most {
			most, best = rank, ports[i:i+1]
		}
	}
	return best
}

// speaksHTTPS reports whether all selected clusters have an HTTPS port. A browser that sees an HTTPS record uses https
// even for an http URL (RFC 9460 section 9.5), so one cluster with such a port must not draw browsers away from the
// others.
func speaksHTTPS(d *answer.Decision, cluster int, n name) (found bool) {
	for i, c := range d.Entry.Candidates {
		if cluster >= 0 && i != cluster {
			continue
		}
		has := len(webPort(n, &d.Routes[i], c.Service.Ports)) > 0
		if !has && cluster < 0 && d.Targets().Verdicts[i].In {
			return false
		}
		found = found || has
	}
	return found
}

// randSource is a rand.Source.
type randSource func() uint64

func (s randSource) Uint64() uint64 { return s() }

// targetRecord is an SRV record with space for one address of its target.
type targetRecord struct {
	srv dns.SRV
	a   [1]dns.A
}

// targetReply answers with a record for each target, and with the targets' addresses.
func (q *query) targetReply(all []srvTarget) *dns.Msg {
	m, records := newReply[targetRecord](q, len(all))
	for i := range all {
		p, r := &all[i], &records[i]
		if q.qtype == dns.TypeSRV {
			r.srv = dns.SRV{Hdr: q.header(dns.TypeSRV), Priority: uint16(p.priority), Weight: p.weight, Port: p.port, Target: p.target}
			m.Answer[i] = &r.srv
		} else {
			m.Answer[i] = q.serviceMode(p)
		}
		if !slices.ContainsFunc(all[:i], func(before srvTarget) bool { return before.target == p.target }) {
			q.addAddresses(m, r.a[:0], p.target, p.route)
		}
	}
	return m
}

// serviceMode builds the SVCB or HTTPS record of a target. In ServiceMode, priorities start at 1 (RFC 9460 section
// 2.4).
func (q *query) serviceMode(p *srvTarget) dns.RR {
	values := []dns.SVCBKeyValue{&dns.SVCBPort{Port: p.port}} // in the order of their keys
	if n := min(len(p.route.V4), maxHints); n > 0 {
		values = append(values, &dns.SVCBIPv4Hint{Hint: p.route.V4[:n:n]})
	}
	if n := min(len(p.route.V6), maxHints); n > 0 {
		values = append(values, &dns.SVCBIPv6Hint{Hint: p.route.V6[:n:n]})
	}
	record := dns.SVCB{Hdr: q.header(q.qtype), Priority: uint16(p.priority) + 1, Target: p.target, Value: values}
	if q.qtype == dns.TypeHTTPS {
		return &dns.HTTPS{SVCB: record}
	}
	return &record
}
