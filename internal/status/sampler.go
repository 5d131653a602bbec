package status

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/internal/status/rates"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/wake"
)

const (
	// The tunnel's counters are read at idleInterval, so that a page has a history when it opens, and more often while one is open.
	idleInterval, liveInterval = 15 * time.Second, time.Second
	// restFactor times the duration of a reading is the least pause after it, up to rates.Step.
	restFactor = 100
)

// reading is the tunnel's latest state. It is immutable.
type reading struct {
	history rates.History
	traffic []tunnel.Traffic
	clients []accesslog.UsageRow // only while a page is open
	unasked map[string]string
	gaps    []tunnel.IdentityGap
}

// sampler keeps a reading up to date.
type sampler struct {
	latest    atomic.Pointer[reading]
	requested atomic.Int64 // when the last page asked, in Unix seconds
}

// get returns the latest reading, and makes the next ones more frequent.
func (s *sampler) get() *reading {
	s.requested.Store(time.Now().Unix())
	return s.latest.Load()
}

// RunSampler reads the tunnel's counters for /api/v1/topology and /api/v1/status until ctx ends.
func (s *Server) RunSampler(ctx context.Context) error {
	tick := time.Tick(liveInterval)
	var last time.Time
	var took time.Duration
	for wake.Wait(ctx, tick) {
		live := time.Since(time.Unix(s.handler.sampler.requested.Load(), 0)) < idleInterval
		if since := time.Since(last); since >= idleInterval || live && since >= min(restFactor*took, rates.Step) {
			last = time.Now()
			s.handler.sample(ctx, live)
			took = time.Since(last)
		}
	}
	return nil
}

func (h *handler) sample(ctx context.Context, withClients bool) {
	state, at := h.state(), time.Now()
	byProcess, unasked := tunnel.TrafficByPod(ctx, state.Tunnels)
	if state.Clients != nil {
		byProcess[""] = tunnel.TrafficOf(h.metrics, h.about.Cluster)
	}
	next := &reading{
		history: h.sampler.latest.Load().history.With(at, byProcess), unasked: unasked,
		traffic: tunnel.Sum(slices.Concat(slices.Collect(maps.Values(byProcess))...)),
	}
	responding := slices.DeleteFunc(slices.Clone(state.Tunnels), func(pod netip.AddrPort) bool { return unasked[pod.String()] != "" })
	next.gaps = tunnel.FetchIdentityGaps(ctx, responding)
	if withClients {
		next.clients = state.clients(ctx)
	}
	h.sampler.latest.Store(next)
}
