package probe

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"time"
)

// The watchers of a cluster have the same targets. If these are many, a watcher tells the others which checks have
// passed, and they put off their own. Only good news is shared, and only about targets that are up here, too. So each
// watcher finds out by itself that a target is down, and needs no other one for anything.

const (
	// shareFrom is from how many targets on checks are shared. Fewer cost less than the messages.
	shareFrom = 64
	// ShareEvery is how often the others are to be told what has passed.
	ShareEvery = 200 * time.Millisecond
	// shareWait is how much longer than a period the next good news is waited for at most.
	shareWait = 1200 * time.Millisecond
	// ownEvery is after how many periods a watcher checks all the same: its node may have another way there.
	ownEvery = 12
	// maxPassed is how many numbers fit into a packet.
	maxPassed = 800
)

// id returns the number by which watchers name a target. No cluster can choose that of another one's target.
func (t Target) id() uint64 {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %s %d %s %d %t %s", t.Cluster, t.Addr, t.Port, t.Host, t.Check, t.Secure, t.Path))
	return binary.BigEndian.Uint64(sum[:])
}

// sharesLocked reports whether there are many targets, and a dead one is still found in time if its check is put off.
func (p *Prober) sharesLocked() bool {
	return len(p.probes) >= shareFrom && p.health.Interval+ShareEvery+shareWait <= p.health.longestPeriod()
}

// Passed returns the targets whose checks have passed since the last call, for Trust of the cluster's other watchers.
func (p *Prober) Passed() []uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	passed := p.passed
	p.passed = nil
	return passed
}

// Trust puts off the checks of targets that another watcher has just found up.
func (p *Prober) Trust(passed []uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.sharesLocked() {
		return
	}
	for _, id := range passed {
		if probe := p.byID[id]; probe != nil {
			// Of two watchers that have checked at the same time, chance decides which goes on.
			probe.putOff = time.Now().Add(p.health.Interval + shareWait - rand.N(shareWait-2*ShareEvery))
		}
	}
}

// putOffFor returns how long a check that is due can wait.
func (p *Prober) putOffFor(probe *probed, last time.Time) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if probe.Status != Up || !probe.good {
		return 0
	}
	return min(time.Until(probe.putOff), time.Until(last.Add(ownEvery*p.health.Interval)))
}
