package probe

import (
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// A group may have too many targets to wait until each has failed its own checks. So package pathhealth judges their
// results together, and may condemn a gateway: infer that it is down, because the other ports of its address, or the
// other gateways of its path, have stopped replying. A path is all gateways of one kind and IP family in a cluster.
//
// Condemning changes only the state that is published. The probe keeps the state from its own checks.

// judge has package pathhealth decide which of the group's paths and addresses work.
func (g *group) judge(h Health, now time.Time) pathhealth.Judgement {
	in := pathhealth.Input{
		Observations: make([]*pathhealth.Observation, len(g.probes)),
		Heartbeat:    g.heartbeat,
		Period:       h.period(),
		Notice:       h.FirstVerdict(), // how long it takes to notice a dead target
		Now:          now,
		TakesTurns:   g.takesTurns(),
	}
	for i, probe := range g.probes {
		in.Observations[i] = &probe.observed
	}

	judgement := pathhealth.Judge(in)
	judgement.Inherit(g.published.verdict) // what was down stays down, if the new results cannot tell
	return judgement
}

// applyJudgement updates a gateway with what has been concluded about its address and its path.
func (p *targetProbe) applyJudgement(j *pathhealth.Judgement) {
	lostSince, isLost := j.LostAddresses[p.observed.Addr]

	// When a node comes back, so do the ports that failed with it. At a crowded address, which has more ports than
	// checks in a period, their own next checks may be many minutes away.
	hasAddressReturned := p.failedWithAddress && !isLost
	if hasAddressReturned && p.observed.IsSilent && p.turn.IsCrowded() {
		p.forgetFailure()
	}

	// A port that was silent before its address was lost has a fault of its own, which outlasts that of the address.
	p.failedWithAddress = isLost && p.silences > 0 && p.observed.SilentSince.After(lostSince)
	p.isCondemned = j.Condemns(&p.observed)
}

// stateOf returns the state to publish for a probe: its own, unless it is only inferred to be down.
func (s *groupSnapshot) stateOf(probe *targetProbe) *State {
	if probe.isCondemned && probe.state.Status != Down {
		return s.condemned
	}
	return probe.state
}

// condemnedError is the State.Error of a target that is down without failed checks of its own.
const condemnedError = "inferred: the other checks of its address or its path get no reply"
