// Package watcher connects the parts of a watcher, and runs them. The source reads this cluster, and the publisher signs its part. The
// replica exchanges parts with other clusters through the gossip pool and the TLS port, and sends them to this cluster's agents.
//
// It knows watcher.yaml and every part, and decides nothing by itself. [New] connects the parts, and [Watcher.Run] runs them.
package watcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/kube/kubernetes"
	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/transport"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
	"github.com/isthmus-dns/isthmus/internal/pkg/lifecycle"
	"github.com/isthmus-dns/isthmus/internal/pkg/logqueue"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/publish/steer"
	"github.com/isthmus-dns/isthmus/internal/status"
	"github.com/isthmus-dns/isthmus/internal/status/agents"
	"github.com/isthmus-dns/isthmus/internal/status/clusterdns"
	"github.com/isthmus-dns/isthmus/internal/status/collector"
	"github.com/isthmus-dns/isthmus/internal/status/movelog"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
	"github.com/isthmus-dns/isthmus/internal/watcher/monitor"
)

// Options are the settings that are not in watcher.yaml.
type Options struct {
	Logger  *slog.Logger
	Version string
	// AccessLog gets the access log of a tunnel in this process. It may be nil.
	AccessLog io.Writer
	// Watcher is this watcher's own label in its member name; empty takes
	// $POD_NAME or the host's name.
	Watcher string
	// AllowLoopback allows gateways on loopback, for the demo and tests.
	AllowLoopback bool
	// Reload makes the watcher read its configuration again, even if the file has not
	// changed. It may be nil.
	Reload <-chan os.Signal

	dial probe.DialFunc // replaces the network for health checks in tests
}

// IsConfig reports whether Run ended because of an error in watcher.yaml. Some errors show
// only when the watcher meets other clusters.
func IsConfig(err error) bool { return errors.As(err, new(config.Problem)) }

// Watcher is a watcher that holds its ports. It does nothing before Run.
type Watcher struct {
	options   Options
	member    string                        // this watcher among all others: "WATCHER.CLUSTER"
	config    *config.Config                // as it was at the start
	live      atomic.Pointer[config.Config] // with what has changed since; file and line numbers are the start's
	reloads   *reloads
	view      view
	log       *slog.Logger
	table     *discovery.Table
	pods      *pods.Index
	metrics   *prometheus.Registry
	identity  *trust.Identity
	transport *transport.Transport
	addresses dial.Book // of remote watchers
	replica   *replica.Replica
	pool      *gossip.Pool
	network   *network
	publisher *replica.Publisher
	source    source
	setting   sync.Mutex // held while the source gets new settings
	uid       string     // the cluster's; "" if the API server has it
	http      net.Listener
	api       *status.Server
	explainer *answer.Decider
	gateways  *monitor.Monitor
	virtual   *virtualIPs
	hosts     *steer.Steerer
	tunnel    *tunnel.Process // nil if it has a process of its own, or there is none
	reports   collector.Collector
	endpoints *probe.Endpoints     // of ours that no kubelet checks
	client    kubernetes.Interface // nil without an API server
	findings  findings
	agents    agents.Checker
	dns       *clusterdns.Checker // nil where the cluster's DNS is not used

	relayChecks   *relay.Checker
	drain         drain
	conflicts     atomic.Pointer[[]discovery.Conflict] // addresses of other clusters that are something else here
	addressStatus atomic.Pointer[addressStatus]
	stateFailure  writeFailure // of the state directory
	absent        firstSeen    // other clusters that are connected and have published nothing
}

// New reads all files and binds all ports of a watcher, so that errors show before anything runs. Close it if it is not run.
func New(c *config.Config, o Options) (*Watcher, error) {
	w := &Watcher{options: o, config: c, log: o.Logger.With("self", c.Cluster), table: discovery.NewTable(), pods: pods.NewIndex(), metrics: prometheus.NewRegistry()}
	w.metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), w.pods)
	w.metrics.MustRegister(logqueue.Dropped)
	w.live.Store(c)
	w.drain.known = make(chan struct{})
	w.conflicts.Store(&[]discovery.Conflict{})
	w.reloads = newReloads(w.metrics)
	for _, step := range []func() error{
		w.identify, w.listen, w.initGossip, w.initRouting, w.initHosts, w.initTunnel,
		w.initSource, // last, because it may write to the state directory
	} {
		if err := step(); err != nil {
			w.Close()
			return nil, err
		}
	}
	w.api = w.newAPI()
	w.metrics.MustRegister(w.api.Collector())
	return w, nil
}

// identify loads the watcher's certificate and derives its member name.
func (w *Watcher) identify() error {
	err := errors.Join(validatePublishable(w.config)...)
	if err != nil {
		return err
	}
	if w.identity, err = loadIdentity(w.config); err != nil {
		return err
	}
	w.identity.Ledger().Configure(w.config.Revocations())
	w.metrics.MustRegister(w.identity.Gauges()...)
	w.member, err = memberName(w.options.Watcher, w.config.Cluster)
	return err
}

// listen takes the watcher's two ports.
func (w *Watcher) listen() (err error) {
	w.transport, err = transport.Listen(transport.Config{
		Listen: w.config.Gossip.Listen, Name: w.member, Identity: w.identity, Siblings: w.config.Gossip.Siblings,
		Addresses: &w.addresses, Logger: w.log, Registerer: w.metrics,
	})
	if err != nil {
		return w.config.Problem("gossip.listen", "%v", err)
	}
	if w.http, err = net.Listen("tcp", w.config.HTTP); err != nil {
		return w.config.Problem("http", "%v; stop the process that uses the port, or choose another", err)
	}
	return nil
}

// initGossip makes the replica, which has the parts of all clusters, and the gossip pool that carries its messages.
func (w *Watcher) initGossip() error {
	c := w.config
	routing, err := c.Routing.Encode()
	if err != nil {
		return c.Problem("routing", "%v", err)
	}
	w.view.configured, w.view.now = c.Routing, discovery.Viewer{
		Cluster: c.Cluster, Network: c.Network, Locality: c.Locality, Routing: routing, VirtualIPs: c.Import.VirtualIPs, Taken: discovery.TakenUnknown,
		RequireTunnel: c.Security.RequireTunnel, CloseDenied: c.Security.CloseDenied, AccessLog: c.Security.AccessLog,
		KeepIdentities: c.Security.KeepIdentities, RequestRules: discovery.RulesUnknown,
		IPFamilies: cmp.Or(c.Import.IPFamilies, w.detectClientFamilies()), RestrictReports: c.Security.RestrictReports,
	}
	w.pods.SetKeepFor(c.Security.KeepIdentities)
	w.findings = findings{view: &w.view, problems: map[string][]finding.Finding{}, notes: map[string][]finding.Finding{}}
	memory, seeds, findAddress := gossip.OpenMemory(c.State, w.log), seeds(c), w.findAddress
	if w.isPrivate() {
		memory, findAddress = &gossip.Memory{}, w.localAddress
	}
	w.replica, err = replica.New(replica.Config{
		Member: w.member, Identity: w.identity, Table: w.table, Logger: w.log, Registerer: w.metrics, Viewer: w.view.now,
		ExpectPeers: len(seeds)+memory.Len()+len(c.Via) > 0, Import: c.Import.Accepted(), Forget: c.Forget, UIDLost: uidLost(c), File: c.File(),
		Passed: func(targets []uint64) { w.gateways.Prober.Trust(targets) },
		Relay:  c.Relay, Via: c.Record().Relays(), DialRelay: w.dialRelay, TunnelProblem: w.tunnelProblem, Pods: w.pods,
		Addresses: &w.addresses, IsNeeded: func() bool { return w.virtual.imports.HasRouted() },
		IsListed: func(addrs []netip.Addr) (listed, known bool) { return w.virtual.isListed(addrs) },
	})
	if err != nil {
		return err
	}
	w.view.notify = w.replica.SetView
	w.publisher = w.replica.NewPublisher()
	w.registerFlag("isthmus_watcher_leading", "1 while this watcher publishes its cluster's part. The sum over a cluster's watchers should be 1.", w.publisher.Publishes)
	w.pool, err = gossip.New(gossip.Config{
		Name: w.member, Advertise: c.Gossip.Advertise, FindAddress: findAddress, Join: seeds, LocalOnly: w.isPrivate(),
		Transport: w.transport, Handler: w.replica, Addresses: &w.addresses, Memory: memory, Logger: w.log, Registerer: w.metrics,
	})
	if err != nil {
		return c.Problem("gossip", "%v", err)
	}
	w.network = &network{pool: w.pool, sibling: w.transport.Sibling, cluster: c.Cluster}
	w.replica.Attach(w.network)
	return nil
}

// initRouting creates the routing components: the health checks of gateways and endpoints, and the decisions for `explain` and for
// virtual IPs.
func (w *Watcher) initRouting() (err error) {
	w.relayChecks = relay.NewChecker(w.relayClient())
	checks := probe.Config{Health: w.config.Health, Relayed: w.checkRelayed, Dial: w.options.dial, Logger: w.log, Registerer: w.metrics}
	w.gateways, err = monitor.New(monitor.Config{
		Cluster: w.config.Cluster, Table: w.table, Replica: w.replica, Members: w.network.Peers, Checks: checks, Traffic: w.tunnelTraffic,
	})
	if err != nil {
		return err
	}
	if w.endpoints, err = probe.NewEndpoints(checks, w.options.AllowLoopback); err != nil {
		return err
	}
	w.explainer = answer.New(w.answerSource(), w.log)
	w.virtual = &virtualIPs{table: w.table, replica: w.replica, decider: w.explainer, pods: w.pods, live: &w.live}
	return nil
}

// registerFlag registers a gauge that is 1 while isSet.
func (w *Watcher) registerFlag(name, help string, isSet func() bool) {
	w.metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
		if isSet() {
			return 1
		}
		return 0
	}))
}

// answerSource is what the watcher knows of the clusterset.
func (w *Watcher) answerSource() answer.Source {
	return answer.Source{Table: w.table, Viewer: w.replica.View, Heard: w.replica.Heard, Gateways: w.replica.Gateways}
}

// tunnelGrace is how long open connections may last when the process ends. Its other parts wait for that.
const tunnelGrace = 5 * time.Second

// initTunnel makes the reader of the tunnel's reports, and the tunnel itself if it is in this process.
func (w *Watcher) initTunnel() error {
	w.reports = collector.Collector{
		Cluster: w.config.Cluster, Client: report.NewClient(w.identity, 0), Pods: w.virtual.tunnels, Metrics: w.metrics,
	}
	if w.config.Tunnel.Listen == "" {
		return nil
	}
	port, err := net.Listen("tcp", w.config.Tunnel.Listen)
	if err != nil {
		return w.config.Problem("tunnel.listen", "%v", err)
	}
	w.tunnel, err = tunnel.New(tunnel.Config{
		Identity: w.identity, Source: w.answerSource(), Decider: w.explainer, Members: w.replica, Port: port, Grace: tunnelGrace,
		Watchers: []string{dialable(w.transport.Addr().String())}, Proxy: w.config.Proxy, Pods: w.pods, AccessLog: w.options.AccessLog,
		Limits: tunnel.Limits(w.config.Tunnel.Limits), ReportsAt: w.restrictedAPI(), Logger: w.log, Registerer: w.metrics,
	})
	w.virtual.tunnel = w.tunnel
	w.reports.Own = w.tunnel
	return err
}

// initSource makes the source that watcher.yaml names, which reads this cluster.
func (w *Watcher) initSource() (err error) {
	c := kube.Config{
		Settings: w.settings(), Options: exportOptions(w.config, w.options.AllowLoopback), Listener: &w.findings, Checks: w.endpoints, Table: w.table,
		Requests: requestRouting{w}, Pods: w.pods, Logger: w.log, Registerer: w.metrics,
	}
	newSource := w.newStandalone
	if w.config.Source.Kubernetes != nil {
		newSource = w.newKubernetes
	}
	if w.source, err = newSource(c); err != nil {
		return err
	}
	w.replica.RememberIn(w.source)
	w.publisher.ConfirmWith(w.source)
	w.publisher.BeginWith(w.beginTerm)
	w.publisher.ReportOmissionsTo(w.source.SetOmitted)
	w.publisher.ReportOutagesOf(w.apiDownFor)
	return nil
}

// Close releases the ports of a watcher that was never run.
func (w *Watcher) Close() {
	if w.transport != nil {
		_ = w.transport.Close()
	}
	if w.http != nil {
		w.http.Close()
	}
	w.tunnel.Close()
}

// Run runs the watcher until ctx ends or a part fails.
func (w *Watcher) Run(ctx context.Context) error {
	if w.config.Insecure {
		w.log.Warn("insecure: true: gossip and streams are not encrypted, and any client that reaches the port can publish for any cluster")
	}
	if err := w.identity.ClockDoubt(); err != nil {
		w.log.Warn("clock or certificate is wrong", "error", err)
	}
	w.log.Info("watcher starts", "clusterset", w.config.Clusterset, "listen", w.transport.Addr().String(),
		"http", w.http.Addr().String())
	w.replica.RestoreAccess(ctx, w.source) // before the first connection
	err := lifecycle.Run(
		ctx,
		lifecycle.Part{Name: "http", Run: func(ctx context.Context) error { return w.api.Serve(ctx, w.http) }},
		lifecycle.Part{Name: "rates", Run: w.api.RunSampler},
		lifecycle.Part{Name: "tunnel reports", Run: w.reports.Run},
		lifecycle.Part{Name: "certificates", Run: func(ctx context.Context) error { return w.identity.Run(ctx, w.log) }},
		lifecycle.Part{Name: "transport", Run: w.transport.Run},
		lifecycle.Part{Name: "grpc", Run: func(ctx context.Context) error { return w.replica.Serve(ctx, w.transport.GRPC()) }},
		lifecycle.Part{Name: "replica", Run: w.replica.Run},
		lifecycle.Part{Name: "explain", Run: w.explainer.Run},
		lifecycle.Part{Name: "gossip", Run: w.pool.Run},
		lifecycle.Part{Name: "gateways", Run: w.gateways.Run},
		lifecycle.Part{Name: "relayed checks", Run: w.relayChecks.Run},
		lifecycle.Part{Name: "shared checks", Run: w.shareChecks},
		lifecycle.Part{Name: "published hosts", Run: w.followHosts},
		lifecycle.Part{Name: "virtual IPs", Run: w.virtual.run},
		lifecycle.Part{Name: "tunnel", Run: w.tunnel.Run, Ending: tunnelGrace},
		lifecycle.Part{Name: "overlaps", Run: w.watchOverlaps},
		lifecycle.Part{Name: "taken addresses", Run: w.findConflicts},
		lifecycle.Part{Name: "IP families", Run: w.followClientFamilies},
		lifecycle.Part{Name: "cluster DNS", Run: w.dns.Run},
		lifecycle.Part{Name: "agents", Run: w.agents.Run},
		lifecycle.Part{Name: "moves", Run: movelog.New(w.answerSource(), w.explainer, w.log).Run},
		lifecycle.Part{Name: "heartbeat", Run: w.publisher.Run},
		lifecycle.Part{Name: "drain", Run: w.followDrain},
		lifecycle.Part{Name: "source", Run: func(ctx context.Context) error {
			if !wake.Wait(ctx, w.drain.known) { // the cluster's first record says so
				return nil
			}
			return w.source.Run(ctx, w.publish)
		}},
		lifecycle.Part{Name: "publisher", Run: w.lead},
		lifecycle.Part{Name: "configuration", Run: w.watchConfig},
	)
	if errors.Is(err, replica.ErrRetired) {
		return w.config.Problem("cluster", "%v", err)
	}
	return err
}

// lead publishes whenever this watcher is the elected one.
func (w *Watcher) lead(ctx context.Context) error {
	if w.isPrivate() { // a leader publishes its `via`, which the tunnels then use
		w.replica.WaitToPublish(ctx)
	}
	return w.source.Elect(ctx, func(ctx context.Context) {
		var reporting sync.WaitGroup
		defer reporting.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		reporting.Go(func() { w.source.Report(ctx) })
		reporting.Go(func() { w.replica.KeepArchive(ctx) })
		if err := w.publisher.Lead(ctx, w.source); err != nil {
			w.log.Error("publishing ended", "error", err)
		}
	})
}

// memberName returns "<watcher>.<cluster>". A host name often has several labels. Only the
// first one is used.
func memberName(watcher, cluster string) (string, error) {
	if watcher = cmp.Or(watcher, os.Getenv("POD_NAME")); watcher == "" {
		host, err := os.Hostname()
		if err != nil {
			return "", fmt.Errorf("host name: %w; set POD_NAME", err)
		}
		watcher = host
	}
	label, _, _ := strings.Cut(strings.ToLower(watcher), ".")
	if err := discovery.ValidLabel(label); err != nil {
		return "", fmt.Errorf("watcher name %q %w; set POD_NAME to a DNS label", label, err)
	}
	return label + "." + cluster, nil
}
