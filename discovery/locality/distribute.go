package locality

// A distribute rule replaces "the nearest first" with percentages, such as 80 for us-west1/* and 20 for us-east1/*.
// Each pattern with its percentage is a portion. A load is a fraction of all answers, with fullLoad for 100 %, and a
// group has the candidates that share one. Health is the part of its load that a group has enough ready endpoints for.
// If the health of us-west1 above is 50 %, the weights become 40 and 20, so it gets two thirds of the answers.
// shares.go has health, spill and scale.

// The candidates of a portion form two adjacent groups.
const (
	regularGroup = iota
	demotedGroup // the candidates that are demoted because they send no heartbeats
	groupsPerPortion
)

// applyDistributeRule divides the answers by the viewer's distribute rule. It returns false if there is no such rule,
// or if the rule matches no eligible candidate.
func (d *decision) applyDistributeRule() bool {
	if len(d.portions) == 0 {
		return false
	}
	d.buildGroups(groupsPerPortion*len(d.portions), (*placement).portionGroup)
	return distribute(d.groups, d.portions, d.spillBelow)
}

// portionGroup returns the index of a candidate's group under a distribute rule.
func (p *placement) portionGroup() int {
	switch {
	case p.portion == noPortion:
		return noGroup
	case p.isDemoted:
		return groupsPerPortion*p.portion + demotedGroup
	}
	return groupsPerPortion*p.portion + regularGroup
}

func groupsOfPortion(groups []group, portion int) []group {
	first := groupsPerPortion * portion
	return groups[first : first+groupsPerPortion]
}

// distribute divides all answers among the patterns of a distribute rule. This is Envoy's
// algorithm for weighted localities ("Locality weighted load balancing"):
//
//	effective(L) = weight(L) × health(L)
//	load(L) = effective(L) / Σ effective
//
// Within a pattern, the load spills from its regular group to the demoted one. distribute returns false if no pattern
// has an eligible candidate.
func distribute(groups []group, to []portion, spillBelow uint32) bool {
	effective := make([]uint64, len(to))
	var total uint64
	for i := range to {
		pair := groupsOfPortion(groups, i)
		healthy := pair[regularGroup].healthy + pair[demotedGroup].healthy
		endpoints := pair[regularGroup].total + pair[demotedGroup].total

		// Health is at most fullLoad, 2^62. The weights sum to less than 2^14: at most 100 patterns of at most 100.
		// So dropping 14 bits keeps total within 64 bits.
		effective[i] = uint64(to[i].weight) * (health(healthy, endpoints, spillBelow) >> 14)
		total += effective[i]
	}
	if total == 0 {
		return false
	}

	// Scaling the running sum, instead of each weight, makes the rounded loads add up exactly.
	var weightSoFar, assigned uint64
	for i := range to {
		weightSoFar += effective[i]
		upTo := scale(fullLoad, weightSoFar, total)
		// This stores the result: the pattern's two groups share the range [assigned, upTo) of all answers.
		spill(groupsOfPortion(groups, i), assigned, upTo-assigned, spillBelow)
		assigned = upTo
	}
	return true
}

// portionWeight returns a candidate's weight among all candidates of a distribute rule, which
// are one tier. It is the candidate's part of its pattern's load, in 1/10,000 of all answers.
func (d *decision) portionWeight(place *placement, weight uint64) uint64 {
	const parts = 10_000
	pair := groupsOfPortion(d.groups, place.portion)
	load := pair[regularGroup].load + pair[demotedGroup].load

	// parts × (load / fullLoad) × (weight / the group's weight), but at least 1.
	// scale rounds down, so twice the value is computed, and then halved to the nearest number.
	double := scale(2*parts, scale(load, weight, d.groups[place.group].weight), fullLoad)
	return max((double+1)/2, 1)
}
