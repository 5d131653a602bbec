package locality

import "github.com/isthmus-dns/isthmus/discovery"

// A distribute rule replaces "the nearest cluster first" with a percentage for each destination:
//
//	us-west1/*: 80
//	us-east1/*: 20
//
// Each percentage is multiplied by the destination's health. If us-west1 has only half of the ready endpoints that it
// needs, the ratio becomes 40 to 20, and it gets two thirds of the answers. This is Envoy's "Locality weighted load
// balancing".

// destination is one entry of a distribute rule.
type destination struct {
	pattern Pattern
	percent uint32
	text    string // as written, for explanations
}

// The clusters of a destination form two groups. The second gets answers only if the first has too few ready endpoints.
// All groups are in one slice: [us-west1 regular, us-west1 demoted, us-east1 regular, us-east1 demoted].
const (
	regularGroup = iota
	demotedGroup // the clusters that have stopped sending heartbeats
	groupsPerDestination
)

// splitByDistributeRule gives each group its load, which is its part of all answers. It returns false if the viewer has
// no distribute rule, or if the rule matches no eligible candidate.
func (d *decision) splitByDistributeRule() (answerSplit, bool) {
	if len(d.destinations) == 0 {
		return answerSplit{}, false
	}
	split := d.groupCandidates(byDistributeRule, groupsPerDestination*len(d.destinations))

	weights := make([]uint64, len(d.destinations))
	var totalWeight uint64
	for i := range d.destinations {
		weights[i] = effectiveWeight(d.destinations[i].percent, split.destinationGroups(i), d.spillBelow)
		totalWeight += weights[i]
	}
	if totalWeight == 0 {
		return answerSplit{}, false
	}

	// Scaling the running sum, instead of each weight, makes the rounded loads add up exactly.
	var weightSoFar, assigned uint64
	for i, weight := range weights {
		weightSoFar += weight
		load := scale(hundredPercent, weightSoFar, totalWeight) - assigned
		spill(split.destinationGroups(i), assigned, load, d.spillBelow) // divides the load between the two groups
		assigned += load
	}
	return split, true
}

// effectiveWeight multiplies a destination's percentage by the combined health of its two groups.
func effectiveWeight(percent uint32, pair []group, spillBelow uint32) uint64 {
	combined := group{
		ready: pair[regularGroup].ready + pair[demotedGroup].ready,
		total: pair[regularGroup].total + pair[demotedGroup].total,
	}

	// A health takes up to 62 bits. It gives up some precision, so that the sum of all products fits 64 bits.
	const percentBits = 14 // enough for 100 destinations of 100 % each
	return uint64(percent) * (combined.health(spillBelow) >> percentBits)
}

// destinationGroups returns the regular and the demoted group of the destination with the given index.
func (s answerSplit) destinationGroups(index int) []group {
	first := groupsPerDestination * index
	return s.groups[first : first+groupsPerDestination]
}

// noDestination is the destination index of a candidate that no pattern matches.
const noDestination = -1

// matchDestination returns the index of the first destination that matches a locality, or noDestination.
func matchDestination(destinations []destination, l discovery.Locality) int {
	for i := range destinations {
		if destinations[i].pattern.Match(l) {
			return i
		}
	}
	return noDestination
}

// destinationGroupIndex returns the index of a candidate's group in the slice of all groups.
func destinationGroupIndex(place *placement) int {
	switch {
	case place.destination == noDestination:
		return noGroup
	case place.isDemoted:
		return groupsPerDestination*place.destination + demotedGroup
	}
	return groupsPerDestination*place.destination + regularGroup
}

// basisPoints converts a candidate's weight within its group to 1/10,000 of all answers, so that it can be compared
// across destinations. For example, each of two equal clusters in "us-west1/*: 80" gets 4,000. The minimum is 1.
func (s answerSplit) basisPoints(place *placement, weight uint64) uint64 {
	pair := s.destinationGroups(place.destination)
	destinationLoad := pair[regularGroup].load + pair[demotedGroup].load
	groupWeight := s.groups[destinationGroupIndex(place)].weight
	candidateLoad := scale(destinationLoad, weight, groupWeight)

	halfPoints := scale(2*10_000, candidateLoad, hundredPercent)
	rounded := (halfPoints + 1) / 2
	return max(rounded, 1)
}
