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

// seemsLost reports whether a candidate's heartbeats have stopped, and nothing of its cluster replies. Package
// route then sets this evidence, but leaves it to applyMissingHeartbeats whether the candidate is down.
func seemsLost(c locality.Candidate) bool { return c.Health.Evidence == pathhealth.ByHeartbeats }

// hasLiveExport reports whether clients have an export to fail over to: one that is not drained, has serving endpoints,
// is reachable, and is not merely assumed to be up.
func (s *state) hasLiveExport(e *discovery.Entry) bool {
	for i, path := range s.view.Resolve(nil, e) {
		c := s.candidateOf(e.Candidates[i], path.Reach, &path)
		isDrained := c.Spare
		hasEndpoints := e.Candidates[i].Service.Serving() > 0
		isMainPortDown := c.Reach.Remote() && c.Gateway == locality.GatewayPartly
		isReachable := c.Reach.OK() && !c.IsDown() && !isMainPortDown
		if !isDrained && hasEndpoints && isReachable && !s.isUncheckedInLostCluster(c) {
			return true
		}
	}
	return false
}

// isUncheckedInLostCluster reports whether a candidate's cluster is down as a whole, and no health check covers the
// candidate itself. An export with `check: none` then stays in the answers, but is no place to fail over to.
func (s *state) isUncheckedInLostCluster(c locality.Candidate) bool {
	verdict := s.health[c.Cluster].verdict
	isClusterDown := verdict != nil && verdict.Cluster == pathhealth.Down
	isUnchecked := c.Health.Evidence == pathhealth.NoEvidence || c.Health.Evidence == pathhealth.ByHeartbeats
	return isClusterDown && isUnchecked
}
