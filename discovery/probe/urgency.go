package probe

import (
	"time"
)

// This file decides when a group's changes are published. That reads all of its probes, so changes are batched.
//
// A group "takes turns" if it has more probes than checks in a period. It is also "partial" if its share of the rate
// is a cause of that, and not just the limit for each address.
//
// After each check, urgencyOf rates the change, and group.pending keeps the highest rating until it is published.
// Prober.refresh calls isDue, which turns that rating into a minimum age of the group's last snapshot:
//
//	urgent                 none, since a dead gateway must leave the answers within Interval × Unhealthy + 1 s
//	urgent, taking turns   urgentPausePerTarget for each probe, up to maxUrgentPause
//	canWait                otherPausePerTarget for each probe, up to maxOtherPause
//	canWait, partial       the time to run half of the checks that it needs, and at least maxOtherPause

// urgency says how soon a group needs a new snapshot.
type urgency uint8

const (
	upToDate urgency = iota
	canWait          // no address enters or leaves the answers
	urgent
)

// urgencyOf says how soon the change that a check has made to a probe must be published.
func (g *group) urgencyOf(before, after *targetProbe) urgency {
	// A snapshot may condemn a target (infer that it is down) if its neighbours are silent. So two changes are urgent
	// even if the state is the same: a condemned target has replied (silences is 0), or IsSilent, which takes
	// Health.Unhealthy silent checks in a row, has changed and may affect the neighbours.
	endsInference := after.isCondemned && after.silences == 0
	if endsInference || before.observed.IsSilent != after.observed.IsSilent {
		return urgent
	}
	if before.state == after.state { // only a change replaces the pointer
		return upToDate
	}

	withNewRTT := *before.state
	withNewRTT.RTT = after.state.RTT
	isOnlyRTT := withNewRTT == *after.state

	// Clients already use the unchecked addresses of a partial group, so a first pass changes nothing for them.
	// An awaited probe, one of the first to be checked, is still urgent, because Prober.Decided waits for it.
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
