package probe

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/isthmus-dns/isthmus/internal/backoff"
	"github.com/isthmus-dns/isthmus/internal/wake"
)

// targetProbe is the check state of one target.
type targetProbe struct {
	State
	health         Health             // that its goroutine follows
	stop           context.CancelFunc // ends the goroutine
	good           bool               // the last result
	streak         int                // consecutive identical results
	rtt            time.Duration      // smoothed; State has it when it has moved
	id             uint64
	postponedUntil time.Time // set when another watcher's check has passed
}

// runChecks checks a target until ctx ends, starting after wait.
func (p *Prober) runChecks(ctx context.Context, t Target, probe *targetProbe, h Health, wait time.Duration) {
	var start time.Time // of the last check
	timeout := h.Timeout
	for backoff.Sleep(ctx, wait) {
		if wait = p.postponement(probe, start); wait > 0 {
			continue
		}
		start = time.Now()
		r := p.checkAnyPath(ctx, t, timeout)
		if ctx.Err() != nil {
			return
		}
		if p.cfg.IgnoreRTT {
			r.rtt = 0
		}
		p.mu.Lock()
		before := probe.State
		next := start.Add(probe.observe(r, h))
		after := probe.State
		isBeforeFirstVerdict := after.Status == Unknown && probe.streak == h.Unhealthy-1
		if r.problem == "" && p.sharesLocked() && len(p.passed) < maxPassed {
			p.passed = append(p.passed, probe.id)
		}
		p.mu.Unlock()
		if t.Tunnel {
			timeout = nextTimeout(timeout, time.Since(start), r, after.Status, h)
			if isBeforeFirstVerdict && r.mayBeSlow() {
				timeout = firstVerdictTimeout(h)
			}
		}
		if after != before {
			wake.Notify(p.wake)
		}
		if after.Status != before.Status && (before.Status != Unknown || after.Status == Down) { // that a new target is up changes no answer
			level := map[Status]slog.Level{Up: slog.LevelInfo, Down: slog.LevelWarn}[after.Status]
			p.cfg.Logger.Log(ctx, level, "target is "+after.Status.String(), "purpose", p.cfg.Purpose, "cluster", t.Cluster,
				"address", t.Addr, "port", t.Port, "host", cmp.Or(t.ServerName, t.Host), "error", after.Error)
		}
		wait = time.Until(next)
	}
}

const (
	// maxTunnelTimeout allows a check of three round trips of 2 s.
	maxTunnelTimeout = 8 * time.Second
	// maxFirstVerdictTimeout also allows for the connection to a relay, which makes it seven.
	maxFirstVerdictTimeout = 15 * time.Second
)

// firstVerdictTimeout returns the timeout of the check that would mark a new tunnel as down, while the speed of its path is unknown.
// It adds the period that a known target waits for its first failed check, so a dead tunnel is still detected in time.
func firstVerdictTimeout(h Health) time.Duration {
	return max(h.Timeout, min(h.Timeout+h.longestPeriod(), maxFirstVerdictTimeout))
}

// nextTimeout adapts the timeout of a tunnel's checks to a slow path. It is twice what the last good check took, and doubles after a
// timeout. It grows only while the tunnel is down, so that a failure is not detected later.
func nextTimeout(timeout, took time.Duration, r result, status Status, h Health) time.Duration {
	switch {
	case r.problem == "":
		timeout = 2 * max(took, r.rtt)
	case status == Down && took >= timeout:
		timeout *= 2
	}
	return max(h.Timeout, min(timeout, maxTunnelTimeout))
}

// observe records a result and returns the time between the starts of this check and the next.
//
// As in Envoy, an unknown target is up with its first good check. It is down only after Unhealthy bad ones in a row, as in
// Kubernetes: a single lost packet says nothing, however new the target.
func (p *targetProbe) observe(r result, h Health) time.Duration {
	if r.rtt > 0 {
		// A lost SYN adds a second or more that is not latency, so outliers are capped, and one that came first is replaced.
		if p.rtt == 0 || p.rtt > time.Second && r.rtt < p.rtt/2 {
			p.rtt = r.rtt
		}
		p.rtt += (min(r.rtt, 2*p.rtt) - p.rtt) / 8
		// Each change is sent to all agents. They compare clusters by bands of several milliseconds.
		if d := (p.rtt - p.RTT).Abs(); p.RTT == 0 || d > time.Millisecond && d > p.RTT/10 {
			p.RTT = p.rtt
		}
	}
	p.Error, p.Cause, p.noRoute = r.problem, r.cause, r.noRoute
	if r.localError {
		return h.period()
	}
	good := r.problem == ""
	if p.good != good {
		p.good, p.streak = good, 0
	}
	p.streak++
	p.Silent, p.Responds = r.silent, r.responds
	p.Certified, p.CertificateError = r.certified, r.certificateProblem
	p.Accepts, p.HTTPStatus = r.visit.accepts, r.visit.status
	p.Redirected, p.NeedsCertificate = r.visit.isRedirected, r.visit.needsCertificate
	switch {
	case good && p.Status != Up && (p.Status == Unknown || p.streak >= h.Healthy):
		p.Status, p.Since = Up, time.Now()
	case !good && p.Status != Down && p.streak >= h.Unhealthy:
		p.Status, p.Since = Down, time.Now()
	case good == (p.Status == Down): // the status is in doubt
		return h.recheckInterval()
	}
	return h.period()
}
