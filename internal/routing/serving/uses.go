package serving

import (
	"iter"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/routing/httprule"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// Ports returns a query for each port of a name. Where the tunnel routes requests, it is for one that has no special method, path
// or header.
func (w World) Ports(n Name) (all []Query) {
	x := w.Source.Exports(n.Target)
	add := func(port, exported Port) {
		q := Query{Name: n, Port: port}
		if x != nil && slices.Contains(x.PerRequest, exported) {
			q.Rule, q.RuleBy = w.defaultRule(n.Target)
		}
		all = append(all, q)
	}
	switch {
	case n.Importer != nil:
		for _, p := range n.Importer.Ports {
			if !p.Metrics() || len(n.Importer.Ports) == 1 { // its clients do not depend on that port
				add(PortOf(p.Port), Port{p.Exported, p.Protocol})
			}
		}
	case x != nil:
		for _, port := range x.ports() {
			add(port, port)
		}
	}
	if len(all) == 0 {
		add(Port{}, Port{})
	}
	return all
}

// ports returns the ports that clients can expect of a name.
func (x *Exports) ports() (all []Port) {
	hasPods := slices.ContainsFunc(x.All, func(e Export) bool { return e.Total > 0 })
	for i := range x.All {
		if hasPods && x.All[i].Total == 0 { // a cluster without Pods is no part of the service
			continue
		}

		translated := route.TranslatedPorts(x.All[i].Service)
		for _, p := range x.All[i].Service.Ports {
			port, isExtra := PortOf(p), p.Metrics() || translated[p] != 0
			if !slices.Contains(all, port) && !x.isOptional(port, isExtra) {
				all = append(all, port)
			}
		}
	}
	return all
}

// isOptional reports whether a port that only some clusters have is none of the name: it is an extra (for metrics, or
// translated), or DNS sends clients straight to a cluster without it. Status reports the second case as a difference between the clusters.
func (x *Exports) isOptional(port Port, isExtra bool) bool {
	return slices.ContainsFunc(x.All, func(e Export) bool {
		isDirect := !x.Resolves || x.IsLocal(&e) && !x.IncludesLocal
		getsClients := isDirect && e.Answers > 0
		return !e.HasPort(port) && (isExtra || getsClients)
	})
}

var usualRouting httprule.Rule

// defaultRule returns the rule for the requests that match no condition. The name of one cluster has no rules.
func (w World) defaultRule(t Target) (_ *httprule.Rule, by string) {
	for _, host := range w.Source.RequestRules()[string(t.Service)] {
		i := slices.IndexFunc(host.Rules, func(r httprule.Rule) bool { return len(r.Matches) == 0 })
		if i >= 0 && host.Alias == "" && t.Cluster == "" {
			return &host.Rules[i], host.By
		}
	}
	return &usualRouting, ""
}

// maxUses bounds the work for one name. A tenant can combine 128 ports with a thousand rules.
const maxUses = 256

// Uses returns the queries of Ports, followed by one for each other rule that requests to a port can match. isComplete is false if
// there are too many.
func (w World) Uses(n Name) (all []Query, isComplete bool) {
	ports := w.Ports(n)
	all = slices.Clone(ports)
	for _, port := range ports {
		if port.Rule == nil || n.Cluster != "" {
			continue
		}
		for rule, by := range w.rulesOf(n.Service) {
			if rule == port.Rule {
				continue
			}
			if len(all) >= maxUses {
				return all, false
			}
			q := port
			q.Rule, q.RuleBy = rule, by
			all = append(all, q)
		}
	}
	return all, true
}

// rulesOf yields the rules of a service that a request can get to, each with its object.
func (w World) rulesOf(service discovery.Key) iter.Seq2[*httprule.Rule, string] {
	return func(yield func(*httprule.Rule, string) bool) {
		for _, host := range w.Source.RequestRules()[string(service)] {
			for i := range host.Rules {
				if !yield(&host.Rules[i], host.By) {
					return
				}
				if len(host.Rules[i].Matches) == 0 {
					break
				}
			}
		}
	}
}

// HasAlternative reports whether another cluster could serve all clients of a service's .global name, with nothing against it.
func (w World) HasAlternative(service discovery.Key, cluster string) bool {
	ranking := w.Decide(Query{Name: Name{Target: Target{Service: service}, Global: true}, Without: []string{cluster}})
	return len(ranking.Usable()) > 0
}
