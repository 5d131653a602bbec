package locality

import (
	"cmp"
	"slices"
	"time"
)

// Freshness classifies a cluster by the age of its last heartbeat.
type Freshness uint8

// The states of a cluster's record.
const (
	// Fresh clusters sent a heartbeat within SilentAfter.
	Fresh Freshness = iota
	// Silent clusters did not, and are demoted by one tier unless their Health keeps it.
	Silent
	// Frozen clusters went silent together with most others, which suggests that the local cluster is the partitioned
	// one. They keep their tiers, and answers are marked as stale.
	Frozen
)

const (
	// SilentAfter is three heartbeats.
	SilentAfter = 30 * time.Second
	// Together is the longest time between the first and the last cluster that fall silent for
	// the same reason. Heartbeats come at different times, and routers need minutes to drop
	// a route. gossip/replica uses it too, before it forgets a cluster.
	Together = 5 * time.Minute
)

// Judge returns the freshness of all remote clusters. since holds the age of each cluster's last heartbeat, by a
// monotonic clock, excluding retired clusters.
//
// cutOff reports that more than half of the clusters fell silent together. These clusters are
// frozen, and so are those that fell silent later. Clusters that were silent long before stay
// silent and are not counted. In a set of two clusters, the other one is more than half, so
// two clusters never demote each other.
func Judge(since []time.Duration) (states []Freshness, cutOff bool) {
	states = make([]Freshness, len(since))
	var silences []time.Duration
	for i, age := range since {
		if age >= SilentAfter {
			states[i] = Silent
			silences = append(silences, age)
		}
	}

	cutOffFor, cutOff := findCutOff(silences, len(since))
	if !cutOff {
		return states, false
	}

	for i, age := range since {
		if age >= SilentAfter && age <= cutOffFor {
			states[i] = Frozen
		}
	}
	return states, true
}

// findCutOff returns how long ago more than half of the clusters began to fall silent together, if they did.
// silences has the age of each silent cluster's last heartbeat, and is sorted in place.
func findCutOff(silences []time.Duration, clusters int) (ago time.Duration, found bool) {
	slices.SortFunc(silences, func(a, b time.Duration) int { return cmp.Compare(b, a) }) // the longest first

	for i, start := range silences {
		together := 0
		for _, age := range silences[i:] {
			if start-age <= Together {
				together++
			}
		}

		remaining := clusters - i // without those that were silent already
		if 2*together > remaining {
			return start, true
		}
	}
	return 0, false
}
