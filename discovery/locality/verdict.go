package locality

import (
	"cmp"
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

// setVerdicts makes the verdicts from the loads of the groups, and lists the candidates that are in.
// A group is usually a tier (equally near clusters), and its load is its part of all answers, out of fullLoad.
//
// A candidate's admission level grades its fitness for traffic. d.admits accepts the candidates at the best level
// present (d.admitted), unless the Candidate.Priority in use (d.activePriority) outranks theirs.
func (p *Plan) setVerdicts(d *decision) {
	nearest := slices.IndexFunc(d.groups, func(g group) bool { return g.load > 0 })
	for i := range p.Verdicts {
		place := &d.placements[i]
		isFitToServe := place.admission <= d.admitted // lower levels are better
		if d.isOutranked(i) && isFitToServe {         // only its isthmus.dev/priority keeps it from serving
			d.setOutranked(i)
			continue
		}

		// A gateway that is partly up stays on standby, so that SRV records can point to the ports that are up.
		// That does not apply if an operator has drained the cluster (Spare).
		c := &d.candidates[i]
		servesSomePorts := place.admission == partlyUp && !c.Spare && c.Priority == d.activePriority
		if !d.admits(i) && !servesSomePorts {
			p.Verdicts[i] = Verdict{Tier: TierOut, Band: p.Verdicts[i].Band, Reason: d.outReason(i)}
			continue
		}

		d.setVerdict(i, nearest)
		if p.Verdicts[i].In {
			p.chosen = append(p.chosen, i)
		}
	}

	// By name, because a plan must not depend on the order of the candidates.
	slices.SortFunc(p.chosen, func(a, b int) int {
		return cmp.Or(cmp.Compare(d.placements[a].group, d.placements[b].group),
			cmp.Compare(d.candidates[a].Cluster, d.candidates[b].Cluster))
	})
}

// setVerdict fills in the verdict of a candidate that is in or on standby. nearest is the first group with a load.
func (d *decision) setVerdict(i, nearest int) {
	place := &d.placements[i]
	v := &d.verdicts[i]
	v.Priority = place.rank
	v.Weight = d.weight(i)
	v.Reason = ReasonStandby

	var g group
	if place.group != noGroup {
		g = d.groups[place.group]
	}
	if g.load > 0 && d.admits(i) {
		v.In = true
		v.Reason = d.inReason(place.group == nearest)
		v.Share = float64(g.load) / fullLoad * (float64(v.Weight) / float64(g.weight))
	}

	switch {
	case !d.admits(i): // the only ineligible candidates that get here are partly up
		v.Reason = ReasonPartly
	case !d.distributed:
		v.Detail = d.tierDetail(v, place)
	case place.portion == noPortion: // no pattern of the distribute rule matches it
		v.Reason = ReasonUnmatched
	default:
		// Each portion (a pattern of the distribute rule, with its percentage) has two adjacent groups. So the
		// remainder is 0 for regular clusters, and 1 for those demoted for missing heartbeats: the first two tiers.
		v.Priority = place.group % groupsPerPortion
		v.Weight = d.portionWeight(place, v.Weight)
		v.Detail = d.portions[place.portion].text
	}
	v.Tier = d.order.tiers()[v.Priority]
}
