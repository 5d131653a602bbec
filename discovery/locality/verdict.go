package locality

import (
	"cmp"
	"fmt"
	"slices"
)

// Verdict is the decision about one candidate. A candidate is in if it gets answers, on standby if it could serve but
// others are preferred, and out otherwise.
type Verdict struct {
	// Tier is the kind of the candidate's tier. TierOut means that it is not eligible now.
	Tier Tier
	// Priority is the place of its tier, less than MaxPriorities. Lower ones are used first.
	// SRV records of standbys have this priority. It is not the same as Candidate.Priority.
	Priority int
	// Weight is its weight inside its tier, 0 if it is out.
	Weight uint64
	// Share is its part of all answers, 0 to 1. It is greater than 0 if the candidate is in.
	Share float64
	// In reports whether it gets any answers now.
	In bool
	// Stale reports that the candidate's record may be outdated. Answers with this candidate
	// are marked (Extended DNS Error 3). It is false if the candidate is out.
	Stale bool
	// Band is its latency band, for the next decision.
	Band Band
	// Reason is the rule that decided. Detail adds specifics, such as the matching pattern or the latency band.
	// Rule returns both as text.
	Reason Reason
	Detail string

	frozen    bool // stale, but not demoted, because most clusters' heartbeats stopped together
	keepsTier bool // missing heartbeats do not demote it; from Candidate.Health
	outranked bool // on standby because of its priority number
}

// setVerdicts completes each candidate's verdict. split has the load (the part of all answers) of each group of
// candidates. Without a distribute rule, a group is a tier: the clusters that are equally near.
func (d *decision) setVerdicts(split answerSplit) {
	firstLoaded := slices.IndexFunc(split.groups, func(g group) bool { return g.load > 0 })
	for i := range d.verdicts {
		v := &d.verdicts[i]
		place := &d.placements[i]
		if place.role == roleOut {
			*v = Verdict{Tier: TierOut, Band: v.Band, Reason: outReason(&d.candidates[i], place.impairment)}
			continue
		}

		// Every other candidate starts as a standby in its tier.
		v.Tier = d.order.tiers()[place.rank]
		v.Priority = place.rank
		v.Weight = d.weight(i)
		v.Reason = ReasonStandby

		switch {
		case place.role == roleOutranked:
			d.setOutranked(v, d.candidates[i].Priority)
		case place.role == roleSecondaryPorts: // the main port of its gateway is down
			v.Reason = ReasonPartly
		case split.basis == byDistributeRule:
			d.setDistributed(v, place, split)
		default:
			reason := ReasonSpill
			if place.rank == firstLoaded {
				reason = ReasonChosen
			}
			v.takeShare(split.groups[place.rank], reason, place.impairment)
			v.Detail = d.tierDetail(v, place)
		}
	}
}

// takeShare gives a candidate its part of its group's load, by weight. If the group has no load, the candidate stays on
// standby. If the candidate serves despite a serious problem, the verdict says that instead of the given reason.
func (v *Verdict) takeShare(g group, reason Reason, problem impairment) {
	if g.load == 0 {
		return
	}

	v.In = true
	v.Reason = cmp.Or(noAlternativeReason(problem), reason)
	v.Share = float64(g.load) / hundredPercent * (float64(v.Weight) / float64(g.weight))
}

// setDistributed completes the verdict of an eligible candidate under a distribute rule.
func (d *decision) setDistributed(v *Verdict, place *placement, split answerSplit) {
	if place.destination == noDestination {
		v.Reason = ReasonUnmatched
		return
	}

	v.takeShare(split.groups[split.groupIndex(place)], ReasonDistribute, place.impairment)
	v.Detail = d.destinations[place.destination].text

	// All clusters that the rule matches are in the first tier, so their weights must reflect the rule's percentages.
	v.Tier = TierDistribute
	v.Weight = split.basisPoints(place, v.Weight)
	v.Priority = 0
	if place.isDemoted { // it sends no heartbeats
		v.Priority = 1
	}
}

// setOutranked completes the verdict of a candidate that is on standby because its isthmus.dev/priority annotation is
// higher than that of the eligible clusters. Such candidates come after all tiers, in the order of their annotations.
func (d *decision) setOutranked(v *Verdict, annotation uint32) {
	var ahead []uint32 // the distinct annotations of the standbys that come before this one
	for _, c := range d.candidates {
		if c.Priority > d.eligible.priority && c.Priority < annotation && !slices.Contains(ahead, c.Priority) {
			ahead = append(ahead, c.Priority)
		}
	}

	v.Priority = min(len(d.order.tiers())+len(ahead), MaxPriorities-1)
	v.outranked = true
	v.Detail = fmt.Sprintf("isthmus.dev/priority: %d", annotation)
}
