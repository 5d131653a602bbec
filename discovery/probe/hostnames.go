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
	keepMoved, fullAnswer = 30 * time.Second, 8
)

// names are the host names of one cluster.
type names map[string]*host

// queue identifies host names that are looked up one after another. See [Target.Queue].
type queue struct{ cluster, name string }

// host is what is known of a name.
type host struct {
	queue         queue
	latest        []netip.Addr             // that the DNS returned last, sorted
	seen          map[netip.Addr]time.Time // when it returned each address last; all of them are checked
	lastNotDenied time.Time                // the last lookup that was not NXDOMAIN or NODATA
	failed        bool                     // the last lookup found no address
	isShared      bool                     // it is that of a tunnel or a gateway set
	pace          pace                     // of the last lookup
	isInherited   bool                     // latest is from the time of the cluster's predecessor
	isInLookup    bool
	due           time.Time // of the next lookup; zero: in the next round of its queue
}

// syncHostsLocked updates a group's host names from its targets, and starts a goroutine for each queue that has none.
func (p *Prober) syncHostsLocked(ctx context.Context, running *sync.WaitGroup, g *group) {
	p.dequeueHostsLocked(g)

	before := g.names
	g.names = names{}
	var nextStart time.Duration
	for _, t := range g.wanted.targets {
		if t.Addr.IsValid() || g.names[t.Host] != nil {
			continue
		}
		q := queue{g.name, t.Queue}
		queued, isRunning := p.queues[q]
		if len(queued) >= maxNames {
			continue
		}

		h := before[t.Host]
		if h == nil {
			h = &host{seen: map[netip.Addr]time.Time{}, lastNotDenied: time.Now()}
		}
		h.queue = q
		h.isShared = t.origin.Owner == pathhealth.Operator
		g.names[t.Host] = h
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
	for _, h := range g.names {
		p.queues[h.queue] = nil
	}
}

// findHostLocked returns a host name of a cluster, or nil.
func (p *Prober) findHostLocked(cluster, name string) *host {
	if g := p.groups[cluster]; g != nil {
		return g.names[name]
	}
	return nil
}

// recordLookupLocked stores the result of a lookup.
func (p *Prober) recordLookupLocked(g *group, h *host, found []netip.Addr, err error) {
	now := time.Now()
	if unknown, isPartial := errors.AsType[*lookup.FamilyError](err); isPartial { // that family keeps its last addresses
		found = slices.Concat(found, lookup.OfFamily(h.latest, unknown.IsIPv6))
		err = nil
	}

	latest, seen := h.latest, len(h.seen)
	if len(found) > 0 {
		h.latest = slices.Clone(found[:min(len(found), maxRecent)])
		for i, a := range h.latest {
			h.latest[i] = a.Unmap()
		}
		slices.SortFunc(h.latest, netip.Addr.Compare)
		h.latest = slices.Compact(h.latest)
	}
	if h.isInherited && !slices.Equal(h.latest, latest) { // the predecessor's addresses may still pass their checks
		h.isInherited = false
		clear(h.seen)
	}
	if len(h.seen) > maxRecent {
		clear(h.seen)
	}
	denied := len(found) == 0 && lookup.IsAnswer(err)
	if !denied { // a failed lookup keeps the previous result
		h.lastNotDenied = now
		for _, a := range h.latest {
			h.seen[a] = now
		}
	}
	keep := keepRecent
	if len(found) > 0 && len(found) < fullAnswer && len(h.seen) > len(h.latest) && g.isAnyUp(h.latest) {
		keep = keepMoved
	}
	maps.DeleteFunc(h.seen, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) >= keep })
	if len(h.seen) == 0 {
		h.latest = nil
	}
	if failed := len(found) == 0; failed != h.failed {
		h.failed = failed
		p.republishLocked(g)
	}
	p.scheduleLookupLocked(h, now)
	if len(h.seen) != seen || !slices.Equal(h.latest, latest) {
		p.changeLocked(g)
	}
}

// isAnyUp reports whether a target is up at one of these addresses.
func (g *group) isAnyUp(addrs []netip.Addr) bool {
	return slices.ContainsFunc(g.probes, func(p *targetProbe) bool { return p.state.Status == Up && slices.Contains(addrs, p.target.Addr) })
}

// recent returns the addresses that a name had lately, sorted.
func (h *host) recent() []netip.Addr { return slices.SortedFunc(maps.Keys(h.seen), netip.Addr.Compare) }

// expandTargets lists the targets that may be dialled, with one for each address of a host name. The first addresses
// of all names come before any second address, so that a limit leaves every name some.
func (n names) expandTargets(targets []wantedTarget, fit func(netip.Addr) bool) []wantedTarget {
	var rounds [2 * maxRecent][]wantedTarget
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
func (n names) servableAddrs(judged map[netip.Addr]bool, byFamily bool) discovery.GatewayHosts {
	out := discovery.GatewayHosts{}
	for name, h := range n {
		addrs := slices.DeleteFunc(h.recent(), func(a netip.Addr) bool { return !judged[a] })
		if len(addrs) == 0 {
			addrs = h.latest
		} else if byFamily {
			first, last := addrs[0], addrs[len(addrs)-1] // they are sorted by family
			for _, a := range h.latest {
				isOfOtherFamily := a.Is4() != first.Is4() && a.Is4() != last.Is4()
				if isOfOtherFamily {
					addrs = append(addrs, a)
				}
			}
		}
		if len(addrs) > 0 || time.Since(h.lastNotDenied) >= keepRecent {
			out[name] = addrs
		}
	}
	return out
}
