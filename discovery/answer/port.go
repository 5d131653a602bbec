package answer

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// Some of a gateway's ports may be down, because of a firewall or a dead backend. An address query names no port, so
// an address is as healthy as its main port, and among clusters that share traffic, those with all ports up are
// preferred. SRV records and virtual IPs omit the individual ports that are down.

// minTakeoverShare is the share that fully healthy clusters must already have to take over the others' traffic. It is
// one half, less rounding: a blocked port or IP family must not more than double any cluster's load.
const minTakeoverShare = 0.499

// reopenUniquePorts restores closed ports that no other cluster serves: a port that may be down is better than none.
func reopenUniquePorts(e *discovery.Entry, routes []Route, candidates []locality.Candidate) {
	left := make([][]uint16, len(routes))
	for i := range routes {
		for _, p := range e.Candidates[i].Service.Ports {
			at := routes[i].mappedPort(&p)
			if slices.Contains(routes[i].closed, at) && servedElsewhere(e, routes, candidates, i, &p) {
				left[i] = append(left[i], at)
			}
		}
	}
	for i := range routes {
		routes[i].closed = left[i]
	}
}

// servedElsewhere reports whether another cluster serves a port of the given one.
func servedElsewhere(e *discovery.Entry, routes []Route, candidates []locality.Candidate, cluster int, p *discovery.Port) bool {
	for i, c := range candidates {
		if i != cluster && c.Ready > 0 && c.Reach.OK() && slices.ContainsFunc(e.Candidates[i].Service.Ports, func(o discovery.Port) bool {
			return o.Protocol == p.Protocol && (o.Port == p.Port || o.Name == p.Name && o.Name != "") && routes[i].Port(&o) != 0
		}) {
			return true
		}
	}
	return false
}

// missingPort returns a port that a cluster lacks, and another cluster that serves it, or nil. It ignores metrics
// ports, and the local cluster if the virtual IP does not route there. Only clients with a virtual IP can miss a translated port.
func (d *Decision) missingPort(cluster int, withVirtualIP bool) (port *discovery.Port, at string) {
	has := func(i int, p *discovery.Port) bool {
		return slices.ContainsFunc(d.Entry.Candidates[i].Service.Ports, func(o discovery.Port) bool {
			return o.Protocol == p.Protocol && o.Port == p.Port && d.Routes[i].Port(&o) != 0
		})
	}
	for i, c := range d.Entry.Candidates {
		if i == cluster || i == d.direct || !d.Routes[i].Reach.OK() || c.Service.Ready() == 0 {
			continue
		}
		translated := route.TranslatedPorts(c.Service)
		for j := range c.Service.Ports {
			p := &c.Service.Ports[j]
			isExpected := !p.Metrics() && (withVirtualIP || translated[*p] == 0)
			if isExpected && d.Routes[i].Port(p) != 0 && !has(cluster, p) {
				return p, c.Cluster
			}
		}
	}
	return nil, ""
}

// avoidDeadPorts recomputes a plan without the clusters that have a port down, for clients that get gateway addresses.
// It never moves traffic to a more distant tier. It returns the same plan if it leaves none out.
func (d *Decision) avoidDeadPorts(plan *locality.Plan, in *inputs) *locality.Plan {
	if !slices.ContainsFunc(d.Routes, func(r Route) bool { return r.closed != nil }) {
		return plan
	}
	left, dead, share := slices.Clone(in.candidates), false, 0.0
	for i, v := range plan.Verdicts {
		switch {
		case !v.In:
			left[i].Drained = true
		case d.hasDeadPort(i):
			left[i].Drained, dead = true, true
		default:
			share += v.Share
		}
	}
	if !dead || share < minTakeoverShare {
		return plan
	}
	return locality.Decide(in.viewer, in.policy, left)
}

// hasDeadPort reports whether a non-metrics port is down in a cluster and up in another.
func (d *Decision) hasDeadPort(cluster int) bool {
	r := &d.Routes[cluster]
	return slices.ContainsFunc(d.Entry.Candidates[cluster].Service.Ports, func(p discovery.Port) bool {
		return !p.Metrics() && r.Port(&p) != r.mappedPort(&p)
	})
}

// describeGap describes a port that is missing in a selected cluster. It returns "" if there is none or clients get a
// virtual IP.
func (d *Decision) describeGap(cluster int) string {
	if !d.effective().Verdicts[cluster].In || d.virtualIP(cluster) != nil {
		return ""
	}
	switch p, at := d.missingPort(cluster, false); {
	case p == nil:
		return ""
	case slices.ContainsFunc(d.Entry.Candidates[cluster].Service.Ports, func(o discovery.Port) bool { return o.Protocol == p.Protocol && o.Port == p.Port }):
		return fmt.Sprintf("port %d is down there but up in %s", p.Port, at)
	default:
		return fmt.Sprintf("it lacks port %d, which %s has", p.Port, at)
	}
}

// Gap is a port or an IP family that a service lacks in a selected cluster.
type Gap struct {
	Service discovery.Key
	Cluster string // where they are sent
	Text    string // what is missing there
}

// maxGaps limits the result of Gaps to what an operator would read.
const maxGaps = 100

// Gaps finds services whose clusters have different ports, and whose clients get no virtual IP. It walks
// over the whole table.
func (d *Decider) Gaps() (all []Gap) {
	s := d.current()
	if s == nil {
		return nil
	}
	closed := s.gateways.ClosedPorts()
	d.source.Table.Scan(func(e *discovery.Entry) bool {
		first := e.Candidates[0].Service.Ports
		if len(e.Candidates) == 1 || !slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool {
			return closed[c.Cluster] != "" && len(first) > 1 || !slices.EqualFunc(c.Service.Ports, first, func(x, y discovery.Port) bool { return x.Port == y.Port })
		}) {
			return true
		}
		decision := d.Decide(e)
		for i, c := range e.Candidates {
			if text := decision.describeGap(i); text != "" {
				all = append(all, Gap{e.Key, c.Cluster, text})
				break
			}
		}
		return len(all) < maxGaps
	})
	slices.SortFunc(all, func(a, b Gap) int { return cmp.Compare(a.Service, b.Service) })
	return all
}
