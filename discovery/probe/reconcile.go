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

// setWantedLocked replaces the targets of a group, and creates it if it is new.
func (p *Prober) setWantedLocked(name string, list targetList) {
	g := p.groups[name]
	if g == nil {
		g = &group{name: name, turns: p.schedule.AddGroup(), published: noResults}
		p.groups[name] = g
	}
	g.wanted = list
	p.changeLocked(g)
}

func (p *Prober) removeGroupLocked(g *group) {
	g.setProbes(nil, time.Now(), 0)
	p.dequeueHostsLocked(g)
	p.schedule.RemoveGroup(g.turns)
	delete(p.groups, g.name)
	p.hasLostGroup, p.decided = true, false
	wake.Notify(p.wake)
}

// changeLocked has the targets of a group listed again.
func (p *Prober) changeLocked(g *group) {
	g.isChanged, p.decided = true, false
	p.republishLocked(g)
}

// republishLocked has a group judged again.
func (p *Prober) republishLocked(g *group) {
	g.pending = urgent
	wake.Notify(p.wake)
}

// refresh applies the changes of the groups that are due, and publishes them. It reports whether others still wait.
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

	if len(changed) > 0 || p.hasLostGroup {
		p.reconcileLocked(changed, now)
		p.divideRatesLocked()
		wake.Notify(p.rescheduled)
	}
	return p.publishLocked(now, due)
}

// reconcileLocked gives some groups a probe for each of their targets, within their share of the memory.
func (p *Prober) reconcileLocked(changed []*group, now time.Time) {
	fit := p.cfg.Fit()
	lists := make([][]wantedTarget, len(changed))
	for i, g := range changed {
		g.usesSpares = g.needsSpares()
		isUnused := func(t wantedTarget) bool { return t.origin.Role == pathhealth.SpareEndpoint && !g.usesSpares }
		lists[i] = slices.DeleteFunc(g.names.expandTargets(g.wanted.targets, fit), isUnused)
		g.size = len(lists[i])
	}
	p.divideMemoryLocked()

	growth := 0
	for _, g := range changed {
		growth += max(min(g.size, p.maxPerGroup)-len(g.probes), 1)
	}
	for i, g := range changed {
		g.setProbes(lists[i][:min(g.size, p.maxPerGroup)], now, p.startWindow(growth))
		g.isChanged = false
	}
}

// startWindow returns the time over which the first checks of some targets are spread.
func (p *Prober) startWindow(targets int) time.Duration {
	return min(startGap*time.Duration(targets), p.health.period())
}

// divideMemoryLocked limits the probes of each group, so that none can crowd out another.
func (p *Prober) divideMemoryLocked() {
	total, each := maxTracked, maxTrackedPerGroup
	if p.cfg.Purpose == purposePublished {
		total, each = p.cfg.Rates.Total, p.cfg.Rates.Group
	}

	sizes := make([]int, 0, len(p.groups))
	for _, g := range p.groups {
		sizes = append(sizes, min(g.size, each))
	}
	limit := min(schedule.FairShare(sizes, total), each)
	for _, g := range p.groups {
		if min(g.size, limit) != min(g.size, p.maxPerGroup) {
			p.changeLocked(g)
		}
	}
	p.maxPerGroup = limit
}

// divideRatesLocked tells each group how many checks it gets.
func (p *Prober) divideRatesLocked() {
	limit := p.schedule.Share()
	p.tracked, p.hostNames = 0, 0
	for _, g := range p.groups {
		p.tracked += len(g.probes)
		p.hostNames += len(g.names)
		if share := min(limit, g.turns.Demand()); share != g.share {
			g.share = share
			g.pending = max(g.pending, canWait)
		}
	}
	p.byID = nil
}
