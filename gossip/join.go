package gossip

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/lookup"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// A member joins the pool by exchanging member lists with any other member. It tries two kinds of targets: the
// configured seeds (seed.go), and lost members, which memberlist has declared dead (lost.go).

const (
	// rejoinInterval is how often seeds and lost members are tried.
	rejoinInterval = 15 * time.Second

	// loadBalancerRejoinInterval applies after a join through an address that no member advertises, such as a load
	// balancer's. Joining again would find the same members, unless a cluster has lost all of its watchers.
	loadBalancerRejoinInterval = 8 * rejoinInterval

	// firstRetry is the initial backoff while no remote cluster is known. It is short because clusters often start
	// together.
	firstRetry = 250 * time.Millisecond

	// lostPerRound is how many lost members are tried in a round, so that a
	// thousand of them don't cost a thousand connections every 15 s.
	lostPerRound = 3

	// lostPerRoundIsolated replaces lostPerRound while no remote cluster is known. One reachable member reveals all
	// others.
	lostPerRoundIsolated = 8
)

// keepJoined joins and rejoins until ctx ends. memberlist forgets dead members, so a partition would never heal by
// itself. Each seed has its own goroutine, so that an unreachable one does not delay the others.
func (p *Pool) keepJoined(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { p.retryLoop(ctx, p.tryLost) })

	// Restart the seeds' goroutines whenever SetSeeds replaces the seeds.
	for ctx.Err() == nil {
		seedsCtx, cancel := context.WithCancel(ctx)
		for _, s := range *p.seeds.Load() {
			try := func(ctx context.Context) time.Duration { return p.trySeed(ctx, s) }
			wg.Go(func() { p.retryLoop(seedsCtx, try) })
		}
		wake.Wait(ctx, p.seedsChanged)
		cancel()
	}
}

// retryLoop calls try until ctx ends, and waits for the duration that it returns. While no remote cluster is known, it
// backs off from firstRetry instead.
func (p *Pool) retryLoop(ctx context.Context, try func(context.Context) time.Duration) {
	isolatedRounds := 0
	for ctx.Err() == nil {
		wait := try(ctx)
		if p.isIsolated() {
			wait = min(backoff.Delay(firstRetry, rejoinInterval, isolatedRounds), wait)
			isolatedRounds++
		} else {
			isolatedRounds = 0
		}
		p.sleepUnlessClusterLost(ctx, wait)
	}
}

// sleepUnlessClusterLost sleeps in steps of rejoinInterval. It returns early if a cluster has lost all of its watchers,
// because their replacements may not know our address.
func (p *Pool) sleepUnlessClusterLost(ctx context.Context, wait time.Duration) {
	for ctx.Err() == nil && wait > 0 {
		backoff.Sleep(ctx, jitter(min(wait, rejoinInterval)))
		wait -= rejoinInterval
		if p.roster.recentlyLostCluster() {
			return
		}
	}
}

// isIsolated reports whether no remote cluster is known.
func (p *Pool) isIsolated() bool {
	own := ClusterOf(p.cfg.Name)
	return !slices.ContainsFunc(p.Members(), func(m Member) bool { return m.Cluster != own })
}

// jitter returns 75 to 125 % of a wait, so that members that were cut off together
// don't come back together.
func jitter(d time.Duration) time.Duration { return d*3/4 + rand.N(d/2+1) }

// trySeed joins through all addresses of a seed that no live member advertises,
// and returns when to do so again.
func (p *Pool) trySeed(ctx context.Context, s *seed) time.Duration {
	addrs, err := p.resolve(ctx, s.hostport, lookup.Timeout)
	live := p.roster.liveAddrs()
	var targets []string
	for _, a := range addrs {
		if !live[a] {
			targets = append(targets, a.String())
		}
	}

	// A seed is unreachable only if all of its addresses are.
	failed := p.joinAll(targets)
	if err == nil && len(failed) == len(addrs) {
		err = failed[0]
		if targets[0] == s.hostport {
			err = errors.Unwrap(err) // the seed is an IP address, which the error need not repeat
		}
	}
	if ctx.Err() != nil {
		return 0
	}

	s.setResult(addrs, err)
	if err != nil {
		p.log.Warn("gossip pool not joined", "through", s.hostport, "error", err.Error())
	}

	joinedThroughBalancer := len(targets) > 0 && len(failed) == 0
	if joinedThroughBalancer {
		return loadBalancerRejoinInterval
	}
	return rejoinInterval
}

// tryLost joins through some lost members.
func (p *Pool) tryLost(context.Context) time.Duration {
	n := lostPerRound
	if p.isIsolated() {
		n = lostPerRoundIsolated
	}

	var targets []string
	for _, peer := range p.roster.sampleLost(n) {
		targets = append(targets, peer.Name+"/"+peer.Addr) // memberlist's form of a named address
	}
	p.joinAll(targets)
	return rejoinInterval
}

// Findings returns a problem for `isthmus status` for each seed that is unreachable at all of its addresses, sorted by
// seed. If a lost member had one of these addresses, the finding also names that member's cluster.
func (p *Pool) Findings() (all []finding.Finding) {
	live := p.roster.liveAddrs()
	for _, s := range *p.seeds.Load() {
		addrs, err := s.lastResult()
		hasLiveMember := slices.ContainsFunc(addrs, func(a netip.AddrPort) bool { return live[a] })
		if err != nil && !hasLiveMember {
			f := finding.New(finding.SeedUnreachable, "seed %s is unreachable (%w)", s.hostport, err)
			f.Subject = finding.Subject{Cluster: p.roster.lostAt(addrs), Object: s.hostport}
			all = append(all, f)
		}
	}

	slices.SortFunc(all, func(a, b finding.Finding) int { return strings.Compare(a.Subject.Object, b.Subject.Object) })
	return slices.CompactFunc(all, func(a, b finding.Finding) bool { return a.Subject.Object == b.Subject.Object })
}

// Unreached returns the seeds of [Pool.Findings], each with the reason.
func (p *Pool) Unreached() map[string]string { return finding.Causes(p.Findings()) }

// LostAt returns the cluster of a lost member that had an address of a seed, "" if there is none.
func (p *Pool) LostAt(hostport string) string {
	for _, s := range *p.seeds.Load() {
		if s.hostport == hostport {
			addrs, _ := s.lastResult()
			return p.roster.lostAt(addrs)
		}
	}
	return ""
}
