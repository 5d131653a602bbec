package probe

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/lookup"
)

// This file decides when host names are looked up. hostnames.go keeps the results.
//
// Each name belongs to a queue, usually one for each cluster. A goroutine goes through the queue in rounds.
// New, quick and slow names (the three "paces") have separate rounds. Within a round, three things delay a lookup:
//
//   - host.due: the round skips the name until then. This spreads out the repeats if there are many names.
//   - Prober.lookupLimiter: the round waits for this rate limit, which all queues share.
//   - The previous lookup: the round waits for pauseAfterName, and then until that lookup has ended or has got one of
//     the maxOverlapping slots to go on in the background.

const (
	// The names of a queue are looked up one after another, with a pause after each and after all. The machine's name server
	// caches by TTL, so new addresses are seen soon after the TTL ends.
	pauseAfterName = 30 * time.Millisecond
	pauseAfterAll  = 5 * time.Second
	// queueGap separates the starts of a cluster's queues, so that a thousand of them do not overflow the name server's socket.
	queueGap = 2 * time.Millisecond
	// repeatsPerSecond limits how often names that resolve are looked up again. Each lookup is two queries.
	repeatsPerSecond = 50
	// maxRepeatRound limits the mean time between two lookups of a name, even above repeatsPerSecond, because its old
	// address may accept connections for a new owner. It also lets an address, which expires after keepRecent,
	// outlast one wrong NXDOMAIN.
	maxRepeatRound = 2 * time.Minute
	// lookupsPerSecond limits all lookups, including those of new and failing names.
	// AWS's resolver takes 1,024 packets a second from a node.
	lookupsPerSecond = 400
	// slowAfter is the shortest timeout that resolv.conf can set, so a slower lookup has probably lost a query.
	slowAfter = time.Second
	// maxOverlapping limits, for each pace, the lookups that still run after their round has moved on to the next name.
	// A cluster's CoreDNS forwards 1,000 queries at once.
	maxOverlapping = 64
)

// pace is how fast a name's last lookup was. Each pace has its own rounds, so new and slow names never delay the others.
type pace int

const (
	paceUnknown pace = iota // not looked up yet
	paceQuick
	paceSlow
	paceCount
)

// ResolveFunc finds all addresses of a host name. It must give up when ctx ends. For a name without addresses it returns no
// error, or a *net.DNSError with IsNotFound. Other errors mean that the addresses are unknown.
type ResolveFunc func(ctx context.Context, host string) ([]netip.Addr, error)

// resolveSystem queries the system resolver, without search domains.
func resolveSystem(ctx context.Context, host string) ([]netip.Addr, error) {
	return lookup.Absolute(ctx, net.DefaultResolver.LookupNetIP, host)
}

// resolveHosts resolves the host names of a queue in rounds, starting after wait, until it has none left.
func (p *Prober) resolveHosts(ctx context.Context, q queue, wait time.Duration) {
	var running sync.WaitGroup
	defer running.Wait()

	var isInRound [paceCount]atomic.Bool
	for ; backoff.Sleep(ctx, wait); wait = pauseAfterAll {
		p.mu.Lock()
		hosts := p.queues[q]
		if len(hosts) == 0 {
			delete(p.queues, q)
			p.mu.Unlock()
			return
		}
		p.mu.Unlock()

		// The rounds of new and of slow names run in the background, at most one of each.
		for _, background := range []pace{paceUnknown, paceSlow} {
			if isInRound[background].CompareAndSwap(false, true) {
				running.Go(func() {
					p.resolveRound(ctx, &running, round{q, background, hosts})
					isInRound[background].Store(false)
				})
			}
		}
		p.resolveRound(ctx, &running, round{q, paceQuick, hosts})
	}
}

// round is one pass over the names of a queue that have one pace.
type round struct {
	queue queue
	pace  pace
	hosts []string // all names of the queue; claimLookup skips those with another pace
}

// resolveRound starts the lookups of a round that are due.
func (p *Prober) resolveRound(ctx context.Context, running *sync.WaitGroup, r round) {
	for _, name := range r.hosts {
		h := p.claimLookup(r, name)
		if h == nil {
			continue
		}
		if !backoff.Sleep(ctx, p.lookupLimiter.Reserve().Delay()) {
			return
		}

		done := make(chan struct{})
		running.Go(func() {
			defer close(done)
			p.lookUp(ctx, r.queue.cluster, name, h)
		})
		backoff.Sleep(ctx, pauseAfterName)

		// Move on when the lookup has ended, or has a slot to go on in the background. So a round makes progress even if
		// other queues hold all slots.
		select {
		case <-done:
		case p.overlapping[r.pace] <- struct{}{}:
			running.Go(func() {
				<-done
				<-p.overlapping[r.pace]
			})
		}
	}
}

// claimLookup marks a host as being looked up, and returns it. It returns nil if the host is not due, or does not belong
// to the round. If lookups hang, a round can go on for minutes after its names were removed.
func (p *Prober) claimLookup(r round, name string) *host {
	p.mu.Lock()
	defer p.mu.Unlock()

	h := p.findHostLocked(r.queue.cluster, name)
	isInRound := h != nil && h.queue == r.queue && h.pace == r.pace
	if !isInRound || h.isInLookup || h.due.After(time.Now()) {
		return nil
	}
	h.isInLookup = true
	return h
}

// lookUp resolves a name that claimLookup has returned.
func (p *Prober) lookUp(ctx context.Context, cluster, name string, h *host) {
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, lookup.Timeout)
	defer cancel()
	found, err := p.cfg.Resolve(limited, name)
	if ctx.Err() != nil {
		return
	}
	if len(found) == 0 {
		p.lookupLog.Warn("gateway host name not resolved", "cluster", cluster, "host", name, "error", err)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	h.isInLookup = false
	h.pace = paceQuick
	if time.Since(began) >= slowAfter && !h.isShared { // shared names are few, and many services depend on each
		h.pace = paceSlow
	}

	if p.findHostLocked(cluster, name) == h { // it may have been removed during the lookup
		p.recordLookupLocked(p.groups[cluster], h, found, err)
	}
}

func newOverlapLimits() (limits [paceCount]chan struct{}) {
	for i := range limits {
		limits[i] = make(chan struct{}, maxOverlapping)
	}
	return limits
}

// newLookupLimiter limits only gateways. Published hosts have few names, and rules of their own.
func newLookupLimiter(purpose string) *rate.Limiter {
	if purpose != purposeGateway {
		return rate.NewLimiter(rate.Inf, 0)
	}
	return rate.NewLimiter(lookupsPerSecond, lookupsPerSecond/10)
}

// scheduleLookupLocked sets when a name is looked up again: in the next round or, if there are many names, after the
// time that all names take at repeatsPerSecond, ±50 %. For 1,000 names, that is 10 to 30 s.
//
// A name is moving if its latest answer lacks some of its recent addresses (returnedAt). An answer with fullAnswer
// addresses or more does not show that, because large load balancers return only some of theirs at a time.
func (p *Prober) scheduleLookupLocked(h *host, now time.Time) {
	h.due = time.Time{}

	isMoving := len(h.returnedAt) != len(h.latest) && len(h.latest) < fullAnswer // old addresses have yet to expire
	needsEveryRound := h.failed || isMoving || h.isShared || p.cfg.Purpose != purposeGateway
	interval := min(time.Duration(p.hostCount)*time.Second/repeatsPerSecond, maxRepeatRound)
	if !needsEveryRound && interval > pauseAfterAll {
		h.due = now.Add(interval/2 + rand.N(interval)) // the jitter spreads the names over the rounds
	}
}
