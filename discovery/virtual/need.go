package virtual

import (
	"fmt"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
)

// walk is what the choice of services depends on. To choose, one has to walk over the whole table.
type walk struct {
	layout     uint64 // the table's
	generation uint64 // the table's, if ports are closed: then it counts which clusters get clients
	viewer     *discovery.Viewer
	limit      int
	closed     string
	tunnel     bool
}

// choose finds the services that should have a virtual IP. The limit takes none away that exists.
func (p *IPs) choose(w *World) {
	before := p.chosen
	p.chosen = map[discovery.Key]choice{}
	keep := func(service discovery.Key) {
		e := w.entry(service)
		if e == nil || !w.wants(e, true) {
			return
		}
		if member := e.Candidates[0].Service; service != member.Key() && member.Total() == 0 {
			// Its Pod has gone and may come back. Until then, others may need the place more.
			if _, was := before[service]; p.Missing > 0 || before != nil && !was {
				p.walked = walk{}
				return
			}
		}
		p.chosen[service] = before[service]
	}
	for service := range w.Existing {
		keep(service)
	}
	for service := range before { // some are being created
		if len(p.chosen) < w.Limit {
			keep(service)
		}
	}
	now := walk{w.Table.Layout(), 0, w.Viewer, w.Limit, fmt.Sprint(w.closed), w.hasTunnel()}
	if len(w.closed) > 0 {
		now.generation = w.Table.Generation()
	}
	if now == p.walked {
		return
	}
	p.walked, p.Missing = now, 0
	add := func(service discovery.Key) {
		if _, has := p.chosen[service]; has {
			return
		}
		if len(p.chosen) < w.Limit {
			p.chosen[service] = choice{}
		} else {
			p.Missing++
		}
	}
	var members []discovery.Key // after all services
	w.Table.Scan(func(e *discovery.Entry) bool {
		members = append(members, w.members(e)...)
		if w.wants(e, false) {
			add(e.Key)
		}
		return true
	})
	slices.Sort(members)
	for _, member := range members {
		add(member)
	}
}

// wants reports whether a service should have a virtual IP. It keeps one that it has until no other
// cluster has the service, because clients may hold it.
func (w *World) wants(e *discovery.Entry, has bool) bool {
	switch {
	case w.Viewer.VirtualIPs == discovery.VirtualIPsNever:
		return false
	case w.Loopback:
		return w.behind(e)
	case w.Viewer.VirtualIPs == discovery.VirtualIPsAlways:
		return true
	}
	elsewhere := len(e.Candidates) > 1 || e.Candidates[0].Cluster != w.Viewer.Cluster
	return elsewhere && (has || w.behind(e) || Needed(w.Viewer, *w.Table.Records(), e) || w.misses(e))
}

// misses reports whether clients miss a port of the service because it answers in some clusters only.
func (w *World) misses(e *discovery.Entry) bool {
	return len(e.Candidates) > 1 && slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool {
		return w.closed[c.Cluster] != "" && len(c.Service.Ports) > 1
	}) && w.Decider.Decide(e).NeedsVirtualIP()
}

// Needed reports whether a gateway of another cluster listens on another port than the service,
// whether the other clusters have different ports, or whether clients want to keep one of several
// addresses. It looks at the records alone, so the result does not depend on the health of gateways.
// Clusters behind a tunnel don't count.
func Needed(viewer *discovery.Viewer, records []*discovery.Cluster, e *discovery.Entry) bool {
	var common []port
	first, addresses := true, 0
	for _, c := range e.Candidates {
		record := discovery.FindCluster(records, c.Cluster)
		if c.Cluster == viewer.Cluster || record == nil || c.Service.Tunnel && !record.SharesNetwork(viewer.Network) {
			continue
		}
		direct, gateways := record.SharesNetwork(viewer.Network) && len(c.Service.Endpoints) > 0, record.GatewaysFor(c.Service)
		if !direct && len(gateways) == 0 {
			continue
		}
		ports := make([]port, 0, 8)
		for j := range c.Service.Ports {
			p := &c.Service.Ports[j]
			switch {
			case direct:
			case p.NoGateway:
				continue
			case slices.ContainsFunc(gateways, func(g discovery.Gateway) bool { return g.PortFor(p) != p.Port }):
				return true
			}
			if !p.Metrics() {
				ports = append(ports, port{p.Protocol, p.Port})
			}
		}
		if !first && !samePorts(common, ports) {
			return true
		}
		common, first = ports, false
		if direct {
			addresses += len(c.Service.Endpoints)
			continue
		}
		for i := range gateways {
			addresses += max(len(gateways[i].Addresses), 1)
		}
	}
	return addresses > 1 && answer.WantsAffinity(viewer, e)
}

// samePorts reports whether two lists without doubles have the same ports.
func samePorts(x, y []port) bool {
	return len(x) == len(y) && !slices.ContainsFunc(x, func(p port) bool { return !slices.Contains(y, p) })
}
