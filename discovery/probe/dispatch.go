package probe

import (
	"context"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/schedule"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Checks start in batches, because waking up costs more than a check. At the full rate, that delays one by a hundredth of its period.
const (
	batchesPerPeriod = 100
	maxBatchGap      = 50 * time.Millisecond
)

// job is one check. It has what the check needs without the lock.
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

// maxWorkers is enough for the full rate to clusters that are 100 ms away.
const maxWorkers = 128

// workers reuses goroutines, because growing the stack of a new one takes a tenth of a check's processor time.
type workers struct {
	running *sync.WaitGroup
	run     func(job)
	idle    chan job
	count   int
}

// start never waits, so checks that hang delay no others.
func (w *workers) start(j job) {
	select {
	case w.idle <- j:
		return
	default:
	}

	if w.count == maxWorkers {
		w.running.Go(func() { w.run(j) })
		return
	}
	w.count++
	w.running.Go(func() {
		w.run(j)
		for next := range w.idle {
			w.run(next)
		}
	})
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
		probe.group.countStart(probe)
		jobs = append(jobs, job{probe, probe.target, now, max(probe.timeout, p.health.Timeout)})
	}

	gap := min(p.health.period()/batchesPerPeriod, maxBatchGap)
	due := p.schedule.NextDue(now.Add(maxInterval))
	if isWithinRates := due.After(now); isWithinRates {
		gap = gap * time.Duration(min(p.tracked, p.cfg.Rates.Total)) / time.Duration(p.cfg.Rates.Total)
	}
	p.earliestBatch = now.Add(gap)
	p.nextBatch = latest(due, p.earliestBatch)
	return jobs, p.nextBatch
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func (p *Prober) runJob(ctx context.Context, j job) {
	r := p.checkAnyPath(ctx, *j.target, j.timeout)
	if ctx.Err() != nil {
		return
	}
	if p.cfg.IgnoreRTT {
		r.rtt = 0
	}

	if changed := p.finish(j, r); changed != nil {
		p.changes.write(ctx, &p.cfg, j.target, changed)
	}
}

// finish records a result and schedules the next check. It returns the new state if that is worth a log line.
func (p *Prober) finish(j job, r result) *State {
	p.mu.Lock()
	defer p.mu.Unlock()
	probe, before := j.probe, *j.probe
	isSample := probe.seen.Role != pathhealth.Gateway
	if isSample && !r.localError { // any reply will do, and nothing reads its distance
		r.rtt = 0
		if !r.silent {
			r.problem = ""
		}
	}

	outcome := probe.observe(r, j.began, p.health)
	if j.target.Tunnel {
		probe.adaptTimeout(r, time.Since(j.began), p.health)
	}
	p.scheduleNextLocked(j, outcome)
	if probe.turn.IsRemoved() {
		return nil
	}

	if r.problem == "" {
		p.sharePassLocked(probe)
	}
	if probe.group.recordChange(&before, probe) {
		wake.Notify(p.wake)
	}

	wasDown, isDown := before.state.Status == Down, probe.state.Status == Down
	if isSample || wasDown == isDown {
		return nil
	}
	return probe.state
}

func (p *Prober) scheduleNextLocked(j job, outcome schedule.Outcome) {
	due := j.began.Add(p.health.period())
	switch outcome {
	case schedule.InDoubt:
		due = j.began.Add(p.health.recheckInterval())
	case schedule.Passed:
		due = j.probe.dueAfterPass(p.health)
	}

	j.probe.turn.Finish(outcome, due)
	if due.Before(p.nextBatch) {
		wake.Notify(p.rescheduled)
	}
}
