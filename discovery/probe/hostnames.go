package probe

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/lookup"
)

// This file keeps the addresses of gateways that have a host name. lookups.go decides when names are looked up.
//
// A name has three sets of addresses:
//
//	latest    those of the last lookup that found any
//	recent    the latest, and earlier ones that have not expired; these become targets (expandTargets)
//	servable  those that clients may get: the recent ones with a check result, or else the latest (servableAddrs)

const (
	// maxNames limits the host names of a queue that are looked up.
	maxNames = 1024
	// maxRecent limits the addresses of a name. Clouds return at most eight at a time.
	maxRecent = 32
	// keepRecent is how long an address is kept after DNS last returned it. Large load balancers return a few
	// addresses at a time, and accidentally deleted records are restored within minutes. But the address of a deleted
	// load balancer may be reassigned.
	keepRecent = 5 * time.Minute
	// keepMoved applies instead if an answer has fewer than fullAnswer addresses and so must be complete: the name has
	// moved, and the old address may be reassigned. It exceeds the TTL of names that rotate their addresses.
	keepMoved = 30 * time.Second
	// fullAnswer is the number of addresses from which an answer may be only a part of them.
	fullAnswer = 8
)

// hostsByName has the host names of one cluster.
type hostsByName map[string]*host

// queue identifies host names that are looked up one after another. See [Target.Queue].
type queue struct{ cluster, name string }

// host is what is known of a host name.
type host struct {
	latest        []netip.Addr             // the addresses that DNS returned last, sorted
	returnedAt    map[netip.Addr]time.Time // when DNS last returned each recent address; all of these are checked
	lastNotDenied time.Time                // the last lookup that was not NXDOMAIN or NODATA
	failed        bool                     // the last lookup found no address
	isInherited   bool                     // latest dates from an earlier cluster with the same name
	isShared      bool                     // many services use the name: it belongs to a tunnel or a gateway set

	queue      queue
	pace       pace // how fast its last lookup was
	isInLookup bool
	due        time.Time // when to look it up again; zero means in the next round of its queue
}

// syncHostsLocked updates a group's host names from its targets, and starts a goroutine for each queue that has none.
func (p *Prober) syncHostsLocked(ctx context.Context, running *sync.WaitGroup, g *group) {
	p.dequeueHostsLocked(g)

	before := g.hosts
	g.hosts = hostsByName{}
	var nextStart time.Duration
	for _, t := range g.wanted.targets {
		if t.Addr.IsValid() || g.hosts[t.Host] != nil {
			continue
		}
		q := queue{g.name, t.Queue}
		queued, isRunning := p.queues[q]
		if len(queued) >= maxNames {
			continue
		}

		h := before[t.Host]
		if h == nil {
			h = &host{returnedAt: map[netip.Addr]time.Time{}, lastNotDenied: time.Now()}
		}
		h.queue = q
		h.isShared = t.origin.Owner == pathhealth.Operator
		g.hosts[t.Host] = h
		p.queues[q] = append(queued, t.Host)

		if !isRunning {
			wait := nextStart
			nextStart += queueGap
			running.Go(func() { p.resolveHosts(ctx, q, wait) })
		}
	}
}

// dequeueHostsLocked empties the queues of a group. Their goroutines end unless they are filled again.
func (p *Prober) dequeueHostsLocked(g *group) {
	for _, h := range g.hosts {
		p.queues[h.queue] = nil
	}
}

// findHostLocked returns a host name of a cluster, or nil.
func (p *Prober) findHostLocked(cluster, name string) *host {
	if g := p.groups[cluster]; g != nil {
		return g.hosts[name]
	}
	return nil
}

// recordLookupLocked stores the result of a lookup.
func (p *Prober) recordLookupLocked(g *group, h *host, found []netip.Addr, err error) {
	now := time.Now()
	if unknown, isPartial := errors.AsType[*lookup.FamilyError](err); isPartial { // the IP family that failed keeps its last addresses
		found = slices.Concat(found, lookup.OfFamily(h.latest, unknown.IsIPv6))
		err = nil
	}

	latestBefore := h.latest
	recentBefore := len(h.returnedAt)
	h.addAddresses(found, err, now)

	// If the name has moved to addresses that work, its old ones expire sooner.
	keep := keepRecent
	isCompleteAnswer := len(found) > 0 && len(found) < fullAnswer
	hasOlderAddresses := len(h.returnedAt) > len(h.latest)
	if isCompleteAnswer && hasOlderAddresses && g.isAnyUp(h.latest) {
		keep = keepMoved
	}
	h.expireAddresses(keep, now)

	if failed := len(found) == 0; failed != h.failed {
		h.failed = failed
		p.republishLocked(g)
	}
	p.scheduleLookupLocked(h, now)
	if len(h.returnedAt) != recentBefore || !slices.Equal(h.latest, latestBefore) {
		p.markChangedLocked(g)
	}
}

// addAddresses stores the addresses that a lookup has found.
func (h *host) addAddresses(found []netip.Addr, err error, now time.Time) {
	before := h.latest
	if len(found) > 0 {
		h.latest = slices.Clone(found[:min(len(found), maxRecent)])
		for i, a := range h.latest {
			h.latest[i] = a.Unmap()
		}
		slices.SortFunc(h.latest, netip.Addr.Compare)
		h.latest = slices.Compact(h.latest)
	}

	// Drop the addresses of the earlier cluster at once, because they may still pass their checks.
	if h.isInherited && !slices.Equal(h.latest, before) {
		h.isInherited = false
		clear(h.returnedAt)
	}
	if len(h.returnedAt) > maxRecent {
		clear(h.returnedAt)
	}

	// A lookup that got no answer renews the previous addresses. Only NXDOMAIN and NODATA let them expire.
	isDenied := len(found) == 0 && lookup.IsAnswer(err)
	if !isDenied {
		h.lastNotDenied = now
		for _, a := range h.latest {
			h.returnedAt[a] = now
		}
	}
}

// expireAddresses drops the addresses that DNS has not returned within maxAge.
func (h *host) expireAddresses(maxAge time.Duration, now time.Time) {
	maps.DeleteFunc(h.returnedAt, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) >= maxAge })
	if len(h.returnedAt) == 0 {
		h.latest = nil
	}
}

// isAnyUp reports whether a target is up at one of these addresses.
func (g *group) isAnyUp(addrs []netip.Addr) bool {
	return slices.ContainsFunc(g.probes, func(p *targetProbe) bool {
		return p.state.Status == Up && slices.Contains(addrs, p.target.Addr)
	})
}

// recent returns the addresses that a name had lately, sorted.
func (h *host) recent() []netip.Addr {
	return slices.SortedFunc(maps.Keys(h.returnedAt), netip.Addr.Compare)
}

// expandTargets lists the targets that may be dialled, with one for each address of a host name. The first addresses
// of all names come before any second address, so that a limit leaves every name some.
func (n hostsByName) expandTargets(targets []wantedTarget, fit func(netip.Addr) bool) []wantedTarget {
	var rounds [2 * maxRecent][]wantedTarget // rounds[i] has the i-th address of each name
	add := func(round int, t wantedTarget) {
		isRefused := t.PublicOnly && discovery.IsPrivate(t.Addr)
		if t.Check != discovery.CheckNone && fit(t.Addr) && !isRefused {
			rounds[round] = append(rounds[round], t)
		}
	}

	for _, t := range targets {
		if t.Addr.IsValid() {
			add(0, t)
		} else if h := n[t.Host]; h != nil {
			for i, addr := range h.recent() {
				resolved := *t.Target
				resolved.Addr = addr
				add(i, wantedTarget{&resolved, t.origin})
			}
		}
	}
	return slices.Concat(rounds[:]...)
}

// servableAddrs returns the addresses of each name that clients may get. It prefers those with a check result, so that
// a dead load balancer does not return to the answers just because DNS lists other addresses for it. Without any
// result it uses the latest lookup. Names that were never resolved are omitted.
//
// With byFamily, it does so for IPv4 and IPv6 separately: a family that is beyond the limits, or has no route, keeps its addresses.
func (n hostsByName) servableAddrs(judged map[netip.Addr]bool, byFamily bool) discovery.GatewayHosts {
	out := discovery.GatewayHosts{}
	for name, h := range n {
		addrs := slices.DeleteFunc(h.recent(), func(a netip.Addr) bool { return !judged[a] })
		if len(addrs) == 0 {
			addrs = h.latest
		} else if byFamily {
			addrs = appendMissingFamily(addrs, h.latest)
		}

		// A name that DNS has denied for keepRecent is listed as having no addresses.
		if len(addrs) > 0 || time.Since(h.lastNotDenied) >= keepRecent {
			out[name] = addrs
		}
	}
	return out
}

// appendMissingFamily appends the candidates of an IP family that addrs lacks. addrs is sorted, and not empty.
func appendMissingFamily(addrs, candidates []netip.Addr) []netip.Addr {
	first, last := addrs[0], addrs[len(addrs)-1] // IPv4 sorts before IPv6
	for _, a := range candidates {
		if a.Is4() != first.Is4() && a.Is4() != last.Is4() {
			addrs = append(addrs, a)
		}
	}
	return addrs
}
