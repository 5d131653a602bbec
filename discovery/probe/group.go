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

// This file keeps the probes of one group. Their number is limited by memory, and their checks by the rates:
//
//	probesWanted     the targets, with one for each address of a host name
//	len(probes)      those that fit into the group's share of the memory; the rest are never checked
//	turns.Demand()   the checks that these can use in a period, given the limit for each address
//	checksPerPeriod  the checks that they get, given the group's share of the rate
//
// For example, 20 ports of one gateway address are 20 probes with a demand of 8 (checksPerAddress). With 8 checks in a
// period, the group "takes turns". With fewer, it is also "partial".

// group has the targets of one cluster or, for local endpoints, of one service. A change costs work only in its own group. The prober's
// lock guards it.
type group struct {
	name      string
	wanted    targetList // what the caller wants checked, with host names still unresolved
	hosts     hostsByName
	heartbeat pathhealth.Heartbeat
	isChanged bool // the probes are outdated, until reconcileLocked rebuilds them

	probes       []*targetProbe // in the order of Target.compare
	probesWanted int            // how many probes there would be without a limit
	usesSpares   bool           // more endpoints are sampled, because the usual few are silent

	turns           *schedule.Group[*targetProbe] // decides which probe is checked next
	checksPerPeriod int                           // the group's share of the rate, up to what it can use
	awaited         int                           // how many probes were marked as isAwaited, for isDecided

	published   *groupSnapshot
	publishedAt time.Time
	pending     urgency // how soon published must be replaced
}

// wantedTarget is a target with its origin: the role that it has, and the service and owner that it comes from.
type wantedTarget struct {
	*Target
	origin *pathhealth.Origin
}

// targetList has the targets of a group. A limit drops the last ones.
type targetList struct {
	targets []wantedTarget
	omitted int // how many targets a limit has dropped already
}

// noOrigin is the origin of targets that do not come from a table. The failure of one says nothing about the others.
var noOrigin = &pathhealth.Origin{}

func listOf(targets []Target) (list targetList) {
	for _, t := range targets {
		list.targets = append(list.targets, wantedTarget{&t, noOrigin})
	}
	return list
}

// takesTurns reports whether the group has more probes than it gets checks in a period.
func (g *group) takesTurns() bool { return g.checksPerPeriod < len(g.probes) }

// isPartial reports whether the group's share of the rate is too small for it. Unlike takesTurns, it ignores ports
// that wait only because their address has more than checksPerAddress.
func (g *group) isPartial() bool { return g.checksPerPeriod < g.turns.Demand() }

// setProbes replaces the targets that are checked. Those that stay keep their state and their turn. The first checks of the others are
// spread over a window.
func (g *group) setProbes(targets []wantedTarget, now time.Time, window time.Duration) {
	slices.SortStableFunc(targets, compareWanted)
	targets = slices.CompactFunc(targets, func(x, y wantedTarget) bool { return compareWanted(x, y) == 0 })

	// Both lists are sorted, so one pass finds the probes to remove, to keep and to add.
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
			g.probes[i] = &targetProbe{group: g, state: noState, observed: pathhealth.Observation{Addr: t.Addr.Unmap()}}
			added = append(added, g.probes[i])
		}
		g.probes[i].target = t.Target
		g.probes[i].observed.Origin = t.origin
	}
	for _, probe := range old {
		probe.turn.Remove()
	}

	// The addresses of a service follow each other, so that a few turns visit all zones.
	slices.SortStableFunc(added, byService)
	for i, probe := range added {
		probe.turn = g.turns.Add(probe, probe.place(), staggeredTime(now, window, i, len(added)))
	}
}

// forgetResults drops all probes, because another cluster has taken the group's name. Host names become due for a
// lookup, and keep only the addresses of their last one, until DNS returns others.
func (g *group) forgetResults() {
	g.setProbes(nil, time.Now(), 0)
	g.awaited = 0
	for _, h := range g.hosts {
		h.isInherited = true
		h.due = time.Time{}
		maps.DeleteFunc(h.returnedAt, func(a netip.Addr, _ time.Time) bool { return !slices.Contains(h.latest, a) })
	}
}

// staggeredTime returns a random time in the i-th of n parts of a window.
func staggeredTime(from time.Time, window time.Duration, i, n int) time.Time {
	return from.Add(time.Duration(float64(window) * (float64(i) + rand.Float64()) / float64(n)))
}

func (p *targetProbe) wanted() wantedTarget { return wantedTarget{p.target, p.observed.Origin} }

// compareWanted orders targets. A sample and a gateway at the same port differ, so each gets its own probe.
func compareWanted(x, y wantedTarget) int {
	return cmp.Or(x.compare(y.Target), compareBools(x.origin.Role == pathhealth.Gateway, y.origin.Role == pathhealth.Gateway))
}

func byService(x, y *targetProbe) int { return cmp.Compare(x.observed.Service, y.observed.Service) }

// place says which other targets a probe takes turns with: those in its lane. There is a lane for each role and
// path (a kind of gateway in one IP family). The gateways that a cluster's operator configures have their own lanes,
// because many services depend on each of their addresses.
func (p *targetProbe) place() schedule.Place {
	type lane struct {
		path     pathhealth.Path
		role     pathhealth.Role
		isShared bool
	}
	o := &p.observed
	return schedule.Place{Lane: lane{o.Path(), o.Role, o.Owner == pathhealth.Operator}, Address: o.Addr, Owner: o.Owner}
}

// awaitIfEarly is called when a check starts. It marks the first checksPerPeriod probes to start as awaited. If the
// group takes turns, isDecided waits only for these, because checking all may take many periods.
func (g *group) awaitIfEarly(probe *targetProbe) {
	if g.awaited < g.checksPerPeriod && !probe.isAwaited {
		probe.isAwaited = true
		g.awaited++
	}
}

// isDecided reports whether all gateways are known to be up or down. If they take turns, those of the first period are enough.
func (g *group) isDecided() bool {
	takesTurns := g.takesTurns()
	if takesTurns && g.awaited < g.checksPerPeriod {
		return false
	}
	return !slices.ContainsFunc(g.probes, func(p *targetProbe) bool {
		isNeeded := p.isGateway() && (p.isAwaited || !takesTurns)
		return isNeeded && p.state.Status == Unknown
	})
}

// recordChange updates the group after a check, given the probe before and after it. It reports whether a snapshot is
// now needed sooner.
func (g *group) recordChange(before, after *targetProbe) bool {
	// Gateways often fail and recover together, so check the others soon.
	if before.isFailing() != after.isFailing() {
		g.turns.Alarm(time.Now())
	}

	// The load balancer may have moved, so look its name up again. A secondary port may just be firewalled.
	if h := g.hosts[after.target.Host]; h != nil && after.isFailing() && !after.target.Second {
		h.due = time.Time{}
	}

	// Rebuild the probes if the spares (further sampled endpoints) must be added or dropped.
	// A probe gets a new state pointer only when its state changes.
	hasSampleChanged := after.observed.Role == pathhealth.Endpoint && after.state != before.state
	if hasSampleChanged && g.needsSpares() != g.usesSpares {
		g.isChanged = true
	}

	pendingBefore := g.pending
	g.pending = max(pendingBefore, g.urgencyOf(before, after))
	return g.pending > pendingBefore
}
