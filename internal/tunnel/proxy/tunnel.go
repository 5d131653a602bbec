package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/linkv1"
)

// The ALPN protocols of links.
const (
	Proto       = link.Proto
	ProtoShared = link.ProtoShared
)

// Target is what a connection is for.
type Target = link.Target

// Peer is an address of a cluster's tunnel.
type Peer = link.Peer

// Relays connects links through other clusters.
type Relays = link.Relays

// Router decides where connections go. It must not wait.
type Router interface {
	// Route returns the clusters that may take a client's connection, in order. The addresses of one cluster are adjacent.
	Route(to Target, client netip.Addr) []Peer
}

// EjectionRouter is a Router that tunes outlier ejection.
type EjectionRouter interface {
	// Ejection returns the settings for a target. DefaultEjection applies to other Routers.
	Ejection(to Target) Ejection
}

// Gate decides which cluster may connect to what here. It must not wait.
type Gate interface {
	// Accept returns the server for a cluster's connection, or why there is none. That cluster gets to read the error.
	Accept(cluster string, to Target) (Server, error)
}

// FailoverGate is a Gate that knows more than one server.
type FailoverGate interface {
	// Servers is Accept for all servers, at least one, in the order in which they are tried.
	Servers(cluster string, to Target) ([]Server, error)
}

// CheckingGate is a Gate whose services may have a health check.
type CheckingGate interface {
	// HealthCheck returns that of a port, or nil.
	HealthCheck(to Target) HealthCheck
}

// HealthCheck tests a server on an open connection. The cluster that has asked gets to read the error.
type HealthCheck func(context.Context, net.Conn) error

// MemberGate is a Gate that refuses the links of some clusters.
type MemberGate interface {
	// Admit returns an error unless a remote cluster belongs to the clusterset. That cluster gets to read it.
	Admit(cluster string) error
}

// Server is where a connection ends.
type Server struct {
	Addr netip.AddrPort
	// WantsClient says that a TCP server gets the client's address and identity first, in version 2 of the PROXY protocol.
	WantsClient bool
	// NoTLVs omits the identity. nginx before 1.23.3 refuses a header of more than 107 bytes.
	NoTLVs bool
	// Overrides keeps the first server ahead of one that the client's tunnel has named, from records that are outdated.
	Overrides bool
}

// Config is what a Tunnel needs. Identity, Router and Gate are required.
type Config struct {
	Identity *trust.Identity
	Router   Router
	Gate     Gate
	// Identifier, Authorizer and Recorder may be nil. Then a client is only its cluster, the Gate alone decides, and nothing is recorded.
	Identifier Identifier
	Authorizer Authorizer
	Recorder   Recorder
	Guard      Guard    // nil: all addresses and clients are accepted
	Requests   Requests // nil: all connections are only copied
	// Dial connects to remote clusters and to local servers; nil: the system's network.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Port accepts links from remote clusters; nil: none.
	Port   net.Listener
	Relays Relays // nil: none
	// IncarnationOf returns that of the cluster which has a name now, as the Router's peers have it. It must not wait. Nil: they have none.
	IncarnationOf func(cluster string) discovery.Incarnation
	// ServersDown is called when the servers of all clusters have refused a TCP connection, if the port has replied before or is
	// ejected. It may be nil, and must not wait. See AreServersDown.
	ServersDown func(Target)
	// Protocols are offered and accepted on links, the preferred one first; nil: ProtoShared and Proto.
	Protocols []string
	// Handover is how long new connections are still accepted when the process has to end, until load balancers know its
	// successor. Grace is how long open connections may last after that.
	Handover, Grace time.Duration
	// ExtendHandover is how much of Grace may be added to Handover, while local clients may still be routed here.
	ExtendHandover time.Duration
	// IsListed reports whether they may. It can take some seconds. Nil: only their connections show it.
	IsListed func() bool
	Limits   Limits       // the zero value takes DefaultLimits
	Logger   *slog.Logger // nil: no log
	// Registerer gets the metrics isthmus_tunnel_*; nil: none.
	Registerer prometheus.Registerer
}

// Tunnel is one process's end of the tunnel. Make it with New, Run it, and give it listeners with Forward and ForwardUDP.
type Tunnel struct {
	cfg     Config
	id      trust.ID
	log     *slog.Logger // lognews.Logger
	metrics *metrics

	links    *link.Set
	v1       *linkv1.Pool
	outliers outliers

	served      set[*server]
	opened      set[*Stream]
	connections bridgeSet
	flows       map[string]*bridgeSet // by direction

	account              *account.Account
	sharedLinks, v1Links limit.Count[string] // of remote clusters
	halfOpen             *limit.Conns        // have not authenticated yet
	arrivals             *limit.Rate[limit.Source]

	leaving, ended context.Context // no new connections; none at all
	leave, end     context.CancelFunc
	drainLinks     context.CancelFunc

	handedOver atomic.Int64 // connections of Config.Requests
	lastClient atomic.Int64 // when the last local client came, in Unix seconds
	active     atomic.Int64 // listeners, and the connections and streams that they have accepted

	mu sync.Mutex
	wg sync.WaitGroup
}

// minStreams is how many streams a link may have in any case. The multiplexer resets further ones, whereas a limit sends a response.
const minStreams = 1 << 15

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// New makes a Tunnel. It starts nothing.
func New(cfg Config) (*Tunnel, error) {
	switch {
	case cfg.Identity == nil || cfg.Router == nil || cfg.Gate == nil:
		return nil, errors.New("tunnel: an identity, a router and a gate are required")
	case cfg.Identity.Plaintext():
		return nil, errors.New("tunnel: certificates are required: create them with `isthmus pki`")
	}
	cfg.Limits = cfg.Limits.withDefaults()
	dialRemote := cfg.Dial
	if cfg.Dial == nil {
		cfg.Dial, dialRemote = newDialer().dial, dial.Link
	}
	if cfg.Protocols == nil {
		cfg.Protocols = []string{ProtoShared, Proto}
	}
	if cfg.IncarnationOf == nil {
		cfg.IncarnationOf = func(string) discovery.Incarnation { return discovery.Incarnation{} }
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	l, m := cfg.Limits, newMetrics()
	t := &Tunnel{
		cfg: cfg, id: cfg.Identity.ID(), log: lognews.Logger(cfg.Logger), metrics: m,
		flows:    map[string]*bridgeSet{directionOut: {}, directionIn: {}},
		halfOpen: limit.NewConns(l.Handshakes, time.Second),
		arrivals: limit.NewRate[limit.Source](l.Arrivals, l.ArrivalBurst),
	}
	t.account = t.newAccount()
	if err := m.register(cfg.Registerer, t.account.Buffered); err != nil {
		return nil, fmt.Errorf("tunnel metrics: %w", err)
	}
	t.outliers.ports = map[Target]*portHistory{}
	t.outliers.onEject, t.outliers.onChange = t.reportEjection, t.reportFailing
	t.outliers.settings = func(Target) Ejection { return DefaultEjection() }
	if r, ok := cfg.Router.(EjectionRouter); ok {
		t.outliers.settings = r.Ejection
	}
	t.leaving, t.leave = context.WithCancel(context.Background())
	t.ended, t.end = context.WithCancel(context.Background())
	draining, drainLinks := context.WithCancel(context.Background())
	t.drainLinks = drainLinks
	t.links = link.NewSet(link.Config{
		Identity: cfg.Identity, Protocols: cfg.Protocols, Relays: cfg.Relays, IncarnationOf: cfg.IncarnationOf,
		DialTCP: func(ctx context.Context, address string) (net.Conn, error) {
			return t.dialChecked(ctx, dialRemote, "tcp", address, true)
		},
		OnProtocol1:      func(l *link.Link) { t.v1.Put(linkv1.NewLink(l)) },
		HandshakeTimeout: l.HandshakeTimeout, MaxStreams: max(l.Links+2*l.Flows, minStreams), Account: t.account,
		Leaving: draining, Ended: t.ended, Spawn: t.spawn, Log: t.log, Gauge: m.links,
	})
	t.v1 = linkv1.NewPool(t.links, l.Buffers)
	return t, nil
}

// LastSeen returns when something last arrived on a shared link to a cluster, or zero if it has not been used lately.
func (t *Tunnel) LastSeen(cluster string) time.Time { return t.links.LastSeen(cluster) }

// Disconnected returns the clusters that the tunnel keeps dialling, and that no shared link has reached for some time.
func (t *Tunnel) Disconnected(atLeast time.Duration) []string { return t.links.DownFor(atLeast) }

// Cut closes all links with a cluster, and the connections on them. New ones are up to the Router and the Gate.
func (t *Tunnel) Cut(cluster string) { t.CutWhere(func(c string) bool { return c == cluster }) }

// CutWhere is Cut for all clusters that match.
func (t *Tunnel) CutWhere(match func(cluster string) bool) { t.links.CutWhere(match) }

// LeaveRelay replaces the links through a relay, because one of its replicas is shutting down. Open connections continue.
func (t *Tunnel) LeaveRelay(relay string) { t.links.RetireRelayed(relay) }

// Run serves remote clusters until ctx ends. Then it lets open connections finish, also those of local clients, and returns
// when all are gone.
func (t *Tunnel) Run(ctx context.Context) error {
	failed := make(chan error, 1)
	if t.cfg.Port != nil {
		t.spawn(func() { failed <- t.accept(t.cfg.Port, func(c net.Conn) func() { return t.admit(c, false) }) })
	}
	t.spawn(t.links.KeepTrust)
	t.spawn(t.maintain)
	var err error
	grace := t.cfg.Grace
	select {
	case <-ctx.Done():
		grace -= t.awaitHandover()
	case err = <-failed:
	}
	t.leave()
	end := time.Now().Add(grace)
	t.awaitLastRequests()
	t.drainLinks()
	t.v1.Close()
	for t.busy() && time.Now().Before(end) {
		time.Sleep(100 * time.Millisecond)
	}
	t.stop()
	t.wg.Wait()
	return err
}

// busy reports whether there are connections, or links that are about to close.
func (t *Tunnel) busy() bool {
	return t.active.Load() > 0 || !t.links.IsEmpty() || t.account.Used(account.FlowsOut) > 0
}

// spawn starts a goroutine that Run waits for, unless it is too late.
func (t *Tunnel) spawn(f func()) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended.Err() != nil {
		return false
	}
	t.wg.Go(f)
	return true
}

// goCounted is spawn for work that gets the grace period.
func (t *Tunnel) goCounted(f func()) bool {
	t.active.Add(1)
	return t.spawn(func() {
		defer t.active.Add(-1)
		f()
	})
}

// stop resets all connections.
func (t *Tunnel) stop() {
	t.mu.Lock()
	t.end() // spawn looks at it
	t.mu.Unlock()
	for _, s := range t.served.list() {
		noteEnd(s.to, accesslog.Shutdown)
	}
	for _, s := range t.opened.list() {
		noteEnd(s.to, accesslog.Shutdown)
	}
	t.CutWhere(func(string) bool { return true })
	for _, set := range []*bridgeSet{&t.connections, t.flows[directionOut], t.flows[directionIn]} {
		for _, r := range set.list() { // later ones fail to start
			r.abort()
		}
	}
}

// accept serves each connection that admit lets in, until the process has to end or the listener is closed.
func (t *Tunnel) accept(l net.Listener, admit func(net.Conn) (serve func())) error {
	t.active.Add(1)
	defer t.active.Add(-1)
	defer context.AfterFunc(t.leaving, func() { _ = l.Close() })()
	const first, last = 5 * time.Millisecond, time.Second // as net/http
	for failures := 0; ; {
		conn, err := l.Accept()
		switch {
		case err == nil:
			failures = 0
			if serve := admit(conn); serve != nil && !t.goCounted(serve) {
				_ = conn.Close()
			}
			runtime.Gosched() // in a burst, the first connections get under way before the rest is accepted
		case t.leaving.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("tunnel listener: %w", err)
		default:
			if isOutOfFiles(err) {
				t.metrics.refused.WithLabelValues(refusedFiles).Inc()
			}
			t.log.Warn("connection not accepted", "error", link.WithoutPorts(err))
			time.Sleep(backoff.Delay(first, last, failures))
			failures++
		}
	}
}
