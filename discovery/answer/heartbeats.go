package answer

import (
	"cmp"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// weighHeartbeats decides what missing heartbeats mean for the candidates of a service. They are weak evidence, so they
// take a cluster out only if another one can serve, and never move a service that may have a single writer.
func (s *state) weighHeartbeats(e *discovery.Entry, candidates []locality.Candidate) {
	isSilent := func(c locality.Candidate) bool { return c.Freshness == locality.Silent }
	isAnyUnheard := slices.ContainsFunc(candidates, isUnheard)
	if !isAnyUnheard && !slices.ContainsFunc(candidates, isSilent) {
		return
	}

	// e may cover only some endpoints, such as one zone. Judge the whole service, so that all such entries agree.
	whole := cmp.Or(s.table.Lookup(e.Candidates[0].Service.Key()), e)
	mayHaveOneWriter := route.MayHaveOneWriter(whole)
	canFailOver := isAnyUnheard && !mayHaveOneWriter && s.hasLiveExport(whole)

	// KeepsTier stops package locality from demoting a silent cluster. IsDown counts like a failed health check.
	for i, c := range candidates {
		health := &candidates[i].Health
		health.KeepsTier = health.KeepsTier || mayHaveOneWriter
		if canFailOver && isUnheard(c) {
			health.IsDown = true
		}
	}
}

// isUnheard reports whether a candidate's heartbeats have stopped, and nothing of its cluster replies. In contrast,
// locality.Silent says only that the heartbeats have stopped.
func isUnheard(c locality.Candidate) bool { return c.Health.Evidence == pathhealth.ByHeartbeats }

// hasLiveExport reports whether an undrained cluster can serve a service, and is local, replies or sends heartbeats.
func (s *state) hasLiveExport(e *discovery.Entry) bool {
	for i, path := range s.paths.Resolve(nil, e) {
		c := s.candidateOf(e.Candidates[i], path.Reach, &path)
		isPartlyDown := c.Reach.Remote() && c.Gateway == locality.GatewayPartly
		canServe := c.Reach.OK() && e.Candidates[i].Service.Serving() > 0 && !c.IsDown() && !isPartlyDown

		// An export with `check: none` stays in even if its cluster seems lost, but is no place to fail over to.
		// Evidence is ordered by strength: anything above ByHeartbeats comes from checks.
		verdict := s.health[c.Cluster].verdict
		isAlive := verdict == nil || verdict.Cluster != pathhealth.Down || c.Health.Evidence > pathhealth.ByHeartbeats
		if canServe && isAlive && !c.Spare { // Spare means drained by an operator
			return true
		}
	}
	return false
}
