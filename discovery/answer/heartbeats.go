package answer

import (
	"cmp"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// A cluster whose heartbeats have stopped is silent, and package locality prefers other clusters to it. If nothing in
// that cluster replies to health checks either, it seems lost. Both are weak evidence that its services are down.

// applyMissingHeartbeats marks the candidates that seem lost as down, provided that another cluster can serve. A service
// that may have a single writer, such as a database with failover priorities, never moves because of heartbeats.
func (s *state) applyMissingHeartbeats(e *discovery.Entry, candidates []locality.Candidate) {
	isSilent := func(c locality.Candidate) bool { return c.Freshness == locality.Silent }
	anySeemsLost := slices.ContainsFunc(candidates, seemsLost)
	if !anySeemsLost && !slices.ContainsFunc(candidates, isSilent) {
		return
	}

	// e may cover only some endpoints, such as one zone. Judge the whole service, so that all such entries agree.
	whole := cmp.Or(s.table.Lookup(e.Candidates[0].Service.Key()), e)
	mayHaveOneWriter := route.MayHaveOneWriter(whole)
	canFailOver := anySeemsLost && !mayHaveOneWriter && s.hasLiveExport(whole)

	// KeepsTier stops package locality from demoting a silent cluster. IsDown counts like a failed health check.
	for i, c := range candidates {
		health := &candidates[i].Health
		health.KeepsTier = health.KeepsTier || mayHaveOneWriter
		if canFailOver && seemsLost(c) {
			health.IsDown = true
		}
	}
}

// seemsLost reports whether a candidate's heartbeats have stopped, and nothing of its cluster replies.
func seemsLost(c locality.Candidate) bool { return c.Health.Evidence == pathhealth.ByHeartbeats }

// hasLiveExport reports whether an undrained cluster can serve a service, and is local, replies or sends heartbeats.
func (s *state) hasLiveExport(e *discovery.Entry) bool {
	for i, path := range s.paths.Resolve(nil, e) {
		c := s.candidateOf(e.Candidates[i], path.Reach, &path)
		isPartlyDown := c.Reach.Remote() && c.Gateway == locality.GatewayPartly
		canServe := c.Reach.OK() && e.Candidates[i].Service.Serving() > 0 && !c.IsDown() && !isPartlyDown

		// An export with `check: none` stays in even if its cluster seems lost, but is no place to fail over to.
		verdict := s.health[c.Cluster].verdict
		isClusterDown := verdict != nil && verdict.Cluster == pathhealth.Down
		isExportChecked := c.Health.Evidence > pathhealth.ByHeartbeats // all stronger evidence comes from checks
		isAlive := !isClusterDown || isExportChecked
		if canServe && isAlive && !c.Spare { // Spare means drained by an operator
			return true
		}
	}
	return false
}
