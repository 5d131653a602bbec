package locality

import (
	"fmt"
	"math"
	"slices"
)

// Owners can order their clusters with isthmus.dev/priority. Traffic never spills from one number to the next: an active
// database and its standby must not both get clients. A candidate's admission level says how fit it is for traffic;
// lower is better there too.

// findActivePriority returns the lowest priority number among the candidates at the best admission level. A pending
// health check does not count against a candidate, or each start of a watcher would move the clients.
// For example, an unchecked cluster with priority 1 keeps the clients from a healthy one with 2, until it is found down.
func (d *decision) findActivePriority() uint32 {
	best := never
	for _, place := range d.placements {
		best = min(best, place.admission)
	}

	lowest := uint32(math.MaxUint32)
	for i, place := range d.placements {
		if place.admission <= max(best, unchecked) {
			lowest = min(lowest, d.candidates[i].Priority)
		}
	}
	return lowest
}

// isOutranked reports whether a candidate's priority number is higher than that of the clusters which serve.
func (d *decision) isOutranked(i int) bool { return d.candidates[i].Priority > d.activePriority }

// setOutranked fills in the verdict of a candidate that could serve, but is outranked. It comes after all tiers, in the
// order of the priorities.
func (d *decision) setOutranked(i int) {
	// Each priority number between the active one and the candidate's own moves it one place further back.
	own := d.candidates[i].Priority
	var between []uint32
	for _, c := range d.candidates {
		if c.Priority > d.activePriority && c.Priority < own && !slices.Contains(between, c.Priority) {
			between = append(between, c.Priority)
		}
	}

	// Verdict.Priority is the place in the order of tiers, as in SRV records, and not the owner's number.
	v := &d.verdicts[i]
	v.Tier = d.order.tiers()[d.placements[i].rank]
	v.Priority = min(len(d.order.tiers())+len(between), MaxPriorities-1)
	v.Weight = d.weight(i)
	v.Reason = ReasonStandby
	v.outranked = true
	v.Detail = fmt.Sprintf("isthmus.dev/priority: %d", own)
}
