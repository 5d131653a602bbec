package probe

import (
	"context"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/pkg/schedule"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// This file takes the due checks from the schedule, runs them and records their results. Prober.Run starts dispatch.
//
// The schedule knows when each probe is due, and applies the rate limits. dispatch only decides when to consult it:
// it sleeps until nextBatch, or until a signal on rescheduled says that a check may be due sooner. Either way it
// starts nothing before earliestBatch, so that due checks accumulate.

// Checks start in batches, because waking up costs more than a check.
// At the full rate, a check is delayed by a hundredth of its period.
const (
	batchesPerPeriod = 100
	maxBatchGap      = 50 * time.Millisecond
)

// job is one check. It has copies of what the check needs, so that it can run without the prober's lock.
type job struct {
	probe   *targetProbe
	target  *Target
	began   time.Time
	timeout time.Duration
}

// dispatch starts the checks that are due, until ctx ends.
func (p *Prober) dispatch(ctx context.Context, running *sync.WaitGroup) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	pool := workers{running: running, idle: make(chan job), run: func(j job) { p.runJob(ctx, j) }}
	defer close(pool.idle)

	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-p.rescheduled:
		}

		jobs, next := p.takeBatch(time.Now())
		for _, j := range jobs {
			pool.start(j)
		}
		timer.Reset(time.Until(next))
	}
}

// takeBatch returns the checks to start now, and when to call it again.
func (p *Prober) takeBatch(now time.Time) (jobs []job, next time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Before(p.earliestBatch) {
		p.nextBatch = p.earliestBatch
		return nil, p.nextBatch
	}

	for _, probe := range p.schedule.Start(now) {
		probe.group.awaitIfEarly(probe) // Decided waits for the probes of the first period
		jobs = append(jobs, job{probe: probe, target: probe.target, began: now, timeout: max(probe.timeout, p.health.Timeout)})
	}

	// Rates.Total is the limit of checks per period. With fewer probes than that, the pause after a batch shrinks in
	// proportion. It does not if the next check is overdue, which means that the rate limits are holding checks back.
	gap := min(p.health.period()/batchesPerPeriod, maxBatchGap)
	due := p.schedule.NextDue(now.Add(maxInterval))
	if isWithinRates := due.After(now); isWithinRates {
		gap = gap * time.Duration(min(p.probeCount, p.cfg.Rates.Total)) / time.Duration(p.cfg.Rates.Total)
	}
	p.earliestBatch = now.Add(gap)
	p.nextBatch = laterOf(due, p.earliestBatch)
	return jobs, p.nextBatch
}

func laterOf(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// runJob runs one check, and records its result.
func (p *Prober) runJob(ctx context.Context, j job) {
	r := p.checkAnyPath(ctx, *j.target, j.timeout)
	if ctx.Err() != nil {
		return
	}
	if p.cfg.IgnoreRTT {
		r.rtt = 0
	}

	if changed := p.finishJob(j, r); changed != nil {
		p.changes.write(ctx, &p.cfg, j.target, changed)
	}
}

// finishJob records a result and schedules the next check. It returns the new state of a target that has gone down or
// come back, for the log, and otherwise nil.
func (p *Prober) finishJob(j job, r result) *State {
	p.mu.Lock()
	defer p.mu.Unlock()

	probe := j.probe
	before := *probe
	isSample := !probe.isGateway()
	if isSample {
		r = r.forSample() // any reply passes, even a refusal
	}

	outcome := probe.observe(r, j.began, p.health)
	if j.target.Tunnel {
		probe.adaptTimeout(r, time.Since(j.began), p.health)
	}
	p.scheduleNextLocked(j, outcome)
	if probe.turn.IsRemoved() { // the target was removed during its check
		return nil
	}

	if r.problem == "" {
		p.sharePassLocked(probe) // so that the other watcher replicas can postpone their check
	}
	if probe.group.recordChange(&before, probe) {
		wake.Notify(p.refreshNeeded)
	}

	wasDown, isDown := before.state.Status == Down, probe.state.Status == Down
	if isSample || wasDown == isDown {
		return nil
	}
	return probe.state
}

// scheduleNextLocked sets the time of a target's next check, and wakes dispatch if that would sleep past it.
func (p *Prober) scheduleNextLocked(j job, outcome schedule.Outcome) {
	due := j.began.Add(p.health.period())
	switch outcome {
	case schedule.InDoubt: // the status may be about to change
		due = j.began.Add(p.health.recheckInterval())
	case schedule.Passed:
		due = j.probe.dueAfterPass(p.health)
	}

	j.probe.turn.Finish(outcome, due)
	if due.Before(p.nextBatch) {
		wake.Notify(p.rescheduled)
	}
}
