package isthmus

import (
	"math/rand/v2"
	"slices"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// SRV, SVCB and HTTPS answers list all usable clusters of a service, each as the target CLUSTER.SERVICE.NAMESPACE.ZONE.
// weights.go sets their priorities and weights.

// srvTarget is the target and port of a service in one cluster. It becomes an SRV, SVCB or HTTPS record.
type srvTarget struct {
	standing // its priority and share

	name   string
	route  *answer.Route // the addresses of name
	port   uint16
	weight uint16  // among the targets with the same priority
	order  float64 // sort key among those targets, drawn by share
}

// serveTargets answers SRV, SVCB and HTTPS with the targets of a port in all clusters, or in one. The selected
// clusters come first. Within a priority the order is a weighted shuffle, for clients that just take the first record.
// With affinity, the client's cluster comes first. If n names no port, it asks for all.
func (q *query) serveTargets(d *answer.Decision, cluster int, n name) (*dns.Msg, result) {
	if q.qtype == dns.TypeHTTPS && !speaksHTTPS(d, cluster, n) {
		return nil, resultNoData
	}

	// Behind the tunnel, a cluster can only be a target if it has a virtual IP of its own.
	tunnelRoutes := q.perClusterRoutes(d)
	if tunnelRoutes == nil && q.hasOnlyServiceAddress(d, cluster) {
		return q.serveCommonPorts(d, n)
	}

	plan := d.All
	if cluster == anyCluster {
		plan = d.Targets()
	}
	nearest := nearestSelected(plan)
	names := q.targetNames(d.Entry)

	targets := make([]srvTarget, 0, 8) // a constant capacity keeps it on the stack
	for i := range plan.Verdicts {
		verdict := &plan.Verdicts[i]
		if verdict.Tier == locality.TierOut || !isQueried(i, cluster) {
			continue
		}

		target := srvTarget{standing: standingOf(verdict, nearest), name: names[i], route: &d.Routes[i]}
		if tunnelRoutes != nil {
			target.route = tunnelRoutes[i]
		}
		lacksOwnAddress := target.route.Reach == locality.ByTunnel
		if len(target.name) > maxNameLength || lacksOwnAddress {
			continue
		}

		before := len(targets)
		ports := q.portsForType(n, target.route, d.Entry.Candidates[i].Service.Ports, d.Entry.Candidates[i:i+1])
		targets = q.appendPorts(targets, target, ports, &n)
		if verdict.Stale && len(targets) > before {
			q.stale = true
		}
	}
	if len(targets) == 0 {
		return nil, q.emptyResult(d, cluster)
	}

	assignWeights(targets)
	if cluster == anyCluster && q.applyAffinity(plan) && !plan.Empty() {
		stickTo(targets, names[plan.PickFor(q.affinityHash)])
	}
	sortTargets(targets)
	if q.qtype != dns.TypeSRV {
		spreadFirstPriority(targets)
	}
	return q.targetReply(targets[:min(len(targets), maxRRSet)]), resultAnswer
}

// appendPorts appends a copy of one cluster's target for each of the ports that the name asks for.
func (q *query) appendPorts(targets []srvTarget, target srvTarget, ports []discovery.Port, n *name) []srvTarget {
	start := len(targets)
	random := rand.New(randSource(q.random))

	for i := range ports {
		// For HTTPS, portsForType has already matched the name and chosen a single port.
		if q.qtype != dns.TypeHTTPS && !n.matchesPort(ports[i]) {
			continue
		}

		// Sorting by such a number is the same as drawing by weight one after the other
		// (Efraimidis and Spirakis, "Weighted random sampling with a reservoir").
		target.order = random.ExpFloat64() / target.share

		// A gateway may map several ports to one, and an RRset must not have duplicates (RFC 2181 section 5).
		target.port = target.route.Port(&ports[i])
		if target.port != 0 && !containsPort(targets[start:], target.port) {
			targets = append(targets, target)
		}
	}
	return targets
}

func containsPort(targets []srvTarget, port uint16) bool {
	return slices.ContainsFunc(targets, func(t srvTarget) bool { return t.port == port })
}

// randSource adapts a function to rand.Source.
type randSource func() uint64

func (s randSource) Uint64() uint64 { return s() }

// targetNames returns the name of a service in each of its clusters, cached in the entry for each zone. The cache can
// ignore the scope, because a scoped query has an entry of its own.
func (q *query) targetNames(e *discovery.Entry) []string {
	names, _ := e.Memo(q.zone.origin).([]string)
	if names == nil {
		for _, c := range e.Candidates {
			names = append(names, q.scopePrefix+c.Cluster+"."+string(e.Key)+"."+q.zone.origin)
		}
		e.SetMemo(q.zone.origin, names)
	}
	return names
}

// targetRecord is an SRV record with space for one address of its target.
type targetRecord struct {
	srv dns.SRV
	a   [1]dns.A
}

// targetReply answers with a record for each target, and with the targets' addresses.
func (q *query) targetReply(targets []srvTarget) *dns.Msg {
	m, records := newReply[targetRecord](q, len(targets))
	for i := range targets {
		target := &targets[i]
		record := &records[i]

		if q.qtype == dns.TypeSRV {
			record.srv = dns.SRV{
				Hdr:      q.header(dns.TypeSRV),
				Priority: uint16(target.priority),
				Weight:   target.weight,
				Port:     target.port,
				Target:   target.name,
			}
			m.Answer[i] = &record.srv
		} else {
			m.Answer[i] = q.svcbRecord(target)
		}

		isRepeated := slices.ContainsFunc(targets[:i], func(earlier srvTarget) bool { return earlier.name == target.name })
		if !isRepeated {
			q.addAddresses(m, record.a[:0], target.name, target.route)
		}
	}
	return m
}
