package probe

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/schedule"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// This file keeps the probes in line with the wanted targets. A change only marks its group and wakes Run, which calls
// refresh to apply it. It also clears isAllDecided, so that [Prober.Decided] does not report an outdated snapshot as
// complete. To publish a group is to put its results into a new Snapshot.
//
// A group has two marks: pending says how soon it must be published, and isChanged that its probes must be rebuilt
// first. refresh takes these steps:
//
//  1. It selects the groups that are due, by their pending mark. The others wait, even if they are changed.
//  2. reconcileLocked divides the memory (how many probes may exist), rebuilds the probes and clears isChanged.
//  3. divideRatesLocked divides the rates (how many checks run in a period).
//  4. publishLocked publishes the due groups and clears pending.
//
// All groups share the memory and the rates, so steps 2 and 3 may mark other groups, for a later refresh.

// setWantedLocked replaces the targets of a group, and creates it if it is new.
func (p *Prober) setWantedLocked(name string, list targetList) {
	g := p.groups[name]
	if g == nil {
		g = &group{name: name, turns: p.schedule.AddGroup(), published: noResults}
		p.groups[name] = g
	}
	g.wanted = list
	p.markChangedLocked(g)
}

// removeGroupLocked stops a group's checks and lookups, and has refresh publish a snapshot without it.
func (p *Prober) removeGroupLocked(g *group) {
	g.setProbes(nil, time.Now(), 0)
	p.dequeueHostsLocked(g)
	p.schedule.RemoveGroup(g.turns)
	delete(p.groups, g.name)
	p.hasRemovedGroup = true
	p.isAllDecided = false
	wake.Notify(p.refreshNeeded)
}

// markChangedLocked makes refresh rebuild a group's probes, and publish it.
func (p *Prober) markChangedLocked(g *group) {
	g.isChanged = true
	p.isAllDecided = false
	p.republishLocked(g)
}

// republishLocked makes refresh publish a group again, with the probes that it has.
func (p *Prober) republishLocked(g *group) {
	g.pending = urgent
	wake.Notify(p.refreshNeeded)
}

// refresh applies the changes of the groups that are due for a snapshot, and publishes them. It reports whether other
// groups still have unpublished changes. The goroutines that it starts for host names join running.
func (p *Prober) refresh(ctx context.Context, running *sync.WaitGroup) (isPending bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	var due, changed []*group
	for _, g := range p.groups {
		if !g.isDue(now, p.health.period()) {
			continue
		}
		due = append(due, g)
		if g.isChanged {
			p.syncHostsLocked(ctx, running, g)
			changed = append(changed, g)
		}
	}

	if len(changed) > 0 || p.hasRemovedGroup {
		p.reconcileLocked(changed, now)
		p.divideRatesLocked()
		wake.Notify(p.rescheduled) // dispatch may have new checks to start
	}
	return p.publishLocked(now, due)
}

// reconcileLocked gives the changed groups a probe for each of their targets, within their share of the memory.
func (p *Prober) reconcileLocked(changed []*group, now time.Time) {
	mayDial := p.cfg.Fit()
	lists := make([][]wantedTarget, len(changed))
	for i, g := range changed {
		// Spares are further samples of a cluster's endpoints, checked only while the usual few do not reply.
		g.usesSpares = g.needsSpares()
		isUnused := func(t wantedTarget) bool { return t.origin.Role == pathhealth.SpareEndpoint && !g.usesSpares }
		lists[i] = slices.DeleteFunc(g.hosts.expandTargets(g.wanted.targets, mayDial), isUnused)
		g.probesWanted = len(lists[i])
	}
	p.divideMemoryLocked()

	// The more probes are new, the longer the window over which their first checks are spread.
	// Each changed group counts at least once, even if it only replaces or drops targets.
	growth := 0
	for _, g := range changed {
		growth += max(min(g.probesWanted, p.maxPerGroup)-len(g.probes), 1)
	}
	for i, g := range changed {
		g.setProbes(lists[i][:min(g.probesWanted, p.maxPerGroup)], now, p.startWindow(growth))
		g.isChanged = false
	}
}

// startWindow returns the time over which the first checks of some targets are spread.
func (p *Prober) startWindow(targets int) time.Duration {
	return min(startGap*time.Duration(targets), p.health.period())
}

// divideMemoryLocked sets maxPerGroup, the limit on each group's probes, so that no group can crowd out another.
func (p *Prober) divideMemoryLocked() {
	total := maxTracked
	perGroup := maxTrackedPerGroup
	if p.cfg.Purpose == purposePublishedHost {
		// Each target of a published host needs a check in every period, so keep no more than the rates can check.
		total = p.cfg.Rates.Total
		perGroup = p.cfg.Rates.Group
	}

	sizes := make([]int, 0, len(p.groups))
	for _, g := range p.groups {
		sizes = append(sizes, min(g.probesWanted, perGroup))
	}
	limit := min(schedule.FairShare(sizes, total), perGroup)

	// A new limit may also change the probes of groups whose targets are the same.
	for _, g := range p.groups {
		if min(g.probesWanted, limit) != min(g.probesWanted, p.maxPerGroup) {
			p.markChangedLocked(g)
		}
	}
	p.maxPerGroup = limit
}

// divideRatesLocked sets how many checks each group gets in a period, and updates the prober's totals.
func (p *Prober) divideRatesLocked() {
	// A group gets the checks that it can use (Demand), up to a limit that is the same for all (Share).
	limit := p.schedule.Share()
	p.probeCount = 0
	p.hostCount = 0
	for _, g := range p.groups {
		p.probeCount += len(g.probes)
		p.hostCount += len(g.hosts)
		if share := min(limit, g.turns.Demand()); share != g.checksPerPeriod {
			g.checksPerPeriod = share
			g.pending = max(g.pending, canWait) // its snapshot depends on the share, but not urgently
		}
	}

	// The index of the probes is now outdated. [Prober.Trust] rebuilds it when another replica next sends results.
	p.byID = nil
}
