package probe

import (
	"net/netip"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/schedule"
)

// targetProbe is the check state of one target. The prober's lock guards it.
type targetProbe struct {
	// Snapshots share the target and the state, so a change replaces them.
	target *Target
	state  *State

	group *group
	turn  *schedule.Turn[*targetProbe]
	seen  pathhealth.Observation

	rtt            time.Duration // smoothed; State has it when it has moved
	timeout        time.Duration // of a tunnel on a slow path; 0: that of the settings
	id             uint64        // see sharedID
	postponedUntil time.Time     // set when another watcher's check has passed

	streak   int  // consecutive identical results
	silences int  // consecutive checks without any reply
	good     bool // the last result

	isAwaited       bool // see group.isDecided
	isCondemned     bool // the last snapshot has it down with its address or its path
	fellWithAddress bool // it has been silent only since its whole address was
}

// noState is the state of all targets before their first check.
var noState = &State{}

// observe records the result of a check.
//
// As in Envoy, an unknown target is up with its first good check. It is down only after Unhealthy bad ones in a row, as in
// Kubernetes: a single lost packet says nothing, however new the target.
func (p *targetProbe) observe(r result, began time.Time, h Health) schedule.Outcome {
	state := *p.state
	state.RTT = p.smoothRTT(r.rtt)
	state.Error, state.Cause, state.noRoute = r.problem, r.cause, r.noRoute

	// The route to a remote cluster may be withdrawn when that is lost.
	hasLostRoute := r.noRoute && !p.seen.RepliedAt.IsZero() && p.seen.Origin != noOrigin
	if r.localError && !hasLostRoute {
		p.setState(state)
		return schedule.Failed
	}

	p.countResult(r, began, h)
	state.Silent, state.Responds = r.silent, r.responds
	state.Certified, state.CertificateError = r.certified, r.certificateProblem
	state.Accepts, state.HTTPStatus = r.visit.accepts, r.visit.status
	state.Redirected, state.NeedsCertificate = r.visit.isRedirected, r.visit.needsCertificate

	switch {
	case p.good && (state.Status == Unknown || p.streak >= h.Healthy):
		state.Status = Up
	case !p.good && p.streak >= h.Unhealthy:
		state.Status = Down
	}
	if state.Status != p.state.Status {
		state.Since = time.Now()
	}
	p.setState(state)

	contradictsStatus := p.good == (state.Status == Down)
	isFallingSilent := r.silent && !p.seen.IsSilent
	switch {
	case contradictsStatus, isFallingSilent:
		return schedule.InDoubt
	case p.good:
		return schedule.Passed
	}
	return schedule.Failed
}

func (p *targetProbe) setState(state State) {
	if state != *p.state {
		p.state = new(state)
	}
	p.seen.HasNoRoute = state.isUnusable()
}

// countResult continues or ends the streaks of results and of silence.
func (p *targetProbe) countResult(r result, began time.Time, h Health) {
	if good := r.problem == ""; p.good != good {
		p.good, p.streak = good, 0
	}
	p.streak++

	p.seen.CheckedAt = began
	if r.silent {
		if p.silences == 0 {
			p.seen.SilentSince = began
		}
		p.silences++
	} else {
		p.silences = 0
		p.seen.RepliedAt = began
		p.seen.IsHollow = r.connected && !p.provesServer(r)
	}
	p.seen.IsSilent = p.silences >= h.Unhealthy
}

// provesServer reports whether a check that got its connection has also got what it came for. A watcher would send heartbeats.
func (p *targetProbe) provesServer(r result) bool {
	return p.seen.Role != pathhealth.GossipAddress && (p.good || r.responds)
}

// smoothRTT adds a measurement, if there is one, and returns the time to publish.
func (p *targetProbe) smoothRTT(measured time.Duration) time.Duration {
	published := p.state.RTT
	if measured <= 0 {
		return published
	}

	// A lost SYN adds a second or more that is not latency, so outliers are capped, and one that came first is replaced.
	if p.rtt == 0 || p.rtt > time.Second && measured < p.rtt/2 {
		p.rtt = measured
	}
	p.rtt += (min(measured, 2*p.rtt) - p.rtt) / 8

	// Each change is sent to all agents. They compare clusters by bands of several milliseconds.
	if published == 0 || (p.rtt-published).Abs() > max(time.Millisecond, published/10) {
		return p.rtt
	}
	return published
}

// forgetFailure makes the target one without a result, which has its address's.
func (p *targetProbe) forgetFailure() {
	p.state = noState
	p.streak, p.silences = 0, 0
	p.seen.IsSilent = false
}

// port returns the key of the target's state in what agents get.
func (t *Target) port() discovery.GatewayAddress {
	return discovery.GatewayAddress{AddrPort: netip.AddrPortFrom(t.Addr, t.Port), Check: t.Check}.Plain()
}

const (
	// maxTunnelTimeout allows a check of three round trips of 2 s.
	maxTunnelTimeout = 8 * time.Second
	// maxFirstVerdictTimeout also allows for the connection to a relay, which makes it seven.
	maxFirstVerdictTimeout = 15 * time.Second
)

// adaptTimeout adapts the timeout of a tunnel's checks to a slow path. It is twice what the last good check took, and doubles after a
// timeout. It grows only while the tunnel is down, so that a failure is not detected later.
func (p *targetProbe) adaptTimeout(r result, took time.Duration, h Health) {
	timeout := max(p.timeout, h.Timeout)
	switch {
	case r.problem == "":
		timeout = 2 * max(took, r.rtt)
	case p.state.Status == Down && took >= timeout:
		timeout *= 2
	}
	p.timeout = min(timeout, maxTunnelTimeout)

	// The speed of a new tunnel's path is unknown. The check that would mark it as down gets the period that a known target waits for
	// its first failed check, so a dead tunnel is still detected in time.
	isBeforeFirstVerdict := p.state.Status == Unknown && p.streak == h.Unhealthy-1
	if isBeforeFirstVerdict && r.mayBeSlow() {
		p.timeout = min(h.Timeout+h.longestPeriod(), maxFirstVerdictTimeout)
	}
}
