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
	var silent []time.Duration // the longest first
	for i, t := range since {
		if t >= SilentAfter {
			states[i] = Silent
			silent = append(silent, t)
		}
	}
	slices.SortFunc(silent, func(a, b time.Duration) int { return cmp.Compare(b, a) })
	for first, begin := range silent {
		group := 0
		for _, t := range silent[first:] {
			if begin-t <= Together {
				group++
			}
		}
		if there := len(since) - first; 2*group <= there {
			continue
		}
		for i, t := range since {
			if t >= SilentAfter && t <= begin {
				states[i] = Frozen
			}
		}
		return states, true
	}
	return states, false
}
