package tunnel

import (
	"context"
	"errors"
	"maps"
	"strings"
	"sync"
	"time"
	"unicode"

	"golang.org/x/time/rate"

	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

const (
	// probeRate is how many probes a process starts per second, for all callers together. It tests 1,000 services with two ports and
	// two standbys in 20 s.
	probeRate = 200
	// probeReuse is how long a result answers later probes of the same port, so that no caller can flood one server.
	probeReuse = 3 * time.Second
)

// prober runs the probes of `isthmus failover check`.
type prober struct {
	router  router
	tunnel  *proxy.Tunnel
	limiter *rate.Limiter

	mu     sync.Mutex
	recent map[report.Probe]*startedProbe
}

// startedProbe has its result and end once done is closed.
type startedProbe struct {
	done   chan struct{}
	result report.ProbeResult
	ended  time.Time
}

func newProber(r router, t *proxy.Tunnel) *prober {
	return &prober{router: r, tunnel: t, limiter: rate.NewLimiter(probeRate, probeRate/10), recent: map[report.Probe]*startedProbe{}}
}

// Probe connects to servers through the tunnel, and returns a result for each probe. It changes no routing, and ejects nothing.
func (p *Process) Probe(ctx context.Context, probes []report.Probe) []report.ProbeResult {
	ctx, cancel := context.WithTimeout(ctx, report.ProbesTimeout)
	defer cancel()
	p.prober.forget()
	started := make([]*startedProbe, len(probes))
	for i, probe := range probes {
		started[i] = p.prober.start(ctx, probe)
	}
	results := make([]report.ProbeResult, len(probes))
	for i, s := range started {
		results[i] = report.ProbeResult{Probe: probes[i], Detail: "the tunnel's rate limit left no time for it: try again"}
		if s == nil {
			continue
		}
		select {
		case <-s.done:
		case <-ctx.Done():
		}
		if s.hasEnded() {
			results[i] = s.result
		}
	}
	return results
}

func (s *startedProbe) hasEnded() bool {
	select {
	case <-s.done:
		return true
	default:
		return false
	}
}

func (p *prober) forget() {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.recent, func(_ report.Probe, s *startedProbe) bool { return s.hasEnded() && time.Since(s.ended) >= probeReuse })
}

// start returns a recent probe, or starts one when the rate allows that. It returns nil if ctx ends first.
func (p *prober) start(ctx context.Context, probe report.Probe) *startedProbe {
	p.mu.Lock()
	s := p.recent[probe]
	p.mu.Unlock()
	if s != nil {
		return s
	}
	if p.limiter.Wait(ctx) != nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if other := p.recent[probe]; other != nil {
		return other
	}
	s = &startedProbe{done: make(chan struct{})}
	p.recent[probe] = s
	go func() { // other callers may wait for it, so it has only its own timeout
		defer close(s.done)
		s.result = p.run(context.WithoutCancel(ctx), probe)
		s.ended = time.Now()
	}()
	return s
}

// run dials only tunnels and local servers, never a gateway, whose address a tenant may have chosen.
func (p *prober) run(ctx context.Context, probe report.Probe) report.ProbeResult {
	result, view := report.ProbeResult{Probe: probe}, p.router.decider.View()
	if view == nil || p.router.Table.Service(probe.Cluster, probe.Service) == nil {
		result.Detail = "the tunnel does not know this export yet: try again"
		return result
	}
	peers := []proxy.Peer{{Cluster: probe.Cluster}}
	if probe.Cluster != view.Local().Name {
		peers = tunnelPeers(view, probe.Cluster)
	}
	if len(peers) == 0 {
		return report.ProbeResult{Probe: probe, Tested: true, Obstacle: serving.NoPath}
	}
	answer, err := p.tunnel.Probe(ctx, proxy.Target{Service: string(probe.Service), Subset: probe.Subset, Port: probe.Port}, peers)
	switch {
	case errors.Is(err, link.ErrProtocol1):
		result.Detail = "its tunnel is too old for probes: upgrade it"
	case answer.Limited:
		result.Detail = "its tunnel has reached a connection limit: try again"
	case err != nil:
		result = report.ProbeResult{
			Probe: probe, Tested: true, Obstacle: serving.Disconnected, Detail: printable(link.WithoutPorts(err).Error()),
		}
	default:
		result = report.ProbeResult{
			Probe: probe, Tested: true, Obstacle: obstacleOf(answer), Checked: answer.Checked, Detail: printable(answer.Reason),
		}
	}
	return result
}

func obstacleOf(answer link.Response) serving.Obstacle {
	switch {
	case answer.Status == link.Accepted:
		return serving.None
	case answer.Checked:
		return serving.Failing
	case answer.Denied:
		return serving.Denied
	case answer.ServerDown:
		return serving.Refusing
	}
	return serving.Silent
}

// printable replaces control characters in a text that a remote cluster may have written.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, text)
}
