package serving

import (
	"cmp"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/routing/httprule"
)

// addRule adds the backends of the query's rule. x are the exports of the requested service, and own is the template.
func (d *decision) addRule(x *Exports, own Backend) {
	all := d.query.Rule.Destinations()
	hasWeights := slices.ContainsFunc(all, func(to httprule.Destination) bool { return to.Weight > 0 })
	for i, to := range all {
		own.Standby = to.Weight == 0 && (hasWeights || i > 0)
		if to.Local {
			to.Cluster = x.Viewer.Cluster
		}
		exports, b := d.resolveDestination(x, own, to)
		b.Pinned = to.Cluster != "" || to.Region != ""
		b.Splits = (to.Local || !b.Pinned) && exports.maySplit()
		before := len(d.Backends)
		if exports != nil {
			d.addLeg(exports, b, to.Weight, func(e *Export) bool { return to.Selects(e.Candidate.Cluster, e.Candidate.Locality.Region) })
		}
		if len(d.Backends) == before {
			b.Cluster, b.Obstacle = to.Cluster, NotExported
			d.Backends = append(d.Backends, b)
		}
	}
	d.addFallbacks(x, own, all)
}

// addFallbacks adds the remote clusters of the destinations that prefer the local one. They are standbys while the route has a
// destination that is as good. Otherwise they share the traffic by the weights of their destinations.
func (d *decision) addFallbacks(x *Exports, own Backend, all []httprule.Destination) {
	routeRank, firstLeg := d.BestRank(), len(d.legs)
	if routeRank == RankDrained { // it can serve, and a rule may be the way to reach a cluster with weight 0
		return
	}
	own.Standby = true
	var weights []uint32
	for _, to := range all {
		if !to.Local {
			continue
		}
		if exports, b := d.resolveDestination(x, own, to); exports != nil {
			b.Splits = exports.maySplit()
			d.addLeg(exports, b, 0, func(e *Export) bool { return !exports.IsLocal(e) })
			weights = append(weights, to.Weight)
		}
	}
	if d.BestRank() < routeRank {
		for i, weight := range weights {
			d.legs[firstLeg+i].weight = weight
		}
	}
}

// resolveDestination returns the exports of a destination, which may be nil, and the template for its backends.
func (d *decision) resolveDestination(x *Exports, b Backend, to httprule.Destination) (*Exports, Backend) {
	if service := discovery.Key(to.Service); service != "" && service != b.Target.Service {
		b.Target = Target{Service: service, WithLocal: true}
	}
	b.Subset = to.Subset
	if !to.AllPods {
		b.Target.Subset = to.Subset
	}
	if b.Target != d.query.Target {
		x = d.Source.Exports(b.Target)
	}
	b.Port.Number = cmp.Or(to.Port, b.Port.Number)
	return x, b
}
