// Package liveness says what the heartbeats of remote clusters show, for routing and for reports:
//
//	silent       no heartbeat has arrived for 30 s
//	cut off      the local cluster, if most remote ones fell silent together. These are then frozen instead of silent
//	stopped      a watcher has itself listened in vain for that long. The cluster is lost, unless a check gets a reply
//	unreachable  reports say so of a silent cluster, and sooner if it fails all its checks
//
// silence.go has the rules that need only the age of a heartbeat. A [Tracker] adds those that need a memory, and each
// agent, tunnel and watcher has one. Gossip supplies the times of the heartbeats. Packages pathhealth and route combine
// the results with health checks. The package is pure: it has no clock, goroutine or logger.
package liveness

import (
	"cmp"
	"slices"
	"time"
)

const (
	// SilentAfter is three heartbeats, which clusters send every 10 s.
	SilentAfter = 30 * time.Second
	// OverdueAfter is when a cluster has missed one heartbeat.
	OverdueAfter = 12 * time.Second
	// Together is the longest time between the first and the last cluster that fall silent for the same reason.
	// Heartbeats come at different times, and routers need minutes to drop a route.
	Together = 5 * time.Minute
)

// IsSilent reports whether a cluster is silent, given the time since its last heartbeat.
func IsSilent(silence time.Duration) bool { return silence >= SilentAfter }

// IsUnreachable reports whether status calls a remote cluster unreachable. If all its health checks fail, one missed
// heartbeat is enough. failsAllChecks is called only then, because a cluster may have thousands of checks.
func IsUnreachable(silence time.Duration, failsAllChecks func() bool) bool {
	return IsSilent(silence) || silence >= OverdueAfter && failsAllChecks()
}

// HeardFunc returns the time of a cluster's last heartbeat, with a monotonic reading. ok is false if there was none
// since this process started.
type HeardFunc func(cluster string) (at time.Time, ok bool)

// IsRecent reports whether a cluster's last heartbeat shows it to be alive. A cluster that has sent none may be neither
// recent nor silent yet.
func IsRecent(heard HeardFunc, cluster string, now time.Time) bool {
	at, ok := heard(cluster)
	return ok && !IsSilent(now.Sub(at))
}

// Freshness classifies a cluster by the age of its last heartbeat.
type Freshness uint8

// The states of a cluster's record.
const (
	// Fresh clusters sent a heartbeat within SilentAfter.
	Fresh Freshness = iota
	// Silent clusters did not, and are demoted by one tier unless their health keeps it.
	Silent
	// Frozen clusters went silent together with most others, which suggests that the local cluster is the partitioned
	// one. They keep their tiers, and answers are marked as stale.
	Frozen
)

var freshnessNames = map[Freshness]string{Silent: "silent", Frozen: "frozen"}

// String returns the state's name in explanations.
func (f Freshness) String() string { return cmp.Or(freshnessNames[f], "fresh") }

// Judge returns the freshness of all remote clusters. silences holds the age of each cluster's last heartbeat, by a
// monotonic clock, excluding retired clusters.
//
// isCutOff reports that more than half of the clusters fell silent together. These clusters are frozen, and so are
// those that fell silent later. Clusters that were silent long before stay silent and are not counted. In a set of two
// clusters, the other one is more than half, so two clusters never demote each other.
func Judge(silences []time.Duration) (states []Freshness, isCutOff bool) {
	cutOffFor := findCutOff(silences)

	states = make([]Freshness, len(silences))
	for i, silence := range silences {
		switch {
		case !IsSilent(silence):
			states[i] = Fresh
		case silence <= cutOffFor:
			states[i] = Frozen
		default:
			states[i] = Silent
		}
	}
	return states, cutOffFor > 0
}

// findCutOff returns how long ago more than half of the clusters began to fall silent together, or 0 if they did not.
func findCutOff(silences []time.Duration) time.Duration {
	silent := slices.DeleteFunc(slices.Clone(silences), func(silence time.Duration) bool { return !IsSilent(silence) })
	slices.SortFunc(silent, func(a, b time.Duration) int { return cmp.Compare(b, a) }) // the longest first

	for i, start := range silent {
		together := 0
		for _, silence := range silent[i:] {
			if start-silence <= Together {
				together++
			}
		}

		remaining := len(silences) - i // without those that were silent already
		if 2*together > remaining {
			return start
		}
	}
	return 0
}
