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

// groupSnapshot is one group's part of a Snapshot. It is immutable.
type groupSnapshot struct {
	results    []sharedResult // in the order of Target.compare, without samples
	hosts      discovery.GatewayHosts
	unresolved []string
	isDecided  bool

	// What agents get.
	states  map[discovery.GatewayAddress]discovery.GatewayState
	verdict *pathhealth.Verdict

	coverage pathhealth.Coverage
	// condemned is the state of the targets that are down with their address or their path. It is nil if there are none.
	condemned *State
}

// sharedResult is a Result that takes no memory of its own.
type sharedResult struct {
	target *Target
	state  *State
}

// noResults is the snapshot of a group that does not exist.
var noResults = &groupSnapshot{}

// publishLocked makes a snapshot with the groups that are due, and closes the one before. It reports whether others still wait.
func (p *Prober) publishLocked(now time.Time, due []*group) (isPending bool) {
	for _, g := range due {
		g.published = p.snapshotOf(g, now)
		g.publishedAt, g.pending = now, upToDate
	}

	p.decided = true
	for _, g := range p.groups {
		p.decided = p.decided && g.published.isDecided && !g.isChanged
		isPending = isPending || g.pending != upToDate
	}
	if len(due) == 0 && !p.hasLostGroup {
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
	p.hasLostGroup = false
	close(p.current.Swap(next).outdated)
	return isPending
}

// snapshotOf judges a group.
func (p *Prober) snapshotOf(g *group, now time.Time) *groupSnapshot {
	judgement := g.judge(p.health, now)
	gateways := slices.DeleteFunc(slices.Clone(g.probes), func(probe *targetProbe) bool { return probe.seen.Role != pathhealth.Gateway })

	s := &groupSnapshot{results: make([]sharedResult, len(gateways))}
	for i, probe := range gateways {
		probe.follow(&judgement)
		if probe.isCondemned && s.condemned == nil {
			s.condemned = cmp.Or(g.published.condemned, &State{Status: Down, Since: now, Silent: true, Error: condemnedError})
		}
		s.results[i] = sharedResult{probe.target, s.stateOf(probe)}
	}
	s.setHosts(g, p.cfg.Purpose != purposeGateway)
	s.isDecided = g.isDecided() && len(s.hosts) == len(g.names)

	s.verdict = new(judgement.Verdict)
	s.verdict.IsPartial = g.isPartial()
	s.verdict.IsFirstRound = g.isInFirstRound(s)
	s.setStates(gateways, g.share)
	s.reuseUnchanged(g.published)

	s.coverage = pathhealth.Coverage{Witnessed: judgement.Witnessed, Omitted: g.wanted.omitted + max(g.size-p.maxPerGroup, 0)}
	for _, r := range s.results {
		if r.state.Status == Down {
			s.coverage.Down++
		}
	}
	if g.takesTurns() {
		s.coverage.SlowestNotice = p.health.noticeBeyondPromise(g.turns.Round(g.share))
	}
	return s
}

// condemnedError is the State.Error of a target that is down without failed checks of its own.
const condemnedError = "inferred: the other checks of its address or its path get no reply"

func (g *group) judge(h Health, now time.Time) pathhealth.Judgement {
	in := pathhealth.Input{Heartbeat: g.heartbeat, Period: h.period(), Notice: h.FirstVerdict(), Now: now, TakesTurns: g.takesTurns()}
	in.Observations = make([]*pathhealth.Observation, len(g.probes))
	for i, probe := range g.probes {
		in.Observations[i] = &probe.seen
	}

	judgement := pathhealth.Judge(in)
	judgement.Inherit(g.published.verdict)
	return judgement
}

// follow applies a judgement to a gateway.
func (p *targetProbe) follow(j *pathhealth.Judgement) {
	since, isLost := j.LostAddresses[p.seen.Addr]
	// The ports of a node return with it. Their own turns may be many minutes away.
	if p.fellWithAddress && !isLost && p.seen.IsSilent && p.turn.IsCrowded() {
		p.forgetFailure()
	}
	p.fellWithAddress = isLost && p.silences > 0 && p.seen.SilentSince.After(since)
	p.isCondemned = j.Condemns(&p.seen)
}

func (s *groupSnapshot) stateOf(probe *targetProbe) *State {
	if probe.isCondemned && probe.state.Status != Down {
		return s.condemned
	}
	return probe.state
}

// isInFirstRound reports whether there has always been a target or a host name that the prober knows nothing about.
func (g *group) isInFirstRound(next *groupSnapshot) bool {
	if earlier := g.published.verdict; earlier != nil && !earlier.IsFirstRound {
		return false
	}
	isPending := func(p *targetProbe) bool { return p.state.Status == Unknown && !p.state.Impossible() }
	return len(next.hosts)+len(next.unresolved) < len(g.names) || slices.ContainsFunc(g.probes, isPending)
}

// setHosts adds the addresses of the group's host names. See servableAddrs for byFamily.
func (s *groupSnapshot) setHosts(g *group, byFamily bool) {
	if len(g.names) == 0 {
		return
	}

	isJudged, isPartial := map[netip.Addr]bool{}, g.isPartial()
	for _, r := range s.results {
		if r.state.Status != Unknown || isPartial { // beyond the rates, an address is usable while it waits
			isJudged[r.target.Addr] = true
		}
	}
	s.hosts = g.names.servableAddrs(isJudged, byFamily)

	for name, h := range g.names {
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
