package isthmus

import (
	"cmp"
	"math"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// SRV, SVCB and HTTPS records carry the result of routing, not its inputs. All selected clusters have one priority,
// even if they are in several tiers, and their weights are their shares. Standbys follow, tier by tier.

const (
	// servingWeight is the sum of the SRV weights at the first priority. HAProxy divides weights by 256, so it would
	// take all small ones for equal.
	servingWeight = math.MaxUint16
	// maxStandbyWeight is what the SRV weights at each later priority are scaled down to. HAProxy ignores priorities, and gives
	// such a target the least traffic that it can, 1/256 of that of the selected clusters. With weight 0, it could not
	// fail over by its own health checks.
	maxStandbyWeight = 255
	// roundingError keeps a weight that is a whole number from being rounded down to the next one.
	roundingError = 1e-6
)

// standing is the place of a cluster among the targets of an answer.
type standing struct {
	priority int
	// share is relative to the other clusters with that priority, in the unit of locality.Verdict.Weight.
	share float64
}

// nearestSelected returns the verdict of a selected cluster in the nearest tier, or nil if the plan is empty.
func nearestSelected(plan *locality.Plan) (nearest *locality.Verdict) {
	for i := range plan.Verdicts {
		if v := &plan.Verdicts[i]; v.In && (nearest == nil || v.Priority < nearest.Priority) {
			nearest = v
		}
	}
	return nearest
}

// standingOf returns the standing of a cluster that is selected or on standby. A standby keeps its tier. That is a later
// one, unless its gateway is up on secondary ports only: it then keeps its part of the traffic to those ports.
func standingOf(v, nearest *locality.Verdict) standing {
	if !v.In {
		return standing{priority: v.Priority, share: float64(v.Weight)}
	}
	return standing{priority: nearest.Priority, share: v.Share / nearest.Share * float64(nearest.Weight)}
}

// assignWeights sets the SRV weights of targets. If no selected cluster has the queried port, the nearest standbys
// serve it, and get the large weights.
func assignWeights(all []srvTarget) {
	var totals [locality.MaxPriorities]float64
	first := len(totals)
	for i := range all {
		totals[all[i].priority] += all[i].share
		first = min(first, all[i].priority)
	}
	for i := range all {
		t := &all[i]
		sum := float64(servingWeight)
		if t.priority != first {
			sum = min(totals[t.priority], maxStandbyWeight)
		}
		// Rounding two halves up would make their sum overflow 16 bits. No weight becomes 0, which means "a very small
		// chance of being selected" (RFC 2782).
		t.weight = uint16(max(1, sum*t.share/totals[t.priority]+roundingError))
	}
}

// stickTo gives all weight to the targets with one name, if there are any, for a client with affinity.
func stickTo(all []srvTarget, target string) {
	ports := 0
	for i := range all {
		if all[i].target == target {
			ports++
		}
	}
	if ports == 0 {
		return
	}
	for i := range all {
		t := &all[i]
		t.weight = 0
		if t.target == target {
			t.weight = uint16(servingWeight / ports)
			t.order = 0
		}
	}
}

// sortTargets orders targets by priority, and then by their weighted shuffle.
func sortTargets(all []srvTarget) {
	slices.SortFunc(all, func(x, y srvTarget) int {
		return cmp.Or(cmp.Compare(x.priority, y.priority), cmp.Compare(x.order, y.order))
	})
}

// rankServing gives each of the sorted targets at the first priority one of its own, and moves the others back. SVCB
// and HTTPS records have no weight, and clients choose evenly among those of one priority (RFC 9460 section 2.4.1). So
// the shares apply across answers, as they do for addresses.
func rankServing(all []srvTarget) {
	first, rank := all[0].priority, -1
	for i := range all {
		if all[i].priority == first {
			rank++
		}
		all[i].priority += rank
	}
}
