package locality

import (
	"math"

	"github.com/isthmus-dns/isthmus/discovery"
)

// This file is the step of Decide that sorts the candidates into groups, and gives each group its part of the answers.
// Normally a group is a tier: the clusters that are equally near to the viewer. A group's part depends on its health,
// which follows from how many of its endpoints are ready.

// answerSplit is the division of all answers among groups of candidates.
type answerSplit struct {
	groups []group
	basis  splitBasis
}

// splitBasis says what the groups of an answerSplit stand for.
type splitBasis uint8

const (
	byTier           splitBasis = iota // the tiers, the nearest first
	byDistributeRule                   // the destinations of a distribute rule, such as "us-west1/*: 80"
)

// noGroup is the group index of a candidate that a distribute rule does not match.
const noGroup = -1

// groupIndex returns the index of a candidate's group in s.groups, or noGroup.
func (s answerSplit) groupIndex(place *placement) int {
	if s.basis == byDistributeRule {
		return destinationGroupIndex(place)
	}
	return place.rank
}

// splitAnswers divides the answers by the viewer's distribute rule, if one applies. Otherwise the nearest tier takes as
// many as its health allows, and the rest spills to the following tiers.
func (d *decision) splitAnswers() answerSplit {
	if split, ok := d.splitByDistributeRule(); ok {
		return split
	}

	split := d.groupCandidates(byTier, len(d.order.tiers()))
	spill(split.groups, 0, hundredPercent, d.spillBelow)
	return split
}

// groupCandidates adds up the endpoints and the weights of each group. The groups have no part of the answers yet.
func (d *decision) groupCandidates(basis splitBasis, groupCount int) answerSplit {
	split := answerSplit{groups: make([]group, groupCount), basis: basis}
	for i := range d.candidates {
		c := &d.candidates[i]
		place := &d.placements[i]
		index := split.groupIndex(place)
		if index == noGroup || !d.countsTowardsHealth(c, place) {
			continue
		}

		g := &split.groups[index]
		g.total += c.reachableEndpoints()
		if place.role == roleEligible {
			ready, _ := c.endpoints()
			g.ready += ready
			g.weight += d.weight(i)
		}
	}
	return split
}

// countsTowardsHealth reports whether a candidate affects the health of its group. A cluster that has failed does, so
// that its neighbours are not overloaded. One that is left out on purpose, or is not checked yet, does not.
func (d *decision) countsTowardsHealth(c *Candidate, place *placement) bool {
	hasActivePriority := c.Priority == d.eligible.priority // only one isthmus.dev/priority serves at a time
	if c.isIgnored() || !hasActivePriority {
		return false
	}

	hasFailed := place.impairment != checkPending && place.impairment != drainedByOperator
	return place.role == roleEligible || hasFailed
}

// reachableEndpoints returns how many of a candidate's endpoints count towards its group's total. They count if
// clients can reach them, or probably will again: the gateway is down, its host name is not resolved yet, or no
// endpoint is ready. If permanently unreachable endpoints counted, their tier would spill traffic forever.
func (c *Candidate) reachableEndpoints() uint64 {
	ready, total := c.endpoints()
	lacksAddress := c.Reach == NoAddress && ready > 0
	lacksPath := c.Reach == NoGateway || c.Reach == NoHost || c.Reach == Refused || c.Reach == NoTunnel
	if lacksPath || lacksAddress {
		return 0
	}
	return total
}

// weight returns a candidate's weight inside its group: the sum of the weights of its ready endpoints.
func (d *decision) weight(i int) uint64 {
	c := &d.candidates[i]
	ready, _ := c.endpoints()
	perEndpoint := uint64(min(max(c.Weight, 1), discovery.MaxWeight))
	limit := math.MaxInt64 / uint64(len(d.candidates)) // keeps the sum of all weights within 64 bits
	return min(ready*perEndpoint, limit)
}
