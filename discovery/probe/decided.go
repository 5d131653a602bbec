package probe

import (
	"slices"
)

// This file tells when the first results are in. A watcher that has just started waits for them, because unchecked
// targets count as up.

// Decided reports whether every target is known to be up or down, and every host name is resolved. If so, the next call
// of Snapshot has these results. Where targets take turns, only those of the first period count.
func (p *Prober) Decided() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.isAllDecided
}

// isDecided reports whether all gateways of the group are known to be up or down. If they take turns, checking all may
// take many periods, so those of the first period are enough.
func (g *group) isDecided() bool {
	takesTurns := g.takesTurns()
	if takesTurns && !g.isFirstPeriodFull() {
		return false
	}
	return !slices.ContainsFunc(g.probes, func(p *targetProbe) bool {
		isNeeded := p.isGateway() && (p.isInFirstPeriod || !takesTurns)
		return isNeeded && p.state.Status == Unknown
	})
}

// recordCheckStart counts a probe as part of the first period, unless that is full.
func (g *group) recordCheckStart(probe *targetProbe) {
	if !g.isFirstPeriodFull() && !probe.isInFirstPeriod {
		probe.isInFirstPeriod = true
		g.firstPeriodProbes++
	}
}

// isFirstPeriodFull reports whether as many probes have started as the group may check in one period.
func (g *group) isFirstPeriodFull() bool { return g.firstPeriodProbes >= g.checkQuota }

// isInFirstRound reports whether any target or host name still lacks its first result. Unlike isDecided, it includes
// the samples and all probes that take turns. next is the snapshot that is being built.
func (g *group) isInFirstRound(next *groupSnapshot) bool {
	if earlier := g.published.verdict; earlier != nil && !earlier.IsFirstRound {
		return false // targets that are added later do not restart the first round
	}

	namesLookedUp := len(next.hosts) + len(next.unresolved)
	awaitsResult := func(p *targetProbe) bool { return p.state.Status == Unknown && !p.state.Impossible() }
	return namesLookedUp < len(g.hosts) || slices.ContainsFunc(g.probes, awaitsResult)
}
