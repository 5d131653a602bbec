package locality

import (
	"math"
	"math/bits"

	"github.com/isthmus-dns/isthmus/discovery"
)

// This file is the step of Decide that divides the answers among the tiers: sets of equally near clusters, ranked from
// the nearest. A tier with too few ready endpoints spills a part of its traffic to the next.
// For example, with spillBelow at 50 %, a tier with 2 of 10 endpoints ready has a "health" of 20 / 50. It keeps 40 % of
// the answers, and a healthy next tier gets 60 %.

// fullLoad represents 100 % of the answers in fixed point. Sums are exact, so no tier gets traffic from a rounding
// error and the order of the candidates does not matter.
const fullLoad = 1 << 62

// DefaultSpillBelow is the percentage of ready endpoints that a group needs to keep its whole
// load. With 50 % it keeps its load during a rolling update that doubles the Pods, and while
// one of two Pods crashes.
const DefaultSpillBelow = 50

// group is a set of candidates that share a load, which is a fraction of all answers. Without a distribute rule, each
// tier is one group.
type group struct {
	healthy     uint64 // the ready endpoints of its eligible candidates
	total       uint64 // the reachable endpoints of its candidates, ready or not
	weight      uint64 // the sum of the eligible candidates' weights
	begin, load uint64 // the start and the length of its range of the answers, in units of 1/fullLoad
}

// assignShares divides the answers among the tiers, the nearest first, unless a distribute rule divides them.
func (d *decision) assignShares() {
	d.distributed = d.applyDistributeRule()
	if d.distributed {
		return
	}

	d.buildGroups(len(d.order.tiers()), func(place *placement) int { return place.rank })
	spill(d.groups, 0, fullLoad, d.spillBelow)
}

// buildGroups makes n groups and adds each candidate to its group.
func (d *decision) buildGroups(n int, groupOf func(*placement) int) {
	d.groups = make([]group, n)
	for i := range d.candidates {
		c := &d.candidates[i]
		place := &d.placements[i]
		place.group = groupOf(place)

		// A candidate that is left out on purpose, or is not checked yet, does not lower its tier's health.
		// The level drained is an operator's drain (c.Spare), whereas c.Drained treats the cluster as absent.
		isPassedOver := !d.admits(i) && (place.admission == unchecked || place.admission == drained)
		if place.group == noGroup || c.Drained || isPassedOver || c.Priority != d.activePriority {
			continue
		}

		g := &d.groups[place.group]
		g.total += c.reachableEndpoints()
		if d.admits(i) {
			ready, _ := c.endpoints()
			g.healthy += ready
			g.weight += d.weight(i)
		}
	}
}

// reachableEndpoints returns how many of a candidate's endpoints count towards its group's total. They count if
// clients can reach them, or probably will again: the gateway is down, its host name is not resolved yet, or no
// endpoint is ready. If permanently unreachable endpoints counted, their tier would spill traffic forever.
func (c *Candidate) reachableEndpoints() uint64 {
	ready, total := c.endpoints()
	lacksAddress := c.Reach == NoAddress && ready > 0
	if c.Reach == NoGateway || c.Reach == NoHost || c.Reach == Refused || lacksAddress {
		return 0
	}
	return total
}

// weight returns a candidate's weight inside its group: the sum of the weights of its ready
// endpoints. The last limit keeps the sum of all candidates within 64 bits.
func (d *decision) weight(i int) uint64 {
	c := &d.candidates[i]
	ready, _ := c.endpoints()
	w := ready * uint64(min(max(c.Weight, 1), discovery.MaxWeight))
	return min(w, math.MaxInt64/uint64(len(d.candidates)))
}

// health returns the part of its load that a group keeps, from 0 to fullLoad:
//
//	health(P) = min(100 %, healthy(P) / total(P) / spillBelow)
//
// It is rounded up, so that the healths of groups which are just enough sum to fullLoad. With
// a spillBelow of 0, one ready endpoint is enough.
func health(healthy, total uint64, spillBelow uint32) uint64 {
	num := 100 * healthy
	den := uint64(spillBelow) * total
	if num >= den {
		return fullLoad * min(healthy, 1) // 0 without a healthy endpoint
	}

	hi, lo := bits.Mul64(num, fullLoad)
	q, r := bits.Div64(hi, lo, den) // hi < den since num < den
	return q + min(r, 1)
}

// scale returns x × num / den, rounded down. The result must fit 64 bits.
func scale(x, num, den uint64) uint64 {
	hi, lo := bits.Mul64(x, num)
	q, _ := bits.Div64(hi, lo, den)
	return q
}

// spill divides a load among groups in their order. Each group takes as much as its health
// allows, and the next one gets the rest. If all groups together are not healthy enough, the
// load is divided in proportion to their health. This is Envoy's algorithm ("Priority levels"
// in its architecture overview). Its overprovisioning factor is the inverse of spillBelow:
//
//	total = min(100 %, Σ health(P))
//	load(P) = min(100 % − Σ load of those before, health(P) / total)
func spill(groups []group, begin, load uint64, spillBelow uint32) {
	var totalHealth uint64
	for i := range groups {
		totalHealth = min(totalHealth+health(groups[i].healthy, groups[i].total, spillBelow), fullLoad)
	}
	if totalHealth == 0 {
		return
	}

	// Scaling the running sum, instead of each health, makes the rounded loads add up exactly.
	var healthSoFar, assigned uint64
	for i := range groups {
		healthSoFar = min(healthSoFar+health(groups[i].healthy, groups[i].total, spillBelow), totalHealth)
		upTo := scale(load, healthSoFar, totalHealth)
		groups[i].begin = begin + assigned
		groups[i].load = upTo - assigned
		assigned = upTo
	}
}
