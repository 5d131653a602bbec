package probe

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/schedule"
)

// group has the targets of one cluster or, for local endpoints, of one service. A change costs work only in its own group. The prober's
// lock guards it.
type group struct {
	name      string
	wanted    targetList
	isChanged bool // wanted or the addresses of names have, since setProbes
	names     names
	heartbeat pathhealth.Heartbeat

	probes     []*targetProbe // in the order of Target.compare
	size       int            // how many there would be without a limit
	usesSpares bool           // see pathhealth.SpareEndpoint

	turns   *schedule.Group[*targetProbe]
	share   int // the checks that it gets in each period, up to its demand
	awaited int // see isDecided

	published   *groupSnapshot
	publishedAt time.Time
	pending     urgency
}

// wantedTarget is a target with the reason for it.
type wantedTarget struct {
	*Target
	origin *pathhealth.Origin
}

// targetList has the targets of a group. A limit drops the last ones.
type targetList struct {
	targets []wantedTarget
	omitted int // by a limit
}

// noOrigin is that of the targets that do not come from a table. They are no evidence about each other.
var noOrigin = &pathhealth.Origin{}

func listOf(targets []Target) (list targetList) {
	for _, t := range targets {
		list.targets = append(list.targets, wantedTarget{&t, noOrigin})
	}
	return list
}

// isPartial reports whether the group's addresses take turns, and takesTurns whether they or their ports do.
func (g *group) isPartial() bool  { return g.share < g.turns.Demand() }
func (g *group) takesTurns() bool { return g.share < len(g.probes) }

// setProbes replaces the targets that are checked. Those that stay keep their state and their turn. The first checks of the others are
// spread over a window.
func (g *group) setProbes(targets []wantedTarget, now time.Time, window time.Duration) {
	slices.SortStableFunc(targets, compareWanted)
	targets = slices.CompactFunc(targets, func(x, y wantedTarget) bool { return compareWanted(x, y) == 0 })

	old := g.probes
	var added []*targetProbe
	g.probes = make([]*targetProbe, len(targets))
	for i, t := range targets {
		for len(old) > 0 && compareWanted(old[0].wanted(), t) < 0 {
			old[0].turn.Remove()
			old = old[1:]
		}
		if len(old) > 0 && compareWanted(old[0].wanted(), t) == 0 {
			g.probes[i] = old[0]
			old = old[1:]
		} else {
			g.probes[i] = &targetProbe{group: g, state: noState, seen: pathhealth.Observation{Addr: t.Addr.Unmap()}}
			added = append(added, g.probes[i])
		}
		g.probes[i].target, g.probes[i].seen.Origin = t.Target, t.origin
	}
	for _, probe := range old {
		probe.turn.Remove()
	}

	// The addresses of a service follow each other, so that a few turns visit all zones.
	slices.SortStableFunc(added, byService)
	for i, probe := range added {
		probe.turn = g.turns.Add(probe, probe.place(), spread(now, window, i, len(added)))
	}
}

// forgetResults makes all targets new, because another cluster has the name now. Host names keep their addresses until DNS has others.
func (g *group) forgetResults() {
	g.setProbes(nil, time.Now(), 0)
	g.awaited = 0
	for _, h := range g.names {
		h.isInherited = true
		h.due = time.Time{}
		maps.DeleteFunc(h.seen, func(a netip.Addr, _ time.Time) bool { return !slices.Contains(h.latest, a) })
	}
}

// spread returns a random time in the i-th of n parts of a window.
func spread(from time.Time, window time.Duration, i, n int) time.Time {
	return from.Add(time.Duration(float64(window) * (float64(i) + rand.Float64()) / float64(n)))
}

func (p *targetProbe) wanted() wantedTarget { return wantedTarget{p.target, p.seen.Origin} }

// compareWanted keeps a sample apart from a gateway at the same port.
func compareWanted(x, y wantedTarget) int {
	return cmp.Or(x.compare(y.Target), compareBools(x.origin.Role == pathhealth.Gateway, y.origin.Role == pathhealth.Gateway))
}

func byService(x, y *targetProbe) int { return cmp.Compare(x.seen.Service, y.seen.Service) }

// place gives each path a lane. Gateway sets have their own, because many services depend on each of their addresses.
func (p *targetProbe) place() schedule.Place {
	type lane struct {
		path     pathhealth.Path
		role     pathhealth.Role
		isShared bool
	}
	o := &p.seen
	return schedule.Place{Lane: lane{o.Path(), o.Role, o.Owner == pathhealth.Operator}, Address: o.Addr, Owner: o.Owner}
}

// needsSpares reports whether none of the few endpoints that are always checked has replied to its last check.
func (g *group) needsSpares() bool {
	isAnySilent := false
	for _, probe := range g.probes {
		if probe.seen.Role == pathhealth.Endpoint {
			if probe.good {
				return false
			}
			isAnySilent = isAnySilent || probe.silences > 0
		}
	}
	return isAnySilent
}

// countStart notes the targets of the first period.
func (g *group) countStart(probe *targetProbe) {
	if g.awaited < g.share && !probe.isAwaited {
		probe.isAwaited = true
		g.awaited++
	}
}

// isDecided reports whether all targets have a verdict. If they take turns, those of the first period are enough.
func (g *group) isDecided() bool {
	takesTurns := g.takesTurns()
	if takesTurns && g.awaited < g.share {
		return false
	}
	return !slices.ContainsFunc(g.probes, func(p *targetProbe) bool {
		isNeeded := p.seen.Role == pathhealth.Gateway && (p.isAwaited || !takesTurns)
		return isNeeded && p.state.Status == Unknown
	})
}

// recordChange draws the consequences of a result. It reports whether a snapshot is needed sooner than before.
func (g *group) recordChange(before, after *targetProbe) bool {
	wasFailing := !before.good && before.streak > 0
	isFailing := !after.good && after.streak > 0
	if wasFailing != isFailing {
		g.turns.Alarm(time.Now())
	}
	if h := g.names[after.target.Host]; h != nil && isFailing && !after.target.Second { // the load balancer may have moved
		h.due = time.Time{}
	}
	if after.seen.Role == pathhealth.Endpoint && after.state != before.state && g.needsSpares() != g.usesSpares {
		g.isChanged = true
	}

	was := g.pending
	g.pending = max(was, g.urgencyOf(before, after))
	return g.pending > was
}

// urgency says how soon a group needs a new snapshot.
type urgency uint8

const (
	upToDate urgency = iota
	canWait          // no address enters or leaves the answers
	urgent
)

func (g *group) urgencyOf(before, after *targetProbe) urgency {
	endsInference := after.isCondemned && after.silences == 0
	if endsInference || before.seen.IsSilent != after.seen.IsSilent {
		return urgent
	}
	if before.state == after.state {
		return upToDate
	}

	withNewRTT := *before.state
	withNewRTT.RTT = after.state.RTT
	wasUsable := before.state == noState && after.good && g.isPartial() && !after.isAwaited
	if withNewRTT == *after.state || wasUsable {
		return canWait
	}
	return urgent
}

// The pauses between the snapshots of a group grow with its size, so that the cost of each result stays the same.
const (
	urgentPausePerTarget, maxUrgentPause = time.Millisecond, time.Second
	otherPausePerTarget, maxOtherPause   = 10 * time.Millisecond, 10 * time.Second
)

// isDue reports whether the group gets a new snapshot now.
func (g *group) isDue(now time.Time, period time.Duration) bool {
	targets, age := time.Duration(len(g.probes)), now.Sub(g.publishedAt)
	switch g.pending {
	case urgent: // within the rates, the settings leave no time for a pause
		return !g.takesTurns() || age >= min(targets*urgentPausePerTarget, maxUrgentPause)
	case canWait:
		if g.isPartial() { // it gets few results for its size
			halfRound := period * time.Duration(g.turns.Demand()) / time.Duration(2*max(g.share, 1))
			return age >= max(halfRound, maxOtherPause)
		}
		return age >= min(targets*otherPausePerTarget, maxOtherPause)
	}
	return false
}
