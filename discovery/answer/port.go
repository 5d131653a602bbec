package answer

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// A gateway may answer at some ports of a service only: others are behind a firewall, or what
// serves them is dead. A client that looks up an address doesn't say which port it wants. So an
// address is as good as the port that most clients use, and of clusters that share clients, those
// with all ports come first. SRV records and virtual IPs leave out the single ports that don't answer.

// enoughShare is the share that clusters with all ports need to take the clients of the others. It is a
// half, less rounding: a port behind a firewall must not more than double the load anywhere.
const enoughShare = 0.499

// closed returns the gateways' ports that answer at none of a cluster's addresses.
func (s *state) closed(cluster string, service *discovery.Service, ips []gatewayIP) (ports []uint16) {
	if len(service.Ports) < 2 {
		return nil
	}
	for _, check := range ips[0].gateway.PortChecks(nil, service) {
		if !slices.ContainsFunc(ips, func(ip gatewayIP) bool {
			state := s.gateways.State(cluster, discovery.GatewayAddress{AddrPort: netip.AddrPortFrom(ip.addr, check.Port), Check: check.Check})
			return !state.Known || state.Up
		}) {
			ports = append(ports, check.Port)
		}
	}
	return ports
}

// reopen opens the closed ports that no other cluster has: clients had better try these than
// nothing.
func reopen(e *discovery.Entry, routes []Route, candidates []locality.Candidate) {
	left := make([][]uint16, len(routes))
	for i := range routes {
		for _, p := range e.Candidates[i].Service.Ports {
			at := routes[i].lookUp(&p)
			if slices.Contains(routes[i].closed, at) && servedElsewhere(e, routes, candidates, i, &p) {
				left[i] = append(left[i], at)
			}
		}
	}
	for i := range routes {
		routes[i].closed = left[i]
	}
}

// servedElsewhere reports whether clients who know a port of one cluster find it in another one.
func servedElsewhere(e *discovery.Entry, routes []Route, candidates []locality.Candidate, one int, p *discovery.Port) bool {
	for i, c := range candidates {
		if i != one && c.Ready > 0 && c.Reach.OK() && slices.ContainsFunc(e.Candidates[i].Service.Ports, func(o discovery.Port) bool {
			return o.Protocol == p.Protocol && (o.Port == p.Port || o.Name == p.Name && o.Name != "") && routes[i].Port(&o) != 0
		}) {
			return true
		}
	}
	return false
}

// missed returns a port that clients don't find at one cluster, and another cluster that has it. It is
// nil if there is none. Nobody misses metrics, and a virtual IP of the others doesn't lead to the own cluster.
func (d *Decision) missed(one int) (port *discovery.Port, at string) {
	has := func(i int, p *discovery.Port) bool {
		return slices.ContainsFunc(d.Entry.Candidates[i].Service.Ports, func(o discovery.Port) bool {
			return o.Protocol == p.Protocol && o.Port == p.Port && d.Routes[i].Port(&o) != 0
		})
	}
	for i, c := range d.Entry.Candidates {
		if i == one || i == d.direct || !d.Routes[i].Reach.OK() || c.Service.Ready() == 0 {
			continue
		}
		for j := range c.Service.Ports {
			if p := &c.Service.Ports[j]; !p.Metrics() && d.Routes[i].Port(p) != 0 && !has(one, p) {
				return p, c.Cluster
			}
		}
	}
	return nil, ""
}

// avoidDeadPorts decides a plan anew for clients that get the addresses of gateways: without the clusters
// where a port does not answer. Nobody is sent further away for that. It returns nil if the plan stays.
func (d *Decision) avoidDeadPorts(plan *locality.Plan, viewer *discovery.Viewer, policy locality.Policy, candidates []locality.Candidate) *locality.Plan {
	if !slices.ContainsFunc(d.Routes, func(r Route) bool { return r.closed != nil }) {
		return nil
	}
	left, dead, share := slices.Clone(candidates), false, 0.0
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
	if !dead || share < enoughShare {
		return nil
	}
	return locality.Decide(*viewer, policy, left)
}

// hasDeadPort reports whether a port for clients does not answer in a cluster, and does in another one.
func (d *Decision) hasDeadPort(cluster int) bool {
	r := &d.Routes[cluster]
	return slices.ContainsFunc(d.Entry.Candidates[cluster].Service.Ports, func(p discovery.Port) bool {
		return !p.Metrics() && r.Port(&p) != r.lookUp(&p)
	})
}

// gap says which port clients don't find at a cluster that they are sent to, "" if there is none or if
// they get a virtual IP.
func (d *Decision) gap(one int) string {
	if !d.All.Verdicts[one].In || d.virtualIP(one) != nil {
		return ""
	}
	switch p, at := d.missed(one); {
	case p == nil:
		return ""
	case slices.ContainsFunc(d.Entry.Candidates[one].Service.Ports, func(o discovery.Port) bool { return o.Protocol == p.Protocol && o.Port == p.Port }):
		return fmt.Sprintf("port %d does not answer there, and does in %s", p.Port, at)
	default:
		return fmt.Sprintf("it has no port %d, and %s has", p.Port, at)
	}
}

// Gap is a port that some clients of a service don't find.
type Gap struct {
	Service discovery.Key
	Cluster string // where they are sent
	Text    string // what is missing there
}

// maxGaps limits what Gaps returns. People correct the first ones.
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
			if text := decision.gap(i); text != "" {
				all = append(all, Gap{e.Key, c.Cluster, text})
				break
			}
		}
		return len(all) < maxGaps
	})
	return all
}
