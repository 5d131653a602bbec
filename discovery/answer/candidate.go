package answer

import (
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// A candidate is what package locality needs to know about one export: its location, its endpoints and its health.

// Candidates returns what Decide passes to package locality, in the entry's order, or nil until the clients' location
// is known.
func (d *Decider) Candidates(e *discovery.Entry) (candidates []locality.Candidate) {
	if s := d.current(); s != nil {
		_, candidates = s.buildRoutes(e, s.view.Resolve(nil, e))
	}
	return candidates
}

// buildRoutes returns the route to each cluster that exports a service, and that cluster as a candidate.
func (s *state) buildRoutes(e *discovery.Entry, paths []route.Route) ([]Route, []locality.Candidate) {
	routes := make([]Route, len(e.Candidates))
	candidates := make([]locality.Candidate, len(e.Candidates))
	hasClosedPorts := false
	for i := range paths {
		routes[i] = routeOf(&paths[i])
		candidates[i] = s.candidateOf(e.Candidates[i], routes[i].Reach, &paths[i])
		hasClosedPorts = hasClosedPorts || routes[i].closedPorts != nil
	}

	// These steps compare the clusters, so they need all candidates.
	countServing(e, candidates)
	s.applyMissingHeartbeats(e, candidates)
	if hasClosedPorts {
		reopenUniquePorts(e, routes, candidates) // a port that seems down stays in use if no other cluster serves it
	}
	return routes, candidates
}

// candidateOf returns an export as a candidate, with the health and the lowest round-trip time of its hops: the
// addresses of its gateways or tunnel.
func (s *state) candidateOf(export discovery.Candidate, reach locality.Reach, path *route.Route) locality.Candidate {
	c := s.view.Record(export.Cluster)
	service := export.Service
	out := locality.Candidate{
		Cluster:   c.Name,
		Locality:  c.Locality,
		Ready:     service.Ready(),
		Total:     service.Total(),
		Weight:    service.Weight,
		Reach:     reach,
		Freshness: s.liveness.Freshness(c.Name),
		Spare:     c.Drained || service.Drained, // used only if no other cluster can serve
		Priority:  service.FailoverSettings().Priority,
		Holds:     service.HoldsClients(), // its failover delay keeps clients from other clusters
		Health:    path.Health,
	}

	for _, h := range path.Hops {
		out.Gateway = max(out.Gateway, h.Health) // the hops are equally healthy, or never checked
	}

	health := s.health[c.Name]
	out.RTT, out.Band = health.lowestLatency(path.Hops)

	// A cluster may have too many addresses to measure them all. The others count as being as near as its nearest.
	isExternal := service.Kind == discovery.KindExternal
	isJudgedByOtherGateways := path.Health.Evidence == pathhealth.ByPath
	if out.RTT == 0 && isJudgedByOtherGateways && !isExternal {
		out.RTT, out.Band = health.nearest, health.nearestBand
	}
	return out
}

// lowestLatency returns the lowest round-trip time and band (see clusterHealth) among the hops that were measured.
func (h clusterHealth) lowestLatency(hops []route.Hop) (lowestRTT time.Duration, lowestBand locality.Band) {
	for _, hop := range hops {
		if hop.RTT == 0 {
			continue // not measured
		}
		if lowestRTT == 0 || hop.RTT < lowestRTT {
			lowestRTT = hop.RTT
		}

		// A band cannot be computed from the time alone, because it also depends on the previous band.
		band := h.addresses[hop.Measured].band
		isLowest := lowestBand == locality.NoBand || band < lowestBand
		if band != locality.NoBand && isLowest {
			lowestBand = band
		}
	}
	return lowestRTT, lowestBand
}

// countServing matters for publishNotReadyAddresses, with which an endpoint is ready even if it is not serving, that
// is, if it fails its readiness probe. If any reachable cluster has a serving endpoint, only those count as ready.
// Otherwise all published ones do: the members of a new database find each other by name before any of them serves.
func countServing(e *discovery.Entry, candidates []locality.Candidate) {
	isAnyServing := false
	for i, c := range e.Candidates {
		if candidates[i].Reach.OK() && c.Service.Serving() > 0 {
			isAnyServing = true
			break
		}
	}
	if !isAnyServing {
		return
	}

	for i := range candidates {
		candidates[i].Ready = e.Candidates[i].Service.Serving()
	}
}
