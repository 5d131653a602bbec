package locality

import (
	"fmt"
	"math"
	"slices"
)

// Owners can rank their clusters with isthmus.dev/priority. Traffic never spills from one number to the next: an active database and
// its standby must not both get clients.

// activePriority returns the lowest priority number among the candidates that are as eligible as the best. A pending health check does
// not count against one, or each start of a watcher would move the clients.
func (d *decision) activePriority() uint32 {
	best := never
	for _, at := range d.placements {
		best = min(best, at.admission)
	}
	lowest := uint32(math.MaxUint32)
	for i, at := range d.placements {
		if at.admission <= max(best, unchecked) {
			lowest = min(lowest, d.candidates[i].Priority)
		}
	}
	return lowest
}

// isOutranked reports whether a candidate's priority number is higher than that of the clusters which serve.
func (d *decision) isOutranked(i int) bool { return d.candidates[i].Priority > d.priority }

// setOutranked fills in the verdict of a candidate that could serve, but is outranked. It comes after all tiers, in the order of the
// priorities.
func (d *decision) setOutranked(i int) {
	own := d.candidates[i].Priority
	var between []uint32
	for _, c := range d.candidates {
		if c.Priority > d.priority && c.Priority < own && !slices.Contains(between, c.Priority) {
			between = append(between, c.Priority)
		}
	}
	v := &d.verdicts[i]
	v.Tier = d.order.tiers()[d.placements[i].priority]
	v.Priority = min(len(d.order.tiers())+len(between), MaxPriorities-1)
	v.Weight = d.weight(i)
	v.Reason = ReasonStandby
	v.outranked = true
	v.Detail = fmt.Sprintf("isthmus.dev/priority: %d", own)
}
