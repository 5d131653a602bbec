// Package probe health-checks the gateways of remote clusters, measures their latency and resolves their host names.
// It also checks local endpoints that no kubelet probes.
//
//	discovery.Table ─▶ Of ─▶ Prober.SetTargets ─▶ choose ─▶ a goroutine for each target: check ─▶ Snapshot
//	                                    └─▶ host names ─▶ a goroutine for each queue: lookup ───┘
//
// Remote clusters control the targets, so the targets and host names per cluster and the cost of a check are all
// limited.
package probe

import (
	"cmp"
	"context"
	"crypto/x509"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/internal/backoff"
	"github.com/isthmus-dns/isthmus/internal/wake"
)

const (
	// maxTargets limits the addresses and ports that are checked. Each takes a goroutine. At 5 s they make 820 checks a second.
	maxTargets = discovery.MaxChecked
	// maxTargetsPerCluster limits those of one cluster.
	maxTargetsPerCluster = discovery.MaxCheckedOf
	// publishInterval is the minimum time between snapshots. It batches changes, since a failing cluster takes all its
	// gateways with it.
	publishInterval = 100 * time.Millisecond
	// startGap is the mean time between the first checks, if there are few targets.
	startGap = 10 * time.Millisecond
	// purposeGateway is the default of [Config.Purpose].
	purposeGateway = "gateway"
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
	// Queue divides the host names of a cluster. Those of one queue are looked up one after another, so a lookup that hangs delays no
	// other queue. The first target with a Host decides. Each queue takes a goroutine: the caller must limit them.
	Queue string

	maxVersion uint16 // of TLS, within one check; 0 is the latest
}

func (t Target) compare(o Target) int {
	return cmp.Or(strings.Compare(t.Host, o.Host), t.Addr.Compare(o.Addr), cmp.Compare(t.Port, o.Port), cmp.Compare(t.Check, o.Check))
}

// Config is what a Prober needs. The zero Config will do.
type Config struct {
	Health Health // zero fields take DefaultHealth's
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
	cfg      Config
	failures *slog.Logger  // for lookup errors; deduplicated
	wake     chan struct{} // capacity 1; signals a change
	current  atomic.Pointer[Snapshot]

	mu      sync.Mutex
	health  Health                  // guarded by mu, like all below
	targets map[string][]Target     // that are wanted, by cluster
	changed bool                    // targets, addresses of names or health have since reconcile
	decided bool                    // see Decided
	probes  map[Target]*targetProbe // that are checked
	byID    map[uint64]*targetProbe // the same
	passed  []uint64                // see Passed
	names   map[string]names        // by cluster
	queues  map[queue][]string      // the host names of each that has a goroutine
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
	p := &Prober{
		cfg: cfg, failures: lognews.Logger(cfg.Logger), wake: make(chan struct{}, 1), health: cfg.Health,
		targets: map[string][]Target{}, decided: true, probes: map[Target]*targetProbe{}, byID: map[uint64]*targetProbe{},
		names: map[string]names{}, queues: map[queue][]string{},
	}
	p.current.Store(&Snapshot{outdated: make(chan struct{})})
	if cfg.Registerer != nil {
		return p, cfg.Registerer.Register(p.newMetric())
	}
	return p, nil
}

// Snapshot is the state of all targets as last published. It never waits.
func (p *Prober) Snapshot() *Snapshot { return p.current.Load() }

// SetTargets replaces all targets. Those that stay keep their state. Beyond a limit, the last ones of a cluster are left out.
func (p *Prober) SetTargets(targets []Target) {
	all := map[string][]Target{}
	for _, t := range targets {
		all[t.Cluster] = append(all[t.Cluster], t)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.targets = all
	p.changeLocked()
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
	p.health = h
	p.changeLocked()
	return nil
}

// Decided reports whether there is a verdict on all targets, and an address of each host name. A snapshot that is read after it
// has them.
func (p *Prober) Decided() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.decided
}

func (p *Prober) changeLocked() {
	p.changed, p.decided = true, false
	wake.Notify(p.wake)
}

// Run checks until ctx ends, and returns when all its goroutines have. Call it once.
func (p *Prober) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	for {
		p.reconcile(ctx, &running)
		p.publish()
		if !backoff.Sleep(ctx, publishInterval) || !wake.Wait(ctx, p.wake) {
			return nil
		}
	}
}

// reconcile starts and stops goroutines until there is one for each target that is to be checked, and one for each queue of
// host names.
func (p *Prober) reconcile(ctx context.Context, running *sync.WaitGroup) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.changed {
		return
	}
	p.changed = false
	p.syncHostsLocked(ctx, running)
	chosen := p.selectTargetsLocked()
	for t, probe := range p.probes {
		if !chosen[t] {
			probe.stop()
			delete(p.probes, t)
			delete(p.byID, probe.id)
		}
	}
	for t := range chosen {
		probe := p.probes[t]
		if probe == nil {
			probe = &targetProbe{stop: func() {}, id: t.id()}
			p.probes[t], p.byID[probe.id] = probe, probe
		}
		if probe.health == p.health {
			continue
		}
		probe.stop() // it sleeps for the old interval
		var checks context.Context
		checks, probe.stop = context.WithCancel(ctx)
		health := p.health
		probe.health = health
		// Random times spread the checks. A cluster that replaces its targets all the time causes no more checks than others.
		wait := rand.N(min(startGap*time.Duration(len(chosen)), health.Interval))
		running.Go(func() { p.runChecks(checks, t, probe, health, wait) })
	}
}

// selectTargetsLocked returns the targets to check, round-robin over clusters so that none can crowd out another.
func (p *Prober) selectTargetsLocked() map[Target]bool {
	fit := p.cfg.Fit()
	var lists [][]Target
	for _, cluster := range slices.Sorted(maps.Keys(p.targets)) {
		list := p.names[cluster].expandTargets(p.targets[cluster], fit)
		lists = append(lists, list[:min(len(list), maxTargetsPerCluster)])
	}
	chosen := map[Target]bool{}
	for turn := range maxTargetsPerCluster {
		for _, list := range lists {
			if turn < len(list) && len(chosen) < maxTargets {
				chosen[list[turn]] = true
			}
		}
	}
	return chosen
}
