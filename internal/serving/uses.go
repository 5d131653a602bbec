package serving

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/httprule"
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
			add(PortOf(p.Port), Port{p.Exported, p.Protocol})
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
		for _, p := range x.All[i].Service.Ports {
			if port := PortOf(p); !slices.Contains(all, port) && !x.isOptional(p) {
				all = append(all, port)
			}
		}
	}
	return all
}

// isOptional reports whether a port that only some clusters have is none of the name: it is for metrics, or DNS sends clients
// straight to a cluster without it. Status reports the second case as a difference between the clusters.
func (x *Exports) isOptional(p discovery.Port) bool {
	return slices.ContainsFunc(x.All, func(e Export) bool {
		isDirect := !x.Resolves || x.IsLocal(&e) && !x.IncludesLocal
		return !e.HasPort(PortOf(p)) && (p.Metrics() || isDirect && e.Answers > 0)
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

// Routes returns a query of Ports, followed by one for each other rule that requests to its port can match.
func (w World) Routes(q Query) []Query {
	all := []Query{q}
	if q.Rule == nil || q.Cluster != "" {
		return all
	}
	for _, host := range w.Source.RequestRules()[string(q.Service)] {
		for i := range host.Rules {
			other := q
			other.Rule, other.RuleBy = &host.Rules[i], host.By
			if other.Rule != q.Rule {
				all = append(all, other)
			}
			if len(other.Rule.Matches) == 0 { // no request gets to the later ones
				break
			}
		}
	}
	return all
}

// HasAlternative reports whether another cluster could serve all clients of a service's .global name, with nothing against it.
func (w World) HasAlternative(service discovery.Key, cluster string) bool {
	verdict := w.Decide(Query{Name: Name{Target: Target{Service: service}, Global: true}, Without: []string{cluster}})
	return len(verdict.Usable()) > 0
}
