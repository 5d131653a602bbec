package transport

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/gossip/transport/internal/duplicate"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/lookup"
)

// ProtoGossip is the ALPN protocol of gossip connections.
const ProtoGossip = "isthmus-gossip/1"

// protoGRPC is the ALPN protocol of gRPC (HTTP/2, RFC 9113 section 3.2).
const protoGRPC = "h2"

const (
	// packetBuffer is how many packets wait for the pool. When it is full,
	// readers wait in turn, and TCP slows their peers down.
	packetBuffer = 256
	streamBuffer = 16

	// slowHandshake is how long a handshake may take while others wait for its
	// place: some round trips and some milliseconds of work.
	slowHandshake = time.Second
)

var (
	errNotRunning = errors.New("gossip transport is not running")
	errLimit      = errors.New("too many connections")
	errRate       = errors.New("connection rate limit exceeded for this address")
)

// Transport is one port for a watcher's gossip and gRPC. Make it with Listen,
// then Run it.
type Transport struct {
	cfg      Config
	id       trust.ID
	instance [8]byte
	log      *slog.Logger // lognews.Logger
	metrics  *metrics
	listener net.Listener
	grpc     *grpcListener
	siblings *siblings

	duplicates  *duplicate.Detector
	heardRemote atomic.Bool // a remote cluster has sent a packet since sendHellosWhileIgnored last looked

	halfOpen   *limit.Conns // not yet authenticated
	arrivals   *limit.Rate[limit.Source]
	newStreams *limit.Rate[string] // by cluster, as the following
	bytes      *limit.Rate[string]
	linksOf    limit.Count[string]
	slots      limit.Count[string] // accepted connections, by what they are counted as: see hold

	packets chan gossip.Packet
	streams chan net.Conn
	started chan struct{} // closed when Run begins

	wg sync.WaitGroup // everything that spawn started

	mu           sync.Mutex
	ctx          context.Context // Run's; nil before
	ended        bool
	open         map[*conn]bool // true: to be closed at the end
	links        map[string]*link
	refusedCerts map[string]refusedCert // by cluster
}

var _ gossip.Transport = (*Transport)(nil)

// Listen binds the port, so that a busy one is an error at start. Connections
// wait in the system's queue until Run.
func Listen(cfg Config) (*Transport, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Limits == (Limits{}) {
		cfg.Limits = DefaultLimits()
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Resolver == nil {
		cfg.Resolver = lookup.System
	}
	l := cfg.Limits
	t := &Transport{
		cfg: cfg, id: cfg.Identity.ID(), log: lognews.Logger(cfg.Logger),
		duplicates:   duplicate.NewDetector(cfg.Name, l.WriteTimeout),
		halfOpen:     limit.NewConns(l.Handshakes, slowHandshake),
		arrivals:     limit.NewRate[limit.Source](l.Arrivals, l.ArrivalBurst),
		newStreams:   limit.NewRate[string](l.StreamRate, l.StreamBurst),
		bytes:        limit.NewRate[string](l.Bytes, l.ByteBurst),
		packets:      make(chan gossip.Packet, packetBuffer),
		streams:      make(chan net.Conn, streamBuffer),
		started:      make(chan struct{}),
		open:         map[*conn]bool{},
		links:        map[string]*link{},
		refusedCerts: map[string]refusedCert{},
	}
	t.siblings = &siblings{t: t, refreshNow: make(chan struct{}, 1), refreshed: make(chan struct{})}
	_, _ = rand.Read(t.instance[:]) // never fails (crypto/rand)
	listener, err := net.Listen("tcp", cfg.Listen)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf("gossip address %s is in use: stop the process that listens there, or set gossip.listen to another port", cfg.Listen)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return nil, fmt.Errorf("gossip address %s is not this machine's: set gossip.listen to a local address, and gossip.advertise to the one that others reach", cfg.Listen)
	case err != nil:
		return nil, fmt.Errorf("gossip address %s: %w", cfg.Listen, err)
	}
	if t.metrics, err = newMetrics(cfg.Registerer); err != nil {
		_ = listener.Close() // it was never used
		return nil, fmt.Errorf("gossip transport metrics: %w", err)
	}
	t.listener = listener
	t.grpc = &grpcListener{addr: listener.Addr(), conns: make(chan net.Conn, grpcBuffer), done: make(chan struct{})}
	return t, nil
}

// Addr is the bound address.
func (t *Transport) Addr() net.Addr { return t.listener.Addr() }

// GRPC is a listener for a gRPC server. It yields connections of the
// clusterset's watchers and agents, of any cluster: *tls.Conn with a finished
// handshake, or plain ones if the identity is insecure. The server decides who may
// do what (trust.PeerID).
func (t *Transport) GRPC() net.Listener { return t.grpc }

// Packets delivers packets from all peers.
func (t *Transport) Packets() <-chan gossip.Packet { return t.packets }

// Streams delivers streams from all peers.
func (t *Transport) Streams() <-chan net.Conn { return t.streams }

// Findings returns the clusters of [Transport.Refused], those that cannot be dialed, and the member names that two live processes use.
func (t *Transport) Findings() []finding.Finding {
	return slices.Concat(t.refusedCertFindings(), t.unreachableFindings(), t.duplicates.Findings())
}

// Run serves until ctx ends, and returns when everything of it has ended but
// the gRPC connections that were handed out: those are their server's. It may
// be called once.
func (t *Transport) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	t.mu.Lock()
	if t.ctx != nil {
		t.mu.Unlock()
		return errors.New("gossip transport: Run was called before")
	}
	t.ctx = ctx
	t.mu.Unlock()
	close(t.started)
	defer context.AfterFunc(ctx, func() { _ = t.listener.Close() })()
	t.spawn(func() { t.siblings.run(ctx) })
	t.spawn(func() { t.watchTrust(ctx) })
	t.spawn(func() { t.sendHellosWhileIgnored(ctx) })

	err := t.accept(ctx)
	cancel()
	t.closeAll()
	t.wg.Wait()
	t.grpc.closeAndDrain()
	return err
}

// accept gives each connection its goroutine until the listener is closed.
func (t *Transport) accept(ctx context.Context) error {
	const first, last = 5 * time.Millisecond, time.Second // as net/http
	for failures := 0; ; {
		raw, err := t.listener.Accept()
		switch {
		case ctx.Err() != nil:
			if err == nil {
				_ = raw.Close()
			}
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("gossip listener: %w", err)
		case err != nil: // out of file descriptors, or the peer gave up
			t.log.Warn("connection not accepted", "error", err)
			backoff.Sleep(ctx, backoff.Delay(first, last, failures))
			failures++
			continue
		}
		failures = 0
		// Connections that a sibling forwards were rate-limited there.
		from := limit.SourceOf(raw.RemoteAddr())
		if !t.siblings.hasSource(from) && !t.arrivals.Allow(from) {
			t.refuse(raw.RemoteAddr(), refusedRate, errRate)
			_ = raw.Close()
			continue
		}
		c, err := t.track(raw)
		if err != nil {
			continue // Run ends
		}
		if err := t.acquireSlot(c, "connections", t.cfg.Limits.Conns); err != nil {
			t.refuse(raw.RemoteAddr(), refusedLimit, err)
			_ = c.Close()
			continue
		}
		leave := t.halfOpen.Enter(c, from)
		t.spawn(func() { t.serve(ctx, c, leave) })
	}
}

// spawn starts a goroutine that Run waits for, unless Run has ended.
func (t *Transport) spawn(f func()) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || t.ctx == nil {
		return false
	}
	t.wg.Go(f)
	return true
}

// closeAll closes what is open.
func (t *Transport) closeAll() {
	t.mu.Lock()
	t.ended = true
	var all []*conn
	for c, ours := range t.open {
		if ours {
			all = append(all, c)
		}
	}
	t.mu.Unlock()
	for _, c := range all {
		_ = c.Close() // peers see a closed connection
	}
}

// refuse counts and logs a refused connection.
func (t *Transport) refuse(from net.Addr, reason string, err error) {
	t.metrics.refused.WithLabelValues(reason).Inc()
	t.recordRefusedCert(err)
	t.log.Warn("connection refused", "from", from.String(), "reason", reason, "error", err)
}

// Close releases the port of a transport that was never run.
func (t *Transport) Close() error { return t.listener.Close() }
