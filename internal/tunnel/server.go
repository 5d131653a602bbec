package tunnel

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
	"github.com/isthmus-dns/isthmus/internal/pkg/lifecycle"
	"github.com/isthmus-dns/isthmus/internal/pkg/logqueue"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

// Options are those of the command line.
type Options struct {
	Watchers  []string // host:port
	Siblings  []string // host:port of all replicas
	Proxy     relay.Proxy
	Files     trust.Files // of the role tunnel
	Listen    string      // for other clusters
	HTTP      string      // for the kubelet, Prometheus and watchers
	Snapshot  string      // directory of the table's snapshot, "" for none
	Node      string      // our name in the watcher's log
	Grace     time.Duration
	Limits    Limits
	AccessLog io.Writer // nil: none
	Logger    *slog.Logger
}

// Server is a standalone tunnel process, as in Kubernetes. It subscribes to a local watcher.
type Server struct {
	options    Options
	identity   *trust.Identity
	subscriber *replica.Subscriber
	decider    *answer.Decider
	metrics    *prometheus.Registry
	process    *Process
	http       net.Listener
	siblings   *siblings
	relays     siblingRelays
	freshness  *freshness
	wasReady   atomic.Bool
	closesAt   atomic.Pointer[time.Time] // when open connections are reset; nil until the shutdown begins
}

// Open reads the files and binds the ports.
func Open(o Options) (*Server, error) {
	s := &Server{options: o, metrics: prometheus.NewRegistry()}
	var err error
	if s.identity, err = trust.Load(o.Files, ""); err != nil {
		return nil, err
	}
	if role := s.identity.ID().Role; role != trust.Tunnel && role != trust.Watcher {
		return nil, fmt.Errorf("%s has the role %s, which remote clusters reject: issue a tunnel certificate with isthmus pki issue", o.Files.Cert, role)
	}
	localPods := pods.NewIndex()
	s.subscriber, err = replica.NewSubscriber(replica.SubscriberConfig{
		Watchers: o.Watchers, Identity: s.identity, Table: discovery.NewTable(), SnapshotDir: o.Snapshot, Node: o.Node, Pods: localPods, Logger: o.Logger,
		KeepLocal: true,
	})
	if err != nil {
		return nil, err
	}
	if err := s.subscriber.Restore(); err != nil {
		o.Logger.Warn("snapshot not restored", "error", err)
	}
	source := answer.Source{Table: s.subscriber.Table(), Viewer: s.subscriber.View, Gateways: s.subscriber.Gateways, Heard: s.subscriber.Heard}
	s.decider = answer.New(source, o.Logger)
	s.freshness = &freshness{stream: s.subscriber, cluster: s.identity.ID().Cluster, started: time.Now(), log: o.Logger}
	port, err := net.Listen("tcp", o.Listen)
	if err != nil {
		return nil, fmt.Errorf("--listen: %w; stop the process that uses the port, or choose another", err)
	}
	if s.http, err = net.Listen("tcp", o.HTTP); err != nil {
		_ = port.Close()
		return nil, fmt.Errorf("--http: %w; stop the process that uses the port, or choose another", err)
	}
	s.siblings = &siblings{names: o.Siblings, port: port.Addr()}
	s.metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), localPods)
	s.metrics.MustRegister(s.identity.Gauges()...)
	s.metrics.MustRegister(logqueue.Dropped)
	own := listing{
		addrs: podAddrs(), cluster: s.identity.ID().Cluster, table: s.subscriber.Table(),
		retired: s.subscriber.Retired, query: s.subscriber.IsListed,
	}
	s.process, err = New(Config{
		Identity: s.identity, Source: source, Decider: s.decider, Members: s.subscriber, Port: port, IsOutdated: s.freshness.isOutdated,
		Watchers: o.Watchers, Siblings: o.Siblings, Proxy: o.Proxy, Limits: o.Limits, Pods: localPods, PodAddrs: own.addrs,
		Handover: handover, ExtendHandover: maxHandoverExtension(o.Grace), Grace: o.Grace, IsListed: own.isListed,
		AccessLog: o.AccessLog, Logger: o.Logger, Registerer: s.metrics, ReportsAt: s.http.Addr().(*net.TCPAddr).AddrPort(),
	})
	return s, err
}

// podAddrs returns the addresses of the Pod that the process runs in. Outside Kubernetes, clients share the tunnel's machine.
func podAddrs() (all []netip.Addr) {
	if os.Getenv("KUBERNETES_SERVICE_HOST") == "" {
		return nil
	}
	addrs, _ := net.InterfaceAddrs() // without them, the guard still refuses to dial the tunnel
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
			all = append(all, p.Addr())
		}
	}
	return all
}

// Run serves until ctx ends and open connections have closed.
func (s *Server) Run(ctx context.Context) error {
	if os.Getenv("GOGC") == "" { // most memory belongs to open connections, and moving their bytes allocates nothing
		debug.SetGCPercent(33)
	}
	log := s.options.Logger
	log.Info("starting tunnel", "id", s.identity.ID().String(), "http", s.http.Addr().String())
	defer context.AfterFunc(ctx, func() {
		at := time.Now().Add(handover + s.options.Grace).UTC().Truncate(time.Second)
		s.closesAt.Store(&at)
		traffic := report.TrafficOf(s.metrics, s.identity.ID().Cluster)
		log.Info("shutting down: connections that stay open will be reset", "open", report.OpenConnections(traffic), "at", at)
	})()
	return lifecycle.Run(
		ctx,
		lifecycle.Part{Name: "http", Run: s.serveHTTP},
		lifecycle.Part{Name: "certificates", Run: func(ctx context.Context) error { return s.identity.Run(ctx, log) }},
		lifecycle.Part{Name: "stream from watchers", Run: s.subscriber.Run},
		lifecycle.Part{Name: "freshness", Run: s.freshness.logChanges},
		lifecycle.Part{Name: "decisions", Run: s.decider.Run},
		lifecycle.Part{Name: "tunnel", Run: s.process.Run, Ending: handover + s.options.Grace},
	)
}
