package locality

import "github.com/isthmus-dns/isthmus/discovery"

// The terms of a decision:
//
//   - A tier has the clusters that are equally near to the viewer, such as those in its zone.
//   - A rank is a tier's place in the order of preference. By default: 0 local cluster, 1 zone, 2 region, 3 other.
//   - A portion is one entry of a distribute rule, such as "us-west1/*: 80". Such a rule overrides the tiers.
//   - A group has the candidates that share one fraction of the answers: those of a tier, or of a portion.
//   - An admission level says how fit a candidate is for traffic. Only those at the best level present are eligible.
//   - A load is a group's fraction of all answers. A share is one candidate's: its part of the load, by weight.
//   - Candidate.Priority is the owner's isthmus.dev/priority, and applies before the tiers. A candidate is "outranked"
//     if its number is higher than that of those which serve. Verdict.Priority is different: it is normally the rank.

// Decide assigns each candidate to a tier and divides the answers among the eligible candidates. The policy is the
// service's, compiled from viewer.Routing. The order of the candidates affects only the order of the verdicts.
//
// A candidate that an operator has drained (Spare), or whose gateway is down or not checked yet, gets traffic only if
// there is no better one. One with Drained set never does: the decision is made as if it did not exist.
func Decide(viewer discovery.Viewer, policy Policy, candidates []Candidate) *Plan {
	p := &Plan{Verdicts: make([]Verdict, len(candidates))}
	if len(candidates) == 0 {
		return p
	}

	d := decision{
		portions:   policy.distributeFrom(viewer.Locality),
		spillBelow: DefaultSpillBelow,
		candidates: candidates,
		verdicts:   p.Verdicts,
		placements: make([]placement, len(candidates)),
	}
	if policy.rules.SpillBelow != nil {
		d.spillBelow = *policy.rules.SpillBelow
	}
	hasDistributeRule := d.portions != nil
	d.order = newTierOrder(viewer, &policy, hasDistributeRule)

	d.placeCandidates()
	d.selectEligible()
	d.assignShares()

	p.setVerdicts(&d)
	p.assignRanges(&d)
	if policy.rules.Affinity == AffinityClient {
		p.prepareAffinity(candidates)
	}
	return p
}

// decision is the working state of Decide.
type decision struct {
	// From the viewer and its policy.
	order      tierOrder
	portions   []portion // of the distribute rule that applies; nil without one
	spillBelow uint32    // with a lower percentage of ready endpoints, a group passes traffic on to others

	// One index means the same cluster in all three lists.
	candidates []Candidate
	verdicts   []Verdict
	placements []placement

	// Set by selectEligible.
	admitted       admission // the level of the eligible candidates
	activePriority uint32    // their Candidate.Priority

	// Set by assignShares.
	groups      []group // one for each tier or, if distributed, two for each portion: regular and demoted
	distributed bool    // the distribute rule has set the shares, instead of the tiers
}

// placement is a candidate's tier, group and eligibility.
type placement struct {
	admission admission
	unusable  Reason // why the candidate is ineligible regardless of the others, or ReasonNone
	rank      int    // the index of its tier in decision.order, unless a distribute rule places it
	portion   int    // an index into decision.portions, or noPortion
	isDemoted bool   // it is one tier lower than usual, because it sends no heartbeats
	group     int    // an index into decision.groups, or noGroup
}

// A candidate that no pattern of a distribute rule matches has neither a portion nor, under that rule, a group.
const (
	noPortion = -1
	noGroup   = -1
)

// placeCandidates finds the tier and the admission level of each candidate. Unusable candidates get a tier too,
// because their endpoints count towards its health.
func (d *decision) placeCandidates() {
	for i := range d.candidates {
		c := &d.candidates[i]

		// Silent and Frozen clusters both send no heartbeats. A Frozen one stopped together with most others, so the
		// fault is probably local, and only a Silent one is demoted.
		isRemote := !isLocal(d.order.viewer, c)
		isSilent := isRemote && c.Freshness == Silent

		v := &d.verdicts[i]
		v.Band = NextBand(c.Band, c.RTT) // its range of round-trip times, for tiers by latency
		v.Stale = isRemote && c.Freshness != Fresh
		v.frozen = isRemote && c.Freshness == Frozen
		v.keepsTier = c.Health.KeepsTier

		place := &d.placements[i]
		place.isDemoted = isSilent && !v.keepsTier
		place.rank = d.order.rankOf(c, v.Band)
		if place.isDemoted {
			place.rank++
		}
		place.portion = matchPortion(d.portions, c.Locality)

		place.unusable = c.unusableReason()
		place.admission = c.admission(isSilent)
		if place.unusable != ReasonNone {
			place.admission = never
		}
	}
}
