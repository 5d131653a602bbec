package locality

import (
	"slices"
	"sort"
)

// This file picks the cluster for one answer. The 64-bit numbers are cut into one range for each candidate that gets
// answers: with shares of 75 % and 25 %, a random number in the lower three quarters picks the first.

// Plan is the routing decision for one service and one viewer. It is immutable. The zero Plan has no candidates.
type Plan struct {
	// Verdicts are in the order of the candidates.
	Verdicts []Verdict

	chosen []int // the indexes of the candidates that are in (get answers), sorted by group and name
	// bounds are the upper ends of the chosen candidates' ranges in the space of 64-bit numbers. The last range needs
	// none.
	bounds       []uint64
	affinityKeys []affinityKey // for each chosen candidate, nil without affinity
}

// Empty reports whether no candidate is in.
func (p *Plan) Empty() bool { return len(p.chosen) == 0 }

// Pick returns the index of a candidate, or -1 if none is in. If r is a uniform random number,
// the probability of each candidate is its share. Pick does not allocate.
func (p *Plan) Pick(r uint64) int {
	if len(p.chosen) == 0 {
		return -1
	}
	return p.chosen[sort.Search(len(p.bounds), func(i int) bool { return r < p.bounds[i] })]
}

// Without returns the plan for the traffic that one candidate does not get. The others keep their proportions, which
// they would not in a decision without that candidate: its neighbours would inherit its share.
func (p *Plan) Without(candidate int) *Plan {
	rest := &Plan{Verdicts: slices.Clone(p.Verdicts)}
	rest.Verdicts[candidate].In = false
	rest.Verdicts[candidate].Share = 0

	var total float64
	for n, i := range p.chosen {
		if i == candidate {
			continue
		}
		total += p.Verdicts[i].Share
		rest.chosen = append(rest.chosen, i)
		if p.Affine() {
			rest.affinityKeys = append(rest.affinityKeys, p.affinityKeys[n])
		}
	}

	// Scale the remaining shares up to a sum of 1. Each candidate's range begins where the previous one ends.
	var sum float64
	for n, i := range rest.chosen {
		if n > 0 {
			end := min(uint64(sum*fullLoad), fullLoad-1)
			rest.bounds = append(rest.bounds, end*rangePerLoad)
		}
		rest.Verdicts[i].Share /= total
		sum += rest.Verdicts[i].Share
	}
	return rest
}

// rangePerLoad scales a load below fullLoad to the space of 64-bit numbers.
// A load is a fraction of all answers in fixed point, with fullLoad for 100 %.
const rangePerLoad = 1 << 64 / fullLoad

// assignRanges gives each chosen candidate a range of 64-bit numbers in proportion to its share.
// Each group (usually a tier) already has a range, which its candidates divide by weight.
func (p *Plan) assignRanges(d *decision) {
	if len(p.chosen) < 2 {
		return
	}

	p.bounds = make([]uint64, 0, len(p.chosen)-1)
	var weightSoFar uint64 // within the current group
	for n, i := range p.chosen[:len(p.chosen)-1] {
		groupIndex := d.placements[i].group
		if n > 0 && groupIndex != d.placements[p.chosen[n-1]].group {
			weightSoFar = 0
		}
		weightSoFar += d.weight(i)

		g := d.groups[groupIndex]
		// end is less than fullLoad, because it is rounded down and another candidate follows.
		end := g.begin + scale(g.load, weightSoFar, g.weight)
		p.bounds = append(p.bounds, end*rangePerLoad)
	}
}
