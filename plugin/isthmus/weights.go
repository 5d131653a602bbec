package isthmus

import (
	"cmp"
	"math"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// SRV, SVCB and HTTPS records carry the result of routing, not its inputs. All selected clusters have one priority,
// even if they are in several tiers, and their weights are their shares. Standbys, which get no traffic while the
// selected clusters serve it, follow tier by tier. A tier is a group of equally near clusters.

const (
	// servingWeight is the sum of the SRV weights at the first priority. HAProxy divides weights by 256, so it would
	// take all small ones for equal.
	servingWeight = math.MaxUint16
	// maxStandbyWeight is what the SRV weights at each later priority are scaled down to. HAProxy ignores priorities, and gives
	// such a target the least traffic that it can, 1/256 of that of the selected clusters. With weight 0, it could not
	// fail over by its own health checks.
	maxStandbyWeight = 255
	// equalWeight is the weight of SRV records that carry no shares, as in CoreDNS's kubernetes plugin.
	equalWeight = 100
	// roundingError keeps a weight that is a whole number from being rounded down to the next one.
	roundingError = 1e-6
)

// standing is a cluster's priority and share among the targets of an answer.
type standing struct {
	priority int
	// share is relative to the other clusters with that priority, in the unit of locality.Verdict.Weight.
	share float64
}

// nearestSelected returns the verdict of a selected cluster in the nearest tier, or nil if the plan is empty.
func nearestSelected(plan *locality.Plan) (nearest *locality.Verdict) {
	for i := range plan.Verdicts {
		v := &plan.Verdicts[i]
		isNearer := nearest == nil || v.Priority < nearest.Priority
		if v.In && isNearer {
			nearest = v
		}
	}
	return nearest
}

// standingOf returns the standing of a cluster that is selected or on standby. nearest is from nearestSelected.
func standingOf(v, nearest *locality.Verdict) standing {
	if !v.In {
		// A standby keeps the priority of its tier, usually a later one. If it is on standby because its gateway is up on
		// secondary ports only (say 5432, but not 443), it thus keeps its part of the traffic to those ports.
		return standing{priority: v.Priority, share: float64(v.Weight)}
	}

	// Such a standby may have the same priority as the selected clusters, so their shares (0 to 1) are scaled to its
	// unit: nearest keeps its own Weight, and a cluster with half of nearest's Share gets half of that.
	return standing{priority: nearest.Priority, share: v.Share / nearest.Share * float64(nearest.Weight)}
}

// assignWeights sets the SRV weights of targets. If no selected cluster has the queried port, the nearest standbys
// serve it, and get the large weights.
func assignWeights(targets []srvTarget) {
	var totals [locality.MaxPriorities]float64 // the sum of the shares at each priority
	first := len(totals)                       // the lowest priority in use
	for i := range targets {
		totals[targets[i].priority] += targets[i].share
		first = min(first, targets[i].priority)
	}

	for i := range targets {
		t := &targets[i]
		sum := float64(servingWeight)
		if t.priority != first {
			sum = min(totals[t.priority], maxStandbyWeight)
		}

		// The targets of a priority divide sum by share, rounded down so that their weights add up within 16 bits.
		// No weight becomes 0, which means "a very small chance of being selected" (RFC 2782).
		t.weight = uint16(max(1, sum*t.share/totals[t.priority]+roundingError))
	}
}

// stickTo gives all weight to the targets with one name, if there are any, for a client with affinity.
func stickTo(targets []srvTarget, name string) {
	ports := 0
	for i := range targets {
		if targets[i].name == name {
			ports++
		}
	}
	if ports == 0 {
		return
	}

	for i := range targets {
		t := &targets[i]
		t.weight = 0
		if t.name == name {
			t.weight = uint16(servingWeight / ports)
			t.order = 0
		}
	}
}

// sortTargets orders targets by priority, and shuffles those of one priority: srv.go draws each order at random, so
// that a target comes first in proportion to its share.
func sortTargets(targets []srvTarget) {
	slices.SortFunc(targets, func(x, y srvTarget) int {
		return cmp.Or(cmp.Compare(x.priority, y.priority), cmp.Compare(x.order, y.order))
	})
}

// spreadFirstPriority gives consecutive priorities to the sorted targets at the first one, and moves the others back.
// SVCB and HTTPS records have no weight: clients choose evenly within a priority (RFC 9460 section 2.4.1). With the
// shuffle as priorities, the shares apply across answers, as they do for addresses.
func spreadFirstPriority(targets []srvTarget) {
	first := targets[0].priority
	shift := 0
	for i := range targets {
		if i > 0 && targets[i].priority == first {
			shift++
		}
		targets[i].priority += shift
	}
}
