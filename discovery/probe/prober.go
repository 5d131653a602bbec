// Package probe health-checks the gateways of remote clusters, measures their latency and resolves their host names.
// It also checks local endpoints that no kubelet probes.
//
//	table.go, targets.go, sample.go  what to check in each cluster
//	hostnames.go                     the addresses of host names
//	reconcile.go, group.go           a probe for each target, and its turn in package schedule
//	dispatch.go, check.go            the checks that are due
//	target_probe.go                  what their results mean for one target
//	publish.go, states.go            a Snapshot, with the verdicts of package pathhealth
//
// Remote clusters control the targets, so their number, the rates of their checks and the cost of each are all limited.
package probe

import (
	"cmp"
	"context"
	"crypto/x509"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/schedule"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

const (
	// checksPerAddress limits the checks of a gateway's address in each interval. Every watcher of the clusterset runs them, so a hostile
	// record can direct at most 1,600 connections a second at a third party, with 500 clusters of two watchers and a 5 s interval.
	checksPerAddress = 8
	// maxTracked limits the targets that take turns. Each needs about 700 bytes.
	maxTracked = 1 << 17
	// maxTrackedPerGroup limits those of one cluster. Node ports make 8 for each service at most, and there are 2,768 of them.
	maxTrackedPerGroup = 1 << 15
	// publishInterval is the minimum time between snapshots. It batches changes, since a failing cluster takes all its
	// gateways with it.
	publishInterval = 100 * time.Millisecond
	// startGap is the mean time between the first checks, if there are few targets.
	startGap = 10 * time.Millisecond
	// purposeGateway is the default of [Config.Purpose].
	purposeGateway = "gateway"
	// purposePublished is that of published hosts. Their rules need a result in each interval, so they never take turns.
	purposePublished = "host"
)

// Target is an address to check, or a host name that stands for all of its addresses.
type Target struct {
	// Cluster is the gateway's cluster or, for a local endpoint, its service. Each gets an equal share of the limits.
	Cluster string
	// Addr is where to connect. If it is missing, Host is looked up, and there is a target for each address.
	Addr netip.Addr
	Port uint16
	// Host is the server name of TLS and the Host of HTTP, lower case and without the trailing dot.
	Host  string
	Check discovery.Check // CheckNone only looks the host name up
	// Path is the HTTP request path with its query; "" means "/".
	Path string
	// Secure speaks HTTP inside TLS.
	Secure bool
	// Second marks a port that is not the first in any service. A firewall may block it on purpose, so it raises no
	// alert.
	Second bool
	// Tunnel makes a TLS check require a certificate with the name of Cluster.
	Tunnel bool
	// ServerName replaces Host in TLS and HTTP, and has the certificate verified for [State.Certified]. It also lets an HTTP check
	// pass if the server demands a client certificate.
	ServerName string
	// AnyStatus lets every HTTP status below 500 pass.
	AnyStatus bool
	// FollowsRedirect repeats a plain HTTP check over HTTPS, at port 443 of the same address, if it is redirected there.
	FollowsRedirect bool
	// PublicOnly leaves out the private addresses of Host.
	PublicOnly bool
	// Queue divides the host names of a cluster. Those of one queue take turns, and any number of lookups that hang stop no
	// other queue. The first target with a Host decides. Each queue takes a goroutine: the caller must limit them.
	Queue string

	maxVersion uint16 // of TLS, within one check; 0 is the latest
}

// compare orders the targets of a cluster. It ignores Second, which makes no difference to a check.
func (t *Target) compare(o *Target) int {
	if order := cmp.Or(strings.Compare(t.Host, o.Host), t.Addr.Compare(o.Addr), cmp.Compare(t.Port, o.Port)); order != 0 {
		return order
	}
	return cmp.Or(
		cmp.Compare(t.Check, o.Check), strings.Compare(t.ServerName, o.ServerName), strings.Compare(t.Path, o.Path),
		strings.Compare(t.Queue, o.Queue), compareBools(t.Secure, o.Secure), compareBools(t.Tunnel, o.Tunnel),
		compareBools(t.AnyStatus, o.AnyStatus), compareBools(t.FollowsRedirect, o.FollowsRedirect),
		compareBools(t.PublicOnly, o.PublicOnly),
	)
}

// compareBools puts false first.
func compareBools(x, y bool) int {
	switch {
	case x == y:
		return 0
	case y:
		return -1
	}
	return 1
}

// Config is what a Prober needs. The zero Config will do.
type Config struct {
	Health Health // zero fields take DefaultHealth's
	// Rates replace the limits for each interval, for simulations.
	Rates schedule.Rates
	// Fit returns a filter for the addresses that may be dialled. It is called when targets change. Nil means
	// discovery.Fit.
	Fit func() func(netip.Addr) bool
	// Purpose is a label of the metrics; "" is "gateway".
	Purpose string
	Resolve ResolveFunc    // nil uses the system resolver
	Dial    DialFunc       // nil opens TCP connections
	Roots   *x509.CertPool // for Target.ServerName; nil uses the system's
	// IgnoreRTT leaves State.RTT at 0, so that jitter causes no new snapshots.
	IgnoreRTT bool
	// Relayed checks a tunnel that is reached through a relay. It returns ErrDirect for other targets, and may be nil.
	Relayed    func(ctx context.Context, t Target) (rtt time.Duration, err error)
	Logger     *slog.Logger
	Registerer prometheus.Registerer
}

// Prober checks targets while Run runs. All methods are safe for concurrent use.
type Prober struct {
	cfg         Config
	failures    *slog.Logger // for lookup errors; deduplicated
	changes     changeLog
	wake        chan struct{} // capacity 1; a group has changed
	rescheduled chan struct{} // capacity 1; a check may be due before nextBatch
	lookups     *rate.Limiter
	overlapping [paces]chan struct{} // semaphores: see maxOverlapping
	current     atomic.Pointer[Snapshot]

	tableMu sync.Mutex               // held by SetTable, which reads the table without mu
	inputs  map[string]clusterInputs // guarded by tableMu

	mu           sync.Mutex // guards all below
	health       Health
	groups       map[string]*group
	hasLostGroup bool // since the last snapshot
	decided      bool // see Decided
	tracked      int  // the probes of all groups
	hostNames    int  // of all groups
	maxPerGroup  int  // the limit for the probes of each

	schedule                 *schedule.Schedule[*targetProbe]
	earliestBatch, nextBatch time.Time

	byID   map[uint64]*targetProbe // those whose passes are shared; nil until Trust needs it
	passed []uint64                // see Passed
	queues map[queue][]string      // the host names of each that has a goroutine
}

// New makes a prober without targets. It starts nothing.
func New(cfg Config) (*Prober, error) {
	cfg.Health = cfg.Health.withDefaults(DefaultHealth())
	if err := cfg.Health.Validate(); err != nil {
		return nil, err
	}
	if cfg.Fit == nil {
		cfg.Fit = func() func(netip.Addr) bool { return discovery.Fit }
	}
	if cfg.Resolve == nil {
		cfg.Resolve = resolveSystem
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.Purpose = cmp.Or(cfg.Purpose, purposeGateway)
	rates := schedule.Rates{Total: discovery.MaxChecked, Group: discovery.MaxCheckedOf}
	if cfg.Purpose == purposeGateway {
		rates.Address = checksPerAddress
	}
	cfg.Rates = cmp.Or(cfg.Rates, rates)

	p := &Prober{
		cfg: cfg, failures: lognews.Logger(cfg.Logger), wake: make(chan struct{}, 1), rescheduled: make(chan struct{}, 1),
		inputs: map[string]clusterInputs{}, health: cfg.Health, groups: map[string]*group{}, decided: true,
		schedule: schedule.New[*targetProbe](cfg.Rates, cfg.Health.period()), queues: map[queue][]string{},
		lookups:     newLookupLimiter(cfg.Purpose),
		overlapping: newOverlapLimits(),
	}
	p.current.Store(&Snapshot{outdated: make(chan struct{})})
	if cfg.Registerer != nil {
		return p, cfg.Registerer.Register(p.newMetric())
	}
	return p, nil
}

// Snapshot is the state of all targets as last published. It never waits.
func (p *Prober) Snapshot() *Snapshot { return p.current.Load() }

// SetTargets replaces all targets. Those that stay keep their state. Beyond the rates, they take turns.
func (p *Prober) SetTargets(targets []Target) {
	all := map[string][]Target{}
	for _, t := range targets {
		all[t.Cluster] = append(all[t.Cluster], t)
	}

	p.tableMu.Lock()
	defer p.tableMu.Unlock()
	clear(p.inputs)

	p.mu.Lock()
	defer p.mu.Unlock()
	for name, g := range p.groups {
		if all[name] == nil {
			p.removeGroupLocked(g)
		}
	}
	for name, targets := range all {
		p.setWantedLocked(name, listOf(targets))
	}
}

// ForgetResults makes a cluster's targets new, because another cluster has its name now. The next call of Snapshot shows that.
// SetTable notices a replacement by itself, unlike SetTargets.
func (p *Prober) ForgetResults(cluster string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := p.groups[cluster]
	if g == nil {
		return
	}

	g.forgetResults()
	p.publishLocked(time.Now(), []*group{g})
	p.changeLocked(g)
}

// Health returns the current check settings.
func (p *Prober) Health() Health {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health
}

// SetHealth replaces the check settings. States are kept.
func (p *Prober) SetHealth(h Health) error {
	h = h.withDefaults(DefaultHealth())
	if err := h.Validate(); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if h == p.health {
		return nil
	}

	p.health = h
	p.schedule.SetPeriod(h.period())
	for _, g := range p.groups {
		for i, probe := range slices.SortedStableFunc(slices.Values(g.probes), byService) { // they wait for the old interval
			probe.timeout, probe.postponedUntil = 0, time.Time{}
			probe.turn.Reschedule(spread(time.Now(), p.startWindow(p.tracked), i, len(g.probes)))
		}
		p.changeLocked(g)
	}
	return nil
}

// Decided reports whether there is a verdict on all targets, and an address of each host name. A snapshot that is read after it
// has them. Of targets that take turns, it waits only for those of the first interval.
func (p *Prober) Decided() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.decided
}

// Run checks until ctx ends, and returns when all its goroutines have. Call it once.
func (p *Prober) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { p.dispatch(ctx, &running) })

	for {
		isPending := p.refresh(ctx, &running)
		if !backoff.Sleep(ctx, publishInterval) || !isPending && !wake.Wait(ctx, p.wake) {
			return nil
		}
	}
}
