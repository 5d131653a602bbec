package probe

import (
	"time"
)

// This file decides when a group's changes are published. That reads all of its probes, so changes are batched.

// urgency says how soon a group needs a new snapshot.
type urgency uint8

const (
	upToDate urgency = iota
	canWait          // no address enters or leaves the answers
	urgent
)

// urgencyOf says how soon the change that a check has made to a probe must be published.
func (g *group) urgencyOf(before, after *targetProbe) urgency {
	// Whether other targets are inferred to be down depends on which ones reply.
	endsInference := after.isCondemned && after.silences == 0
	if endsInference || before.observed.IsSilent != after.observed.IsSilent {
		return urgent
	}
	if before.state == after.state {
		return upToDate
	}

	withNewRTT := *before.state
	withNewRTT.RTT = after.state.RTT
	isOnlyRTT := withNewRTT == *after.state

	// Clients already use the unchecked addresses of a partial group, so a first pass changes nothing for them.
	wasUsable := before.state == noState && after.isPassing && g.isPartial() && !after.isAwaited
	if isOnlyRTT || wasUsable {
		return canWait
	}
	return urgent
}

// The pauses between the snapshots of a group grow with its size, so that the cost of each result stays the same.
const (
	urgentPausePerTarget = time.Millisecond
	maxUrgentPause       = time.Second

	otherPausePerTarget = 10 * time.Millisecond
	maxOtherPause       = 10 * time.Second
)

// isDue reports whether the group gets a new snapshot now.
func (g *group) isDue(now time.Time, period time.Duration) bool {
	targets := time.Duration(len(g.probes))
	age := now.Sub(g.publishedAt)

	switch g.pending {
	case urgent: // unless the targets take turns, a pause would miss the detection deadline
		return !g.takesTurns() || age >= min(targets*urgentPausePerTarget, maxUrgentPause)
	case canWait:
		if g.isPartial() { // it gets few results for its size, so wait until half of it has been checked
			halfRound := period * time.Duration(g.turns.Demand()) / time.Duration(2*max(g.checksPerPeriod, 1))
			return age >= max(halfRound, maxOtherPause)
		}
		return age >= min(targets*otherPausePerTarget, maxOtherPause)
	}
	return false
}
