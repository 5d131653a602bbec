package replica_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// clusterset is a network of watchers in memory, for a synctest bubble. Tests see
// what a user of the package sees: the table, the log and the metrics.
type clusterset struct {
	t          *testing.T
	identities map[string]*trust.Identity // by cluster: its watchers share a Secret
	// carry returns when a message arrives: never, once or more often.
	carry func(msg []byte) []time.Duration
	wrap  func(net.Conn) net.Conn // what is dialed
	// cut reports whether two watchers can't reach each other.
	cut func(a, b string) bool
	// unknown reports whether a watcher is not among the peers of the others yet.
	unknown func(name string) bool

	mu       sync.Mutex
	watchers map[string]*watcher
}

// watcher is one of them. It is its own Network.
type watcher struct {
	*replica.Replica
	set       *clusterset
	peer      replica.Peer
	table     *discovery.Table
	publisher *replica.Publisher
	metrics   *prometheus.Registry
	streams   chan net.Conn
	stop      context.CancelFunc
	closed    chan struct{}
	deaf      atomic.Bool // messages to it are lost
	alone     atomic.Bool // it can't connect to others
	frozen    atomic.Bool // it accepts connections and never answers

	logMu   sync.Mutex
	log     bytes.Buffer
	commits func(line []byte) // nil: nobody else reads the log
}

const linkDelay = time.Millisecond

func newClusterset(t *testing.T) *clusterset {
	return &clusterset{
		t: t, identities: map[string]*trust.Identity{}, watchers: map[string]*watcher{},
		carry: func([]byte) []time.Duration { return []time.Duration{linkDelay} }, wrap: func(conn net.Conn) net.Conn { return conn },
		cut: func(_, _ string) bool { return false }, unknown: func(string) bool { return false },
	}
}

// start runs a watcher, "w0.west" for instance, until the test ends or stop is called. prepare gets it before it runs.
func (s *clusterset) start(name string, prepare ...func(*watcher)) *watcher {
	_, cluster, _ := strings.Cut(name, ".")
	if s.identities[cluster] == nil {
		identity, err := trust.Insecure(trust.ID{Clusterset: "test", Cluster: cluster, Role: trust.Watcher})
		require.NoError(s.t, err)
		s.identities[cluster] = identity
	}
	w := &watcher{
		set: s, peer: replica.Peer{Name: name, Cluster: cluster, Addr: name}, table: discovery.NewTable(),
		metrics: prometheus.NewRegistry(), streams: make(chan net.Conn), closed: make(chan struct{}),
	}
	s.mu.Lock()
	first := len(s.watchers) == 0
	s.mu.Unlock()
	var err error
	w.Replica, err = replica.New(replica.Config{
		Member: name, Identity: s.identities[cluster], Table: w.table, Viewer: discovery.Viewer{Cluster: cluster}, Dial: w.dial,
		ExpectPeers: !first, Logger: logger(w.logged), Registerer: w.metrics,
	})
	require.NoError(s.t, err)
	w.publisher = w.NewPublisher()
	for _, f := range prepare {
		f(w)
	}
	s.mu.Lock()
	s.watchers[name] = w
	s.mu.Unlock()
	w.Attach(w)
	ctx, cancel := context.WithCancel(s.t.Context())
	w.stop = func() {
		s.mu.Lock()
		delete(s.watchers, name)
		s.mu.Unlock()
		cancel()
	}
	go func() { _ = w.Serve(ctx, w) }()
	go func() { _ = w.Run(ctx) }()
	go func() { _ = w.publisher.Run(ctx) }()
	return w
}

// lead publishes until the test ends or the returned function is called.
func (w *watcher) lead(epochs replica.Epochs) (stop func()) {
	ctx, cancel := context.WithCancel(w.set.t.Context())
	go func() { _ = w.publisher.Lead(ctx, epochs) }()
	return cancel
}

// Send implements replica.Network.
func (w *watcher) Send(member string, msg []byte) error {
	for _, after := range w.set.carry(msg) {
		time.AfterFunc(after, func() {
			w.set.mu.Lock()
			to, from := w.set.watchers[member], w.set.watchers[w.peer.Name]
			w.set.mu.Unlock()
			if to != nil && from == w && !to.deaf.Load() && !w.set.cut(w.peer.Name, member) {
				to.HandleMessage(w.peer.Name, msg)
			}
		})
	}
	return nil
}

// Peers implements replica.Network.
func (w *watcher) Peers() (peers []replica.Peer) {
	w.set.mu.Lock()
	defer w.set.mu.Unlock()
	for _, other := range w.set.watchers {
		if other != w && !w.set.unknown(other.peer.Name) {
			peers = append(peers, other.peer)
		}
	}
	return peers
}

func (w *watcher) dial(ctx context.Context, peer replica.Peer) (net.Conn, error) {
	if w.alone.Load() || w.set.cut(w.peer.Name, peer.Name) {
		return nil, errNoRoute
	}
	return w.set.connect(ctx, peer.Name)
}

var errNoRoute = errors.New("no route to host")

// connect connects to a watcher.
func (s *clusterset) connect(ctx context.Context, name string) (net.Conn, error) {
	s.mu.Lock()
	to := s.watchers[name]
	s.mu.Unlock()
	if to == nil {
		return nil, errNoRoute
	}
	here, there := net.Pipe()
	if to.frozen.Load() {
		context.AfterFunc(ctx, func() { there.Close() })
		go func() { _, _ = io.Copy(io.Discard, there) }()
		return here, nil
	}
	select {
	case to.streams <- there:
		return s.wrap(here), nil
	case <-to.closed:
		return nil, errors.New("connection refused")
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept implements net.Listener.
func (w *watcher) Accept() (net.Conn, error) {
	select {
	case conn := <-w.streams:
		return conn, nil
	case <-w.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (w *watcher) Close() error {
	select {
	case <-w.closed:
	default:
		close(w.closed)
	}
	return nil
}

// Addr implements net.Listener.
func (w *watcher) Addr() net.Addr { return &net.UnixAddr{Name: w.peer.Name} }

// logger relays what it logs line by line.
func logger(lines func(line []byte)) *slog.Logger {
	return slog.New(slog.NewTextHandler(lineWriter(lines), &slog.HandlerOptions{Level: slog.LevelDebug}))
}

type lineWriter func(line []byte)

func (w lineWriter) Write(line []byte) (int, error) {
	w(line)
	return len(line), nil
}

// logged takes a line of the watcher's log.
func (w *watcher) logged(line []byte) {
	w.logMu.Lock()
	defer w.logMu.Unlock()
	w.log.Write(line)
	if w.commits != nil {
		w.commits(line)
	}
}

// withdrew reports whether a cluster's service was ever taken out of the table.
func (w *watcher) withdrew(cluster, service string) bool {
	w.logMu.Lock()
	defer w.logMu.Unlock()
	return regexp.MustCompile(`(?m)msg="part committed" cluster=` + cluster + ` .* removed=.*s/production/` + service + `\b`).Match(w.log.Bytes())
}

// pulls returns how many parts the watcher has pulled.
func (w *watcher) pulls() (n float64) {
	families, err := w.metrics.Gather()
	require.NoError(w.set.t, err)
	for _, f := range families {
		if f.GetName() == "isthmus_replica_pulls_total" {
			for _, m := range f.GetMetric() {
				n += m.GetCounter().GetValue()
			}
		}
	}
	return n
}

// version returns the version of a cluster's part that the table has.
func (w *watcher) version(cluster string) discovery.Version {
	for _, c := range w.table.Clusters() {
		if c.Cluster != nil && c.Cluster.Name == cluster {
			return c.Version
		}
	}
	return discovery.Version{}
}

// ready returns how many ready endpoints the table has for a service, -1 without it.
func (w *watcher) ready(cluster, name string) int {
	entry := w.table.Lookup(discovery.MakeKey("production", name))
	if entry == nil || entry.Candidate(cluster) == nil {
		return -1
	}
	return int(entry.Candidate(cluster).Ready())
}

func exports(cluster string, services ...*discovery.Service) discovery.Update {
	return discovery.Update{Whole: true, Cluster: &discovery.Cluster{Name: cluster, UID: "uid-" + cluster}, Services: services}
}

func changes(services ...*discovery.Service) discovery.Update {
	return discovery.Update{Services: services}
}

func exported(name string, ready uint32) *discovery.Service {
	return &discovery.Service{
		Namespace: "production", Name: name, Kind: discovery.KindClusterIP,
		Ports:  []discovery.Port{{Name: "http", Protocol: discovery.TCP, Port: 8080}},
		Counts: []discovery.ZoneCount{{Zone: "a", Ready: ready, Total: 3}},
	}
}

// epochs is an epoch store, and a Lease that can be lost unnoticed.
type epochs struct {
	mu   sync.Mutex
	last uint64
	lost atomic.Bool
}

// NextEpoch implements replica.Epochs.
func (e *epochs) NextEpoch(_ context.Context, atLeast uint64) (uint64, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.last = max(e.last, atLeast) + 1
	return e.last, nil
}

// Holds implements replica.Term.
func (e *epochs) Holds() bool { return !e.lost.Load() }
