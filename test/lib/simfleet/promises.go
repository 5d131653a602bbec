package simfleet

import (
	"math"
	"net/netip"
	"slices"
	"time"
)

// This file has the manual's table of health rules, as times. Each case that is marked as a limit stands in the manual too.

// The promised times, with the default settings.
const (
	interval          = 5 * time.Second
	outByChecks       = 15 * time.Second
	outBeyondTheRates = 20 * time.Second
	outByHeartbeats   = 45 * time.Second
	backWithin        = 30 * time.Second
	// never is the deadline of an address that a limit keeps in the answers.
	never = time.Duration(math.MaxInt64)
)

func scale(d time.Duration, factor float64) time.Duration {
	return time.Duration(float64(d) * factor).Round(time.Second)
}

// deadline returns by when a dead address must have left the answers, after the faults have changed.
func (o *oracle) deadline(e *export, addr netip.Addr) time.Duration {
	d := o.noticedWithin(e, addr)
	if d != never && e.delay > 0 && o.losesFamily(e, addr.Is4()) {
		if e.delay == endless {
			return never
		}
		d += e.delay
	}

	isLossy := slices.ContainsFunc(o.faults(), func(f fault) bool { return f.effect == loses })
	if d != never && e.hasOneWriter && isLossy {
		return d + 3*interval // limit: a standby that loses packets needs longer to pass a check
	}
	return d
}

func (o *oracle) noticedWithin(e *export, addr netip.Addr) time.Duration {
	ev := o.evidence[e.cluster]
	byChecks := outByChecks
	if o.demand[e.cluster] > o.share {
		byChecks = outBeyondTheRates
	}
	bySilence := func(witnesses ports) time.Duration {
		switch {
		case !ev.areSilent(witnesses):
			return never
		case witnesses.has(port.replies):
			return outByHeartbeats
		}
		return byChecks
	}

	if e.kind == byUncheckedSet { // limit: the user has turned the check off
		return never
	}
	deadline := never
	if e.kind == byEndpoint {
		if !ev.isHeard() { // limit: otherwise a lost network looks like a new policy
			deadline = bySilence(append(ev.pods[:len(ev.pods):len(ev.pods)], port{effect: ev.gossip})) // row 4
		}
		if len(ev.pods) == 0 {
			deadline = never
		}
	} else {
		deadline = o.noticedAtAddress(e, addr, byChecks) // row 2
		if path := ev.pathOf(e, addr); path.speakFor(e) {
			deadline = min(deadline, bySilence(path)) // row 3
		}
	}

	// Limits: heartbeats alone never move a single writer, and say nothing about an external service.
	if !ev.isHeard() && !ev.showsLife() && !e.hasOneWriter && e.kind != byExternal {
		deadline = min(deadline, outByHeartbeats) // row 5
	}
	return deadline
}

// noticedAtAddress returns when the checks of a gateway's own address show that it is dead.
func (o *oracle) noticedAtAddress(e *export, addr netip.Addr, byChecks time.Duration) time.Duration {
	ev := o.evidence[e.cluster]
	atAddress := ev.at(addr)
	isAddressSilent := len(atAddress) > 0 && !atAddress.has(port.replies)
	isWithinRates := o.demand[e.cluster] <= clusterRate
	isAddressLost := isAddressSilent && (len(atAddress) <= addressRate || atAddress.speakFor(e))

	switch {
	case !e.isChecked() && !isAddressSilent: // limit: UDP has no check
		return never
	case isAddressLost && isWithinRates, !ev.takesTurns:
		return byChecks
	}

	// Limit: beyond the rates, a port waits for its turn. One that fails takes the time of two, for its rechecks.
	failing := ev.gateways.filter(func(p port) bool { return p.effect != works })
	return byChecks + scale(o.round, 1+float64(len(failing))/float64(len(ev.gateways)))
}

// returnsWithin returns by when an address must be back that some faults have taken out, after their end.
func (o *oracle) returnsWithin(e *export, addr netip.Addr, during *evidence) time.Duration {
	isFailing := func(p port) bool { return p.effect.fails() }
	isAllFailing := func(some ports) bool { return len(some) > 1 && len(some.filter(isFailing)) == len(some) }
	isCrowded := len(during.at(addr)) > addressRate

	switch {
	case !during.takesTurns || e.kind == byEndpoint:
		return backWithin
	case isCrowded && isAllFailing(during.at(addr)):
		return backWithin
	case !isCrowded && (o.demand[e.cluster] <= o.share || isAllFailing(during.pathOf(e, addr))):
		return backWithin
	}
	return backWithin + 2*o.round // limit: beyond the rates, a port that failed among working ones waits for its turn
}

// mayBeTakenOut reports whether a limit allows an address to be down although it works.
func (o *oracle) mayBeTakenOut(e *export, addr netip.Addr) bool {
	if e.cluster == localCluster || e.kind == byUncheckedSet {
		return false
	}
	ev := o.evidence[e.cluster]

	// Limit: if only gossip is lost, and no check can tell, an ordinary service leaves.
	if !ev.isHeard() && !ev.showsLife() && !e.hasOneWriter && e.kind != byExternal {
		return true
	}
	if e.kind == byEndpoint { // limit: a new policy and the loss of gossip together look like that of the cluster
		return !ev.isHeard() && ev.areSilent(ev.pods)
	}
	return o.followsFailedPorts(e, addr)
}

// followsFailedPorts reports whether a gateway that works may be down with the others of its address or its path.
func (o *oracle) followsFailedPorts(e *export, addr netip.Addr) bool {
	ev := o.evidence[e.cluster]
	isSilent := func(p port) bool { return !p.replies() || ev.isRefusedFor }

	// Limit: a port that awaits its turn follows those that have had theirs, and UDP never has one.
	for i, neighbours := range []ports{ev.at(addr), ev.pathOf(e, addr)} {
		isAddress := i == 0
		silent := neighbours.filter(isSilent)
		mayLookLost := ev.takesTurns || !e.isChecked() && len(silent) == len(neighbours)
		mayBeUnchecked := !e.isChecked() || o.hasRestarted
		followsAddress := isAddress && len(silent) > 0 && mayBeUnchecked
		if mayLookLost && (silent.speakFor(e) || followsAddress) {
			return true
		}
	}
	return false
}

// mayLeave reports whether an address may leave the answers although it works.
func (o *oracle) mayLeave(e *export, addr netip.Addr) bool {
	// Limit: a name resolves only in the IP families that all its selected clusters have.
	if o.isDualStack && slices.ContainsFunc(e.exports, func(other *export) bool { return o.losesFamily(other, addr.Is4()) }) {
		return true
	}
	if o.mayBeTakenOut(e, addr) {
		return true
	}
	if e.cluster == localCluster || e.hasOneWriter || o.evidence[e.cluster].isHeard() {
		return false
	}

	// Limit: a load balancer may accept connections for a dead cluster, so it stands by behind equally near ones. So does a
	// cluster that has only refused the checks of a new watcher.
	ev := o.evidence[e.cluster]
	isProven := e.isChecked() && slices.Contains([]pathKind{byTunnel, byNodePort, byExternal}, e.kind)
	if e.kind == byEndpoint {
		isUndoubted := func(p port) bool { return !p.effect.fails() && !o.hasRestarted && !o.hasInterrupted }
		isProven = ev.pods.has(port.accepts) || ev.pods.has(isUndoubted)
	}
	hasRival := slices.ContainsFunc(e.exports, func(other *export) bool {
		return other != e && o.clusters[other.cluster].Locality.Region == o.clusters[e.cluster].Locality.Region
	})
	return len(o.clusters) > 2 && !isProven && hasRival && o.mayLookSilent(e.cluster)
}

// mayLookSilent reports whether a cluster may be the only one without heartbeats, so that the local one is not cut off.
func (o *oracle) mayLookSilent(cluster int) bool {
	return cluster == victim && o.faults().has(lostGossip, lostCluster)
}

// losesFamily reports whether all addresses of an IP family may be down for an export, if only for a moment before the others.
func (o *oracle) losesFamily(e *export, isIPv4 bool) bool {
	return !slices.ContainsFunc(e.addrs, func(addr netip.Addr) bool { return addr.Is4() == isIPv4 && o.isUsable(e, addr) })
}

// isUsable reports whether an address works, and no limit may take it out.
func (o *oracle) isUsable(e *export, addr netip.Addr) bool {
	return !o.faults().breaks(e, addr) && !o.mayBeTakenOut(e, addr)
}

// countsAsPassing reports whether a single writer may move to an export.
func (o *oracle) countsAsPassing(standby *export) bool {
	isReached := func(addr netip.Addr) bool { return !o.faults().breaks(standby, addr) }
	if standby.cluster == localCluster || slices.ContainsFunc(standby.addrs, isReached) {
		return true
	}

	// Limit: a standby without a check of its own counts as passing unless the other ports of its path or its cluster take it out.
	ev := o.evidence[standby.cluster]
	switch {
	case standby.kind == byUncheckedSet:
		return true
	case standby.kind == byEndpoint:
		return ev.isHeard() || !ev.areSilent(ev.pods)
	}
	return slices.ContainsFunc(standby.addrs, func(addr netip.Addr) bool {
		path := ev.pathOf(standby, addr)
		if standby.isChecked() { // limit: the whole path stands for a port that awaits its turn
			return ev.takesTurns && path.has(port.accepts)
		}
		return !path.speakFor(standby) || !ev.areSilent(path)
	})
}
