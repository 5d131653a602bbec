package probe

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// This file turns the probes of each group into a Snapshot. Package pathhealth judges their results together, and may
// "condemn" a gateway: infer that it is down, because the rest of its address or its path has stopped replying.
// A path is all gateways of one kind and IP family in a cluster.
//
// A status belongs to one target. A judgement is all that pathhealth concludes about a group, and the verdict is the
// part of it that agents get. Condemning changes only the published state: the probe keeps its own.

// groupSnapshot is one group's part of a Snapshot. It is immutable.
type groupSnapshot struct {
	results    []sharedResult // in the order of Target.compare, without samples
	hosts      discovery.GatewayHosts
	unresolved []string // host names without an address, sorted
	isDecided  bool     // the first results are in: see Prober.Decided

	// What agents get.
	states  map[discovery.GatewayAddress]discovery.GatewayState
	verdict *pathhealth.Verdict

	coverage pathhealth.Coverage
	// condemned is the state that all condemned targets share. It is nil if there are none.
	condemned *State
}

// sharedResult is a Result that points to a probe's target and state, instead of copying them.
type sharedResult struct {
	target *Target
	state  *State
}

// noResults is the snapshot of a group that does not exist.
var noResults = &groupSnapshot{}

// publishLocked publishes a snapshot in which the due groups are up to date. It reports whether other groups still have
// unpublished changes.
func (p *Prober) publishLocked(now time.Time, due []*group) (isPending bool) {
	for _, g := range due {
		g.published = p.snapshotOf(g, now)
		g.publishedAt = now
		g.pending = upToDate
	}

	p.isAllDecided = true
	for _, g := range p.groups {
		p.isAllDecided = p.isAllDecided && g.published.isDecided && !g.isChanged
		isPending = isPending || g.pending != upToDate
	}
	if len(due) == 0 && !p.hasRemovedGroup {
		return isPending
	}

	next := &Snapshot{groups: make(map[string]*groupSnapshot, len(p.groups)), outdated: make(chan struct{})}
	next.Unresolved = map[string][]string{}
	for name, g := range p.groups {
		next.groups[name] = g.published
		if len(g.published.unresolved) > 0 {
			next.Unresolved[name] = g.published.unresolved
		}
	}

	p.hasRemovedGroup = false
	close(p.current.Swap(next).outdated)
	return isPending
}

// snapshotOf judges a group's results, and returns its part of the next snapshot.
func (p *Prober) snapshotOf(g *group, now time.Time) *groupSnapshot {
	judgement := g.judge(p.health, now)
	gateways := slices.DeleteFunc(slices.Clone(g.probes), func(probe *targetProbe) bool { return !probe.isGateway() })

	s := &groupSnapshot{results: make([]sharedResult, len(gateways))}
	for i, probe := range gateways {
		probe.applyJudgement(&judgement)
		if probe.isCondemned && s.condemned == nil {
			s.condemned = cmp.Or(g.published.condemned, &State{Status: Down, Since: now, Silent: true, Error: condemnedError})
		}
		s.results[i] = sharedResult{probe.target, s.stateOf(probe)}
	}

	byFamily := p.cfg.Purpose != purposeGateway
	s.setHosts(g, byFamily)
	s.isDecided = g.isDecided() && len(s.hosts) == len(g.hosts)

	s.verdict = new(judgement.Verdict)
	s.verdict.IsPartial = g.isPartial()
	s.verdict.IsFirstRound = g.isInFirstRound(s)
	s.setStates(gateways, g.checksPerPeriod)
	s.reuseUnchanged(g.published)

	s.coverage = p.coverageOf(g, s.results)
	s.coverage.Witnessed = judgement.Witnessed
	return s
}

// coverageOf says, for reports, how many of a group's targets are down or never checked, and how late a failure is noticed.
func (p *Prober) coverageOf(g *group, results []sharedResult) pathhealth.Coverage {
	coverage := pathhealth.Coverage{Omitted: g.wanted.omitted + max(g.probesWanted-p.maxPerGroup, 0)}
	for _, r := range results {
		if r.state.Status == Down {
			coverage.Down++
		}
	}
	if g.takesTurns() {
		coverage.SlowestNotice = p.health.lateDetectionTime(g.turns.Round(g.checksPerPeriod))
	}
	return coverage
}

// condemnedError is the State.Error of a target that is down without failed checks of its own.
const condemnedError = "inferred: the other checks of its address or its path get no reply"

// judge has package pathhealth decide which of the group's paths and addresses work.
func (g *group) judge(h Health, now time.Time) pathhealth.Judgement {
	in := pathhealth.Input{
		Observations: make([]*pathhealth.Observation, len(g.probes)),
		Heartbeat:    g.heartbeat,
		Period:       h.period(),
		Notice:       h.FirstVerdict(),
		Now:          now,
		TakesTurns:   g.takesTurns(),
	}
	for i, probe := range g.probes {
		in.Observations[i] = &probe.observed
	}

	judgement := pathhealth.Judge(in)
	judgement.Inherit(g.published.verdict)
	return judgement
}

// applyJudgement updates a gateway with what has been concluded about its address and its path.
func (p *targetProbe) applyJudgement(j *pathhealth.Judgement) {
	since, isLost := j.LostAddresses[p.observed.Addr]

	// When a node comes back, so do the ports that failed with it. At a crowded address, which has more ports than
	// checks in a period, their own next checks may be many minutes away.
	hasAddressReturned := p.fellWithAddress && !isLost
	if hasAddressReturned && p.observed.IsSilent && p.turn.IsCrowded() {
		p.forgetFailure()
	}

	// A port that was silent before its address was lost has a fault of its own, which outlasts that of the address.
	p.fellWithAddress = isLost && p.silences > 0 && p.observed.SilentSince.After(since)
	p.isCondemned = j.Condemns(&p.observed)
}

// stateOf returns the state to publish for a probe: its own, unless it is only inferred to be down.
func (s *groupSnapshot) stateOf(probe *targetProbe) *State {
	if probe.isCondemned && probe.state.Status != Down {
		return s.condemned
	}
	return probe.state
}

// isInFirstRound reports whether some target or host name still awaits its first result. Once the first round is over,
// new targets do not restart it. Unlike isDecided, it waits for samples too, and for all probes that take turns.
func (g *group) isInFirstRound(next *groupSnapshot) bool {
	if earlier := g.published.verdict; earlier != nil && !earlier.IsFirstRound {
		return false
	}
	isPending := func(p *targetProbe) bool { return p.state.Status == Unknown && !p.state.Impossible() }
	return len(next.hosts)+len(next.unresolved) < len(g.hosts) || slices.ContainsFunc(g.probes, isPending)
}

// setHosts adds the addresses of the group's host names, preferring those with a check result. With byFamily, an IP
// family without any result keeps its addresses too.
func (s *groupSnapshot) setHosts(g *group, byFamily bool) {
	if len(g.hosts) == 0 {
		return
	}

	isJudged := map[netip.Addr]bool{}
	isPartial := g.isPartial()
	for _, r := range s.results {
		if r.state.Status != Unknown || isPartial { // with too few checks for all, unchecked addresses count too
			isJudged[r.target.Addr] = true
		}
	}
	s.hosts = g.hosts.servableAddrs(isJudged, byFamily)

	for name, h := range g.hosts {
		if h.failed && len(s.hosts[name]) == 0 {
			s.unresolved = append(s.unresolved, name)
		}
	}
	slices.Sort(s.unresolved)
}

// reuseUnchanged shares what has not changed with the snapshot before, so that readers can tell by the pointers.
func (s *groupSnapshot) reuseUnchanged(before *groupSnapshot) {
	if maps.Equal(s.states, before.states) {
		s.states = before.states
	}
	if s.hosts.Equal(before.hosts) {
		s.hosts = before.hosts
	}
	if s.verdict.Equal(before.verdict) {
		s.verdict = before.verdict
	}
}
