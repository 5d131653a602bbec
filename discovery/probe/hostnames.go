package probe

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/backoff"
	"github.com/isthmus-dns/isthmus/internal/pathhealth"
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
	// The names of a queue are looked up one after another, with a pause after each and after all. The machine's name server
	// caches by TTL, so new addresses are seen soon after the TTL ends.
	pauseAfterName, pauseAfterAll = 30 * time.Millisecond, 5 * time.Second
	// queueGap separates the starts of a cluster's queues, so that a thousand of them do not overflow the name server's socket.
	queueGap = 2 * time.Millisecond
	// repeatsPerSecond limits the lookups of names that work, which then take turns. Each lookup is two queries.
	repeatsPerSecond = 50
	// maxRepeatRound goes before that rate, because the old address of a name may accept connections for a new owner. It also lets
	// keepRecent outlast one wrong NXDOMAIN.
	maxRepeatRound = 2 * time.Minute
	// lookupsPerSecond limits all of them, with those of new and failing names. AWS's resolver takes 1,024 packets a second from a node.
	lookupsPerSecond = 400
	// lookupTimeout is how long one lookup may take.
	lookupTimeout = 5 * time.Second
)

// ResolveFunc finds all addresses of a host name. It must give up when ctx ends. For a name without addresses it returns no
// error, or a *net.DNSError with IsNotFound. Other errors mean that the addresses are unknown.
type ResolveFunc func(ctx context.Context, host string) ([]netip.Addr, error)

// resolveSystem queries the system resolver. The trailing dot bypasses search domains.
func resolveSystem(ctx context.Context, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host+".")
}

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
	due           time.Time                // of the next lookup; zero: in the next round of its queue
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

// resolveHosts resolves the host names of a queue one at a time, starting after wait, until it has none left. Lookups that time out
// delay only that queue.
func (p *Prober) resolveHosts(ctx context.Context, q queue, wait time.Duration) {
	for ; backoff.Sleep(ctx, wait); wait = pauseAfterAll {
		p.mu.Lock()
		hosts := p.queues[q]
		if len(hosts) == 0 {
			delete(p.queues, q)
			p.mu.Unlock()
			return
		}
		p.mu.Unlock()

		for _, name := range hosts {
			if !p.needsLookup(q, name) {
				continue
			}
			if !backoff.Sleep(ctx, p.lookups.Reserve().Delay()) {
				return
			}

			lookup, cancel := context.WithTimeout(ctx, lookupTimeout)
			found, err := p.cfg.Resolve(lookup, name)
			cancel()
			if ctx.Err() != nil {
				return
			}

			if len(found) == 0 {
				p.failures.Warn("gateway host name not resolved", "cluster", q.cluster, "host", name, "error", err)
			}
			p.recordLookup(q.cluster, name, found, err)
			backoff.Sleep(ctx, pauseAfterName)
		}
	}
}

// needsLookup reports whether a name is due, and still in a queue. A round of names that hang can outlast them by an hour.
func (p *Prober) needsLookup(q queue, name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.findHostLocked(q.cluster, name)
	return h != nil && h.queue == q && !h.due.After(time.Now())
}

// newLookupLimiter limits only gateways. Published hosts have few names, and rules of their own.
func newLookupLimiter(purpose string) *rate.Limiter {
	if purpose != purposeGateway {
		return rate.NewLimiter(rate.Inf, 0)
	}
	return rate.NewLimiter(lookupsPerSecond, lookupsPerSecond/10)
}

// scheduleLookupLocked lets a name skip rounds if there are many, unless it has no address, is moving, or is shared.
func (p *Prober) scheduleLookupLocked(h *host, now time.Time) {
	h.due = time.Time{}
	round := min(time.Duration(p.hostNames)*time.Second/repeatsPerSecond, maxRepeatRound)
	isSettled := !h.failed && (len(h.seen) == len(h.latest) || len(h.latest) >= fullAnswer)
	if isSettled && !h.isShared && round > pauseAfterAll && p.cfg.Purpose == purposeGateway {
		h.due = now.Add(round/2 + rand.N(round)) // so that they do not stay together
	}
}

// recordLookup stores the result of a lookup.
func (p *Prober) recordLookup(cluster, name string, found []netip.Addr, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	h, now := p.findHostLocked(cluster, name), time.Now()
	if h == nil {
		return
	}
	g := p.groups[cluster]
	latest, seen := h.latest, len(h.seen)
	if len(found) > 0 {
		h.latest = slices.Clone(found[:min(len(found), maxRecent)])
		for i, a := range h.latest {
			h.latest[i] = a.Unmap()
		}
		slices.SortFunc(h.latest, netip.Addr.Compare)
		h.latest = slices.Compact(h.latest)
	}
	if len(h.seen) > maxRecent {
		clear(h.seen)
	}
	var dnsError *net.DNSError
	denied := len(found) == 0 && (err == nil || errors.As(err, &dnsError) && dnsError.IsNotFound)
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
