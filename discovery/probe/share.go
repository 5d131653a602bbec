package probe

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// All watcher replicas of a cluster have the same targets. With many targets, each replica tells the others which
// checks passed, and they postpone their own. Only successes are shared, and only for targets that the receiver also
// considers up, so each replica detects a failure by itself and depends on no other. Targets that take turns are not
// shared: their verdict depends on the replies that this watcher gets.

const (
	// minTargetsToShare is the number of targets from which results are shared. Fewer checks cost less than the
	// messages.
	minTargetsToShare = 64
	// ShareEvery is how often results are sent to the other replicas.
	ShareEvery = 200 * time.Millisecond
	// shareWait is how long past a period a replica waits for the next shared result.
	shareWait = 1200 * time.Millisecond
	// maxSkippedPeriods is after how many periods a replica checks regardless, because its node may have a different
	// path.
	maxSkippedPeriods = 12
	// maxPassed is how many numbers fit into a packet.
	maxPassed = 800
)

// id returns the number by which watchers name a target. No cluster can choose that of another one's target.
func (t *Target) id() uint64 {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %s %d %s %d %t %s", t.Cluster, t.Addr, t.Port, t.Host, t.Check, t.Secure, t.Path))
	return binary.BigEndian.Uint64(sum[:])
}

// sharesLocked reports whether there are many targets, and a dead one is still found in time if its check is put off.
func (p *Prober) sharesLocked() bool {
	return p.tracked >= minTargetsToShare && p.health.Interval+ShareEvery+shareWait <= p.health.longestPeriod()
}

// sharePassLocked notes a check for Passed.
func (p *Prober) sharePassLocked(probe *targetProbe) {
	if p.sharesLocked() && probe.isShared() && len(p.passed) < maxPassed {
		p.passed = append(p.passed, probe.sharedID())
	}
}

func (p *targetProbe) isShared() bool {
	return p.seen.Role == pathhealth.Gateway && !p.group.takesTurns()
}

func (p *targetProbe) sharedID() uint64 {
	if p.id == 0 {
		p.id = p.target.id()
	}
	return p.id
}

// Passed returns the targets whose checks have passed since the last call, for Trust of the cluster's other watchers.
func (p *Prober) Passed() []uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	passed := p.passed
	p.passed = nil
	return passed
}

// Trust postpones the checks of targets that another watcher has just found up.
func (p *Prober) Trust(passed []uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.sharesLocked() {
		return
	}
	if p.byID == nil {
		p.indexSharedLocked()
	}

	for _, id := range passed {
		probe := p.byID[id]
		if probe == nil || probe.state.Status != Up || !probe.good {
			continue
		}
		// Of two watchers that have checked at the same time, chance decides which goes on.
		probe.postponedUntil = latest(probe.postponedUntil, time.Now().Add(p.health.Interval+shareWait-rand.N(shareWait-2*ShareEvery)))
		probe.turn.Reschedule(probe.dueAfterPass(p.health))
	}
}

func (p *Prober) indexSharedLocked() {
	p.byID = map[uint64]*targetProbe{}
	for _, g := range p.groups {
		if g.takesTurns() {
			continue
		}
		for _, probe := range g.probes {
			if probe.isShared() {
				p.byID[probe.sharedID()] = probe
			}
		}
	}
}

// dueAfterPass returns when a target that is up needs its next check.
func (p *targetProbe) dueAfterPass(h Health) time.Time {
	postponed := min(p.postponedUntil.Sub(p.seen.CheckedAt), maxSkippedPeriods*h.Interval)
	return p.seen.CheckedAt.Add(max(h.period(), postponed))
}
