package transport

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/pkg/dial"
	"github.com/isthmus-dns/isthmus/pkg/limit"
	"github.com/isthmus-dns/isthmus/pkg/logging"
)

// A Transport belongs to one watcher. It carries packets, which may be lost as with UDP, and streams, which memberlist
// uses to exchange member lists.

// ProtoGossip is the ALPN protocol of gossip connections.
const ProtoGossip = "isthmus-gossip/1"

// protoGRPC is the ALPN protocol of gRPC (HTTP/2, RFC 9113 section 3.2).
const protoGRPC = "h2"

const (
	// packetBuffer is how many received packets can wait for package gossip. When the buffer is full, the connections are
	// not read, and TCP slows their peers down.
	packetBuffer = 256

	// streamBuffer is how many accepted streams can wait for package gossip.
	streamBuffer = 16

	// slowHandshake allows for some round trips and some milliseconds of work. When Limits.Handshakes is reached, a handshake
	// that is younger than this is evicted only if its source address has several: see limit.Conns.
	slowHandshake = time.Second
)

var (
	errNotRunning = errors.New("gossip transport is not running")
	errLimit      = errors.New("too many connections")
	errRate       = errors.New("connection rate limit exceeded for this address")
)

// runState is where a Transport is in its life cycle. Only Run advances it.
type runState int

const (
	stateListening runState = iota // the port is bound, and Run has not been called
	stateRunning
	stateStopped // no new goroutines or connections
)

// Transport is one port for a watcher's gossip and gRPC. Make it with Listen, then Run it.
type Transport struct {
	cfg      Config
	id       trust.ID
	instance [8]byte      // random; distinguishes this process from another with the same member name
	log      *slog.Logger // suppresses repeated lines
	metrics  *metrics
	listener net.Listener
	grpc     *grpcListener
	siblings *siblings // the other watchers of the local cluster

	// These detect two processes with one member name.
	duplicates      *DuplicateDetector
	gotRemotePacket atomic.Bool // a remote cluster has sent a packet since sendHellosWhileIgnored last checked

	halfOpen    *limit.Conns              // accepted connections that are not authenticated yet
	arrivalRate *limit.Rate[limit.Source] // new connections, by source address
	streamRate  *limit.Rate[string]       // new streams, by cluster
	byteRate    *limit.Rate[string]       // bytes of received packets, by cluster
	linkCount   limit.Count[string]       // entries of links, by cluster
	slots       limit.Count[string]       // accepted connections, by the name of the limit: see acquireSlot

	// What Packets and Streams deliver to package gossip.
	packets chan gossip.Packet
	streams chan net.Conn

	// The life cycle of Run, together with state and ctx.
	started chan struct{}  // closed when Run begins
	wg      sync.WaitGroup // the goroutines that Run waits for

	// mu guards the fields below, and closeHooks and isDetached of each conn. Take it before a link's lock.
	mu           sync.Mutex
	state        runState
	ctx          context.Context         // Run's context; set once, before started is closed
	open         map[*conn]struct{}      // all open TCP connections
	links        map[string]*link        // each peer's packet connections, by member name
	refusedCerts map[string]datedFinding // the last refused certificate, by cluster

	failedHandshakes map[string]datedFinding // by cluster, if its last dial has failed in the handshake
}

var _ gossip.Transport = (*Transport)(nil)

// Listen binds the port, so that a port in use is an error at startup. Connections wait in the kernel's queue until Run.
func Listen(cfg Config) (*Transport, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Limits == (Limits{}) {
		cfg.Limits = DefaultLimits()
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Resolver == nil {
		cfg.Resolver = dial.SystemResolver
	}

	listener, err := bind(cfg.Listen)
	if err != nil {
		return nil, err
	}
	m, err := newMetrics(cfg.Registerer)
	if err != nil {
		_ = listener.Close() // it was never used
		return nil, fmt.Errorf("gossip transport metrics: %w", err)
	}

	limits := cfg.Limits
	t := &Transport{
		cfg:              cfg,
		id:               cfg.Identity.ID(),
		log:              logging.News(cfg.Logger),
		metrics:          m,
		listener:         listener,
		grpc:             newGRPCListener(listener.Addr()),
		duplicates:       NewDuplicateDetector(cfg.Name, limits.WriteTimeout), // how long packets can be in transit
		halfOpen:         limit.NewConns(limits.Handshakes, slowHandshake),
		arrivalRate:      limit.NewRate[limit.Source](limits.Arrivals, limits.ArrivalBurst),
		streamRate:       limit.NewRate[string](limits.StreamRate, limits.StreamBurst),
		byteRate:         limit.NewRate[string](limits.Bytes, limits.ByteBurst),
		packets:          make(chan gossip.Packet, packetBuffer),
		streams:          make(chan net.Conn, streamBuffer),
		started:          make(chan struct{}),
		open:             map[*conn]struct{}{},
		links:            map[string]*link{},
		refusedCerts:     map[string]datedFinding{},
		failedHandshakes: map[string]datedFinding{},
	}
	t.siblings = newSiblings(t)
	_, _ = rand.Read(t.instance[:]) // never fails (crypto/rand)
	return t, nil
}

// bind listens on an address, and adds the remedy to the usual errors.
func bind(addr string) (net.Listener, error) {
	listener, err := net.Listen("tcp", addr)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf(
			"gossip address %s is in use: stop the process that listens there, or set gossip.listen to another port",
			addr)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return nil, fmt.Errorf(
			"gossip address %s is not this machine's: set gossip.listen to a local address, and gossip.advertise to the one that others reach",
			addr)
	case err != nil:
		return nil, fmt.Errorf("gossip address %s: %w", addr, err)
	}
	return listener, nil
}

// Addr is the bound address.
func (t *Transport) Addr() net.Addr { return t.listener.Addr() }

// GRPC returns a listener for a gRPC server. Its clients may be any process of the clusterset. Each connection is a
// *tls.Conn with a finished handshake, or a plain one if the identity is insecure. The server must authorize its
// clients itself, with trust.PeerID.
func (t *Transport) GRPC() net.Listener { return t.grpc }

// Packets delivers packets from all peers.
func (t *Transport) Packets() <-chan gossip.Packet { return t.packets }

// Streams delivers streams from all peers.
func (t *Transport) Streams() <-chan net.Conn { return t.streams }

// Run serves until ctx ends. It returns when all its goroutines have ended and its port and connections are closed, except
// the gRPC connections that belong to their server. It may be called once.
func (t *Transport) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !t.enterRunning(ctx) {
		return errors.New("gossip transport: Run was called before")
	}

	t.spawn(func() {
		<-ctx.Done()
		_ = t.listener.Close() // interrupts acceptLoop
	})
	t.spawn(func() { t.siblings.run(ctx) })
	t.spawn(func() { t.watchTrust(ctx) })
	t.spawn(func() { t.sendHellosWhileIgnored(ctx) })
	err := t.acceptLoop(ctx)

	// Close the connections before waiting, because goroutines are blocked in reading them.
	cancel()
	t.enterStopped()
	t.wg.Wait()
	t.grpc.closeAndDrain()
	return err
}

// enterRunning records Run's context and releases the callers of Dial. It returns false if the Transport was started before.
func (t *Transport) enterRunning(ctx context.Context) bool {
	t.mu.Lock()
	if t.state != stateListening {
		t.mu.Unlock()
		return false
	}
	t.state, t.ctx = stateRunning, ctx
	t.mu.Unlock()

	close(t.started)
	return true
}

// enterStopped refuses further work, and closes the connections that the Transport owns.
func (t *Transport) enterStopped() {
	t.mu.Lock()
	t.state = stateStopped
	var owned []*conn
	for c := range t.open {
		if !c.isDetached {
			owned = append(owned, c)
		}
	}
	t.mu.Unlock()

	for _, c := range owned {
		_ = c.Close() // takes t.mu
	}
}

// spawn starts a goroutine that Run waits for. It returns false, and starts nothing, unless the Transport is running.
func (t *Transport) spawn(f func()) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state != stateRunning {
		return false
	}
	t.wg.Go(f)
	return true
}

// Close releases the port of a transport that was never run.
func (t *Transport) Close() error { return t.listener.Close() }
