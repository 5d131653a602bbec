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

const (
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
	// slowAfter is the shortest timeout that resolv.conf can set, so a slower lookup has probably lost a query.
	slowAfter = time.Second
	// maxOverlapping limits the lookups of each pace that their queues do not wait for. A cluster's CoreDNS forwards 1,000 queries at once.
	maxOverlapping = 64
)

// pace divides the names of a queue, so that those which are new or were slow last time never delay the others.
type pace int

const (
	untried pace = iota
	quick
	slow
	paces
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

	var isInRound [paces]atomic.Bool
	for ; backoff.Sleep(ctx, wait); wait = pauseAfterAll {
		p.mu.Lock()
		hosts := p.queues[q]
		if len(hosts) == 0 {
			delete(p.queues, q)
			p.mu.Unlock()
			return
		}
		p.mu.Unlock()

		for _, beside := range []pace{untried, slow} {
			if isInRound[beside].CompareAndSwap(false, true) {
				running.Go(func() {
					p.resolveRound(ctx, &running, round{q, beside, hosts})
					isInRound[beside].Store(false)
				})
			}
		}
		p.resolveRound(ctx, &running, round{q, quick, hosts})
	}
}

// round is one pass over the names of a queue that have one pace.
type round struct {
	queue queue
	pace  pace
	hosts []string // of all paces
}

// resolveRound starts the lookups that are due. Beyond maxOverlapping it waits for each, so no queue depends on another.
func (p *Prober) resolveRound(ctx context.Context, running *sync.WaitGroup, r round) {
	for _, name := range r.hosts {
		h := p.claimLookup(r, name)
		if h == nil {
			continue
		}
		if !backoff.Sleep(ctx, p.lookups.Reserve().Delay()) {
			return
		}

		done := make(chan struct{})
		running.Go(func() {
			defer close(done)
			p.lookUp(ctx, r.queue.cluster, name, h)
		})
		backoff.Sleep(ctx, pauseAfterName)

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

// claimLookup returns a name that is due and still belongs to a round, or nil. A round of names that hang can outlast them by minutes.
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
		p.failures.Warn("gateway host name not resolved", "cluster", cluster, "host", name, "error", err)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	h.isInLookup = false
	h.pace = quick
	if time.Since(began) >= slowAfter && !h.isShared { // many services depend on each of those few
		h.pace = slow
	}
	if p.findHostLocked(cluster, name) == h {
		p.recordLookupLocked(p.groups[cluster], h, found, err)
	}
}

func newOverlapLimits() (limits [paces]chan struct{}) {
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

// scheduleLookupLocked lets a name skip rounds if there are many, unless it has no address, is moving, or is shared.
func (p *Prober) scheduleLookupLocked(h *host, now time.Time) {
	h.due = time.Time{}
	every := min(time.Duration(p.hostNames)*time.Second/repeatsPerSecond, maxRepeatRound)
	isSettled := !h.failed && (len(h.seen) == len(h.latest) || len(h.latest) >= fullAnswer)
	if isSettled && !h.isShared && every > pauseAfterAll && p.cfg.Purpose == purposeGateway {
		h.due = now.Add(every/2 + rand.N(every)) // so that they do not stay together
	}
}
