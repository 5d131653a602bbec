package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/lookup"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

const (
	// rejoinInterval is how often seeds and lost members are tried.
	rejoinInterval = 15 * time.Second

	// balancedRejoinInterval applies after a join through an address that no member advertises, such as a load
	// balancer's. Joining again would find the same members, unless a cluster has lost all of its watchers.
	balancedRejoinInterval = 8 * rejoinInterval

	// replacedWithin is how long replacements for a cluster's lost watchers are expected.
	replacedWithin = 5 * time.Minute

	// firstRetry is the initial backoff while no remote cluster is known. It is short because clusters often start
	// together.
	firstRetry = 250 * time.Millisecond

	// maxSeedAddrs bounds how many addresses of one seed are tried.
	maxSeedAddrs = 16

	// lostPerRound is how many lost members are tried in a round, so that a
	// thousand of them don't cost a thousand connections every 15 s.
	lostPerRound = 3

	// lostPerRoundIsolated replaces lostPerRound while no remote cluster is known. One reachable member reveals all
	// others.
	lostPerRoundIsolated = 8

	// resolveTimeout is how long a member waits for the lookup of its own address, because it has a fallback. A later attempt gets
	// the result of a slower one.
	resolveTimeout = 5 * time.Second
)

// seed is an address to join through.
type seed struct {
	hostport string

	mu        sync.Mutex
	addrs     []netip.AddrPort // as last resolved
	lastError error            // why the last join failed
}

func newSeeds(hostports []string) ([]*seed, error) {
	var seeds []*seed
	for _, s := range hostports {
		if _, _, err := SplitHostPort(s); err != nil {
			return nil, fmt.Errorf("seed %q: %w", s, err)
		}
		seeds = append(seeds, &seed{hostport: s})
	}
	return seeds, nil
}

// SetSeeds replaces the seeds of Config.Join and tries the new ones immediately. Existing members stay. After an error,
// the old seeds stay active.
func (p *Pool) SetSeeds(hostports []string) error {
	seeds, err := newSeeds(hostports)
	if err != nil {
		return err
	}
	p.seeds.Store(&seeds)
	wake.Notify(p.reseeded)
	return nil
}

// Findings returns the seeds through which no member was reached, sorted. One reachable address per seed
// suffices. The subject has the seed, and the cluster that [Pool.LostAt] returns for it.
func (p *Pool) Findings() (all []finding.Finding) {
	live := p.roster.liveAddrs()
	for _, s := range *p.seeds.Load() {
		s.mu.Lock()
		addrs, err := s.addrs, s.lastError
		s.mu.Unlock()
		if err != nil && !slices.ContainsFunc(addrs, func(a netip.AddrPort) bool { return live[a] }) {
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
			s.mu.Lock()
			addrs := s.addrs
			s.mu.Unlock()
			return p.roster.lostAt(addrs)
		}
	}
	return ""
}

// keepJoined joins and rejoins until ctx ends. memberlist forgets dead members, so a partition would never heal by
// itself. Each seed has its own goroutine, so that an unreachable one does not delay the others.
func (p *Pool) keepJoined(ctx context.Context) {
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { p.retryLoop(ctx, p.tryLost) })
	for ctx.Err() == nil {
		current, cancel := context.WithCancel(ctx)
		for _, s := range *p.seeds.Load() {
			all.Go(func() { p.retryLoop(current, func(ctx context.Context) time.Duration { return p.trySeed(ctx, s) }) })
		}
		wake.Wait(ctx, p.reseeded)
		cancel()
	}
}

// retryLoop calls try until ctx ends, and waits for the duration that it returns. While no remote cluster is known, it
// backs off from firstRetry instead.
func (p *Pool) retryLoop(ctx context.Context, try func(context.Context) time.Duration) {
	alone := 0
	for ctx.Err() == nil {
		wait := try(ctx)
		if p.isIsolated() {
			wait, alone = min(backoff.Delay(firstRetry, rejoinInterval, alone), wait), alone+1
		} else {
			alone = 0
		}
		for ctx.Err() == nil && wait > 0 {
			backoff.Sleep(ctx, jitter(min(wait, rejoinInterval)))
			if wait -= rejoinInterval; p.roster.recentlyLostCluster() {
				break
			}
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
	failed := p.joinAll(targets)
	if err == nil && len(failed) == len(addrs) {
		if err = failed[0]; targets[0] == s.hostport { // don't repeat the address
			err = errors.Unwrap(err)
		}
	}
	if ctx.Err() != nil {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.addrs, s.lastError = addrs, err; err != nil {
		p.log.Warn("gossip pool not joined", "through", s.hostport, "error", err.Error())
	}
	if len(targets) > 0 && len(failed) == 0 {
		return balancedRejoinInterval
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

// joinAll joins through all targets at once, because one that hangs takes 10 s. It
// returns the errors, which begin with the target.
func (p *Pool) joinAll(targets []string) (failed []error) {
	results := make(chan error, len(targets))
	for _, target := range targets {
		go func() { results <- p.join(target) }()
	}
	for range targets {
		if err := <-results; err != nil {
			failed = append(failed, err)
		}
	}
	return failed
}

// join joins through a target. Reaching this member itself is not an error.
func (p *Pool) join(target string) error {
	var dialError atomic.Pointer[error] // memberlist keeps only the text of an error
	p.joining.Store(&dialError, target)
	defer p.joining.Delete(&dialError)
	_, err := p.list.Join([]string{target})
	if err == nil {
		p.metrics.joins.WithLabelValues("ok").Inc()
		p.log.Info("gossip pool joined", "through", target, "members", len(p.Members()))
		return nil
	}
	if dialed := dialError.Load(); dialed != nil {
		err = *dialed
	}
	if errors.Is(err, ErrSelf) {
		return nil
	}
	p.metrics.joins.WithLabelValues("error").Inc()
	// memberlist, the transport and the net package all repeat the address. The first two wrap one error.
	text := strings.TrimPrefix(strings.TrimPrefix(cmp.Or(errors.Unwrap(err), err).Error(), "failed to join "+target+": "), "dial tcp "+target+": ")
	return fmt.Errorf("%s: %w", target, finding.Finding{Code: finding.CodeOf(err), Text: text, Cause: err})
}

// resolve returns the addresses of a host:port, at least one and at most
// maxSeedAddrs.
func (p *Pool) resolve(ctx context.Context, hostport string, timeout time.Duration) ([]netip.AddrPort, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	addrs, err := Resolve(ctx, p.cfg.Resolver, hostport)
	if err == nil && len(addrs) == 0 {
		err = errors.New("DNS lookup: no address")
	}
	return addrs[:min(len(addrs), maxSeedAddrs)], err
}

// Resolve returns the addresses of a host:port. It queries DNS unless the host is an IP address.
func Resolve(ctx context.Context, r Resolver, hostport string) (addrs []netip.AddrPort, err error) {
	host, port, err := SplitHostPort(hostport)
	if err != nil {
		return nil, err
	}
	ip, err := netip.ParseAddr(host)
	ips := []netip.Addr{ip}
	if err != nil {
		if ips, err = r.LookupNetIP(ctx, "ip", host); err != nil {
			return nil, fmt.Errorf("DNS lookup: %w", err)
		}
	}
	for _, ip := range ips {
		addrs = append(addrs, netip.AddrPortFrom(ip.Unmap().WithZone(""), port))
	}
	return addrs, nil
}

// SplitHostPort splits an address. It requires a host and a numeric port from 1 to 65535.
func SplitHostPort(s string) (host string, port uint16, err error) {
	host, p, err := net.SplitHostPort(s)
	if err != nil {
		return "", 0, errors.New("want host:port")
	}
	n, err := strconv.ParseUint(p, 10, 16)
	if err != nil || n == 0 || host == "" {
		return "", 0, errors.New("want host:port with a port of 1 to 65535")
	}
	return host, uint16(n), nil
}
