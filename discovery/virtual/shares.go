package virtual

import (
	"maps"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/shareip"
)

// This file selects and plans the virtual IPs of package shareip.

// addShareIPs selects the missing ones, for all clusters of a service or for none. Names work without them, so they come last, and
// leave half of the limit to the others. Shares depend on health, so each selection looks at them again.
func (s *selection) addShareIPs() {
	room := s.Limit / 2
	if s.Loopback || len(s.selected) >= room {
		return
	}

	for _, service := range slices.Sorted(maps.Keys(s.selected)) {
		if missing := s.missingShareIPs(service); len(s.selected)+len(missing) <= room {
			for _, key := range missing {
				s.add(key)
			}
		}
	}
}

func (s *selection) missingShareIPs(service discovery.Key) (missing []discovery.Key) {
	e := s.Table.Lookup(service)
	if e == nil || len(e.Candidates) < 2 || s.selected[service].viaTunnel() {
		return nil
	}
	shares := s.Decider.Decide(e).Shares()
	if !shares.NeedIPs() || len(shares.Clusters) > maxRoutes {
		return nil
	}

	for _, cluster := range shares.Clusters {
		key := shareip.Key(cluster, service)
		if _, has := s.selected[key]; !has && len(key) <= answer.MaxMemberKey {
			missing = append(missing, key)
		}
	}
	return missing
}

// preferCluster takes from the other clusters each port and IP family that one cluster serves.
func (p *Plan) preferCluster(cluster string) {
	served := map[bool]map[port]uint16{} // for IPv6 and IPv4
	for _, r := range p.routes {
		if r.cluster == cluster {
			served[r.v6] = r.ports
		}
	}

	var kept []gatewayRoute
	for _, r := range p.routes {
		if r.cluster != cluster {
			r.ports = maps.Clone(r.ports) // the routes of both families share the map
			maps.DeleteFunc(r.ports, func(at port, _ uint16) bool { return served[r.v6][at] != 0 })
		}
		if len(r.ports) > 0 {
			kept = append(kept, r)
		}
	}
	p.routes = kept
}

// isDrawn reports whether DNS returns a cluster's share IP, or will once that cluster has recovered.
func (w *World) isDrawn(cluster string, e *discovery.Entry) bool {
	d := w.Decider.Decide(e)
	i := d.Index(cluster)
	return i >= 0 && d.Shares().AreDrawn() && d.All.Verdicts[i].Reason != locality.ReasonUnmatched
}
