package status

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/route"
	"github.com/isthmus-dns/isthmus/internal/status/measured"
	"github.com/isthmus-dns/isthmus/internal/status/rates"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/wake"
)

const (
	// The tunnel's counters are read at idleInterval, so that a page has a history when it opens, and more often while one is open.
	idleInterval, liveInterval = 15 * time.Second, time.Second
	// faultInterval is how often the tunnel's Pods are asked for faults and results in between. While they have faults, readings are live.
	faultInterval = 2 * time.Second
	// restFactor times the duration of a reading is the least pause after it, up to rates.Step.
	restFactor = 100
	// maxScanPause bounds that pause after a scan of the table, and so the age of the metric of unavailable services.
	maxScanPause = time.Minute
)

// reading is the tunnel's latest state. It is immutable.
type reading struct {
	history  rates.History
	traffic  []tunnel.Traffic
	clients  []accesslog.UsageRow // only while a page is open
	unasked  map[string]string
	refusing map[string]error // those of unasked that refuse this watcher
	silent   []netip.AddrPort // see silentPods
	// tableAges says for how long each tunnel Pod has had no update from the leading watcher.
	tableAges map[netip.AddrPort]time.Duration
	gaps      []tunnel.IdentityGap
	faults    []tunnel.Fault
	// routing are the tunnel Pods that have routed requests. The others have no results.
	routing []netip.AddrPort
	// allDenied are the services for which client rules refuse every connection.
	allDenied map[discovery.Key]bool
	// allFailed are those for which connections fail, and none reaches a server.
	allFailed map[discovery.Key]bool
}

// sampler keeps a reading up to date.
type sampler struct {
	latest    atomic.Pointer[reading]
	results   atomic.Pointer[[]tunnel.Result]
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
	var last, lastFaults, nextScan time.Time
	var took time.Duration
	hasFaults := false
	for wake.Wait(ctx, tick) {
		if time.Since(lastFaults) >= faultInterval {
			lastFaults = time.Now()
			state := s.handler.state()
			hasFaults = len(state.Reports.Faults(ctx, state.Tunnels)) > 0
			s.handler.sampleResults(ctx, state)
		}
		isWatched := time.Since(time.Unix(s.handler.sampler.requested.Load(), 0)) < idleInterval
		latest := s.handler.sampler.latest.Load()
		hasTrouble := len(latest.faults)+len(latest.allDenied)+len(latest.allFailed)+len(findOutdated(latest.tableAges)) > 0
		isLive := isWatched || hasFaults || hasTrouble
		isRested := time.Since(last) >= min(restFactor*took, rates.Step)
		if time.Since(last) >= idleInterval || isLive && isRested {
			last = time.Now()
			s.handler.sample(ctx, isWatched)
			took = time.Since(last)
		}
		state := s.handler.fullState()
		s.handler.observed.Store(new(state.observations()))
		if began := time.Now(); began.After(nextScan) {
			s.handler.scan(state)
			nextScan = began.Add(min(restFactor*time.Since(began), maxScanPause))
		}
	}
	return nil
}

// scan updates what the metrics and the map need from the whole table.
func (h *handler) scan(state State) {
	plaintext := map[string]bool{}
	h.impact.Assess(state.world())
	paths := route.Of(state.Table, h.about.Cluster)
	for _, c := range *state.Table.Records() {
		plaintext[c.Name] = slices.ContainsFunc(state.Table.Shapes(c.Name), func(s discovery.Shape) bool {
			encrypted, ok := paths.Encrypted(discovery.Candidate{Cluster: c.Name, Service: s.Service})
			return ok && !encrypted
		})
	}
	h.plaintext.Store(&plaintext)
}

// noteClients tells the impact tracker which services have local clients that were not denied.
func (h *handler) noteClients(r *reading, current map[rates.Key]rates.Rates) {
	for _, t := range r.traffic {
		rate := current[rates.Key{Service: t.Service, From: t.From, To: t.To}]
		if t.From == h.about.Cluster && (t.Open > 0 || rate.Connections > rate.Denied || rate.Requests > 0) {
			h.impact.NoteClient(discovery.Key(t.Service), t.To)
		}
	}
}

// dropDisproved removes the faults of clusters that serve most requests: only the clients of one tunnel Pod get errors.
func (h *handler) dropDisproved(r *reading, current map[rates.Key]rates.Rates) {
	reached := map[string]bool{}
	for k, rate := range current {
		reached[k.To] = reached[k.To] || k.From == h.about.Cluster && max(rate.Connections, rate.Requests) > 2*rate.Errors
	}
	results := *h.sampler.results.Load()
	working, hasResults := measured.Working(results), map[string]bool{}
	for _, row := range results {
		hasResults[row.Service] = true
	}

	r.faults = slices.DeleteFunc(r.faults, func(f tunnel.Fault) bool {
		switch {
		case f.Disconnected:
			return reached[f.Cluster]
		case f.Refuses:
			return false
		case hasResults[f.Service]:
			return working[measured.Backend{Service: f.Service, Subset: f.Subset, Port: f.Port, Cluster: f.Cluster}]
		}
		// Tunnel Pods of older releases have only counters, which do not tell subsets apart.
		rate := current[rates.Key{Service: f.Service, From: h.about.Cluster, To: f.Cluster}]
		return f.Subset == "" && rate.Requests > 2*rate.Errors
	})
}

// findAllDenied returns the services whose local clients are all denied now.
func (h *handler) findAllDenied(r *reading, current map[rates.Key]rates.Rates) map[discovery.Key]bool {
	denied, served := map[discovery.Key]bool{}, map[discovery.Key]bool{}
	for _, t := range r.traffic {
		rate := current[rates.Key{Service: t.Service, From: t.From, To: t.To}]
		switch {
		case t.From != h.about.Cluster:
		case t.Open > 0 || rate.Connections > rate.Denied:
			served[discovery.Key(t.Service)] = true
		case rate.Denied > 0:
			denied[discovery.Key(t.Service)] = true
		}
	}
	maps.DeleteFunc(denied, func(service discovery.Key, _ bool) bool { return served[service] })
	return denied
}

// findAllFailed returns the services whose local clients fail to connect now, and have no open connection to a server.
func (h *handler) findAllFailed(r *reading, current map[rates.Key]rates.Rates) map[discovery.Key]bool {
	failed, reached := map[discovery.Key]bool{}, map[discovery.Key]bool{}
	for k, rate := range current {
		switch {
		case k.From != h.about.Cluster || k.Service == "":
		case k.To == "" && rate.Errors > 0:
			failed[discovery.Key(k.Service)] = true
		case k.To != "" && rate.Connections+rate.Requests > 0:
			reached[discovery.Key(k.Service)] = true
		}
	}
	for _, t := range r.traffic {
		if t.From == h.about.Cluster && t.To != "" && t.Open > 0 {
			reached[discovery.Key(t.Service)] = true
		}
	}
	maps.DeleteFunc(failed, func(service discovery.Key, _ bool) bool { return reached[service] })
	return failed
}

// silentPods returns the ready tunnel Pods that seem to have died with their node. A busy Pod can miss one reading, so it takes two,
// unless the others report faults: their failover must not look complete.
func silentPods(pods []netip.AddrPort, failed map[string]error, failedBefore map[string]string, hasFaults bool) []netip.AddrPort {
	return slices.DeleteFunc(slices.Clone(pods), func(pod netip.AddrPort) bool {
		err := failed[pod.String()]
		isSilent := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, syscall.EHOSTUNREACH)
		isCertain := hasFaults || failedBefore[pod.String()] != ""
		return !isSilent || !isCertain
	})
}

func (h *handler) sample(ctx context.Context, withClients bool) {
	state, at := h.state(), time.Now()
	byProcess, failed := state.Reports.TrafficByPod(ctx, state.Tunnels)
	if state.Clients != nil {
		byProcess[""] = tunnel.TrafficOf(h.metrics, h.about.Cluster)
	}
	next := &reading{
		history: h.sampler.latest.Load().history.With(at, byProcess), unasked: errorTexts(failed), refusing: maps.Clone(failed),
		traffic: tunnel.Sum(slices.Concat(slices.Collect(maps.Values(byProcess))...)),
	}
	maps.DeleteFunc(next.refusing, func(_ string, err error) bool { return !errors.Is(err, tunnel.ErrReportRefused) })
	responding := slices.DeleteFunc(slices.Clone(state.Tunnels), func(pod netip.AddrPort) bool { return failed[pod.String()] != nil })
	next.routing = slices.DeleteFunc(slices.Clone(responding), func(pod netip.AddrPort) bool {
		return !hasRequests(byProcess[pod.String()])
	})
	next.gaps = state.Reports.IdentityGaps(ctx, responding)
	next.faults = state.Reports.Faults(ctx, responding)
	next.tableAges = tunnel.TableAges(ctx, state.Tunnels) // also of Pods that refuse this watcher
	if len(responding) > 0 {                              // or it is this watcher that is cut off
		next.silent = silentPods(state.Tunnels, failed, h.sampler.latest.Load().unasked, len(next.faults) > 0)
	}
	current := next.history.Current()
	h.noteClients(next, current)
	h.dropDisproved(next, current)
	next.allDenied = h.findAllDenied(next, current)
	next.allFailed = h.findAllFailed(next, current)
	if withClients {
		next.clients = state.clients(ctx)
	}
	h.sampler.latest.Store(next)
}

func hasRequests(all []tunnel.Traffic) bool {
	return slices.ContainsFunc(all, func(t tunnel.Traffic) bool { return t.Requests.Total > 0 })
}

// sampleResults replaces the results of the tunnel's Pods.
func (h *handler) sampleResults(ctx context.Context, state State) {
	isGone := func(pod netip.AddrPort) bool { return !slices.Contains(state.Tunnels, pod) }
	pods := slices.DeleteFunc(slices.Clone(h.sampler.latest.Load().routing), isGone)
	h.sampler.results.Store(new(state.Reports.Results(ctx, pods)))
}
