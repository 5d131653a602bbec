package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay/wire"
)

// Directory knows the clusterset. Its methods must not wait, and callers get to read its errors.
type Directory interface {
	// Relays returns an error unless the local cluster is a relay.
	Relays() error
	// Admit returns an error unless a remote cluster is a member of the clusterset.
	Admit(cluster string) error
	// Locate returns the addresses of a target's tunnel, none if it is private and attaches to this relay, or an error if the
	// caller may not reach it from here.
	Locate(caller, target string) ([]string, error)
}

// Incarnations returns that of the cluster which has a name now. It must not wait. If it is nil, all are unknown.
type Incarnations func(cluster string) discovery.Incarnation

func (f Incarnations) get(cluster string) discovery.Incarnation {
	if f == nil {
		return discovery.Incarnation{}
	}
	return f(cluster)
}

// Limits bound the authenticated connections of one process. The tunnel's port bounds the others.
type Limits struct {
	// Connections in all, from one cluster and from one source address, which may be a load balancer's.
	Connections, PerCluster, PerSource int
	// PerPair bounds the connections from one cluster to another. PairRate and PairBurst limit their new ones and checks per second.
	PerPair, PairRate, PairBurst int
	// Attachments of one cluster.
	Attachments int
}

// DefaultLimits suit 1,000 private clusters. A tunnel Pod has up to 16 links to a cluster.
func DefaultLimits() Limits {
	return Limits{Connections: 16384, PerCluster: 4096, PerSource: 8192, PerPair: 256, PairRate: 20, PairBurst: 128, Attachments: 64}
}

// Config is what a Server needs.
type Config struct {
	Identity      *trust.Identity
	Directory     Directory
	IncarnationOf Incarnations
	// Siblings returns the addresses of the other replicas of the local tunnel.
	Siblings func(context.Context) []string
	// Watcher connects to a local watcher.
	Watcher func(context.Context) (net.Conn, error)
	// Dial connects to an address that a remote cluster has published, and must refuse those of the local cluster.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Accept takes over a link that a remote relay brings. Every tunnel does that, also in a cluster that is no relay.
	Accept     func(net.Conn)
	Limits     Limits
	Logger     *slog.Logger // should drop repetitions
	Registerer prometheus.Registerer
}

// Server is one replica of a relay.
type Server struct {
	Config
	cluster string
	client  *Client
	metrics *metrics

	clusters limit.Count[string]
	sources  limit.Count[limit.Source]
	pairs    limit.Count[pair]
	pairRate *limit.Rate[pair]

	leaving context.Context // private clusters should use another replica
	leave   context.CancelFunc

	mu          sync.Mutex
	callers     map[*caller]struct{}
	attachments map[string][]*attachment // by cluster
	dialBacks   map[string]*dialBack     // by token
}

type pair struct{ from, to string }

// caller is an authenticated connection.
type caller struct {
	net.Conn  // TCP
	secured   *tls.Conn
	state     tls.ConnectionState
	cluster   string
	forwarded bool // by a sibling, on behalf of that cluster
	joining   bool // it connects to a watcher, so it need not be a member yet

	responding chan struct{} // capacity 1: a lock, for the checks that share a connection
}

// limitError is a refusal because of Limits.
type limitError struct{ error }

// NewServer makes a Server. Run it while it serves.
func NewServer(c Config) *Server {
	s := &Server{
		Config: c, cluster: c.Identity.ID().Cluster, client: &Client{Identity: c.Identity, Dial: Direct}, metrics: newMetrics(c.Registerer),
		pairRate: limit.NewRate[pair](c.Limits.PairRate, c.Limits.PairBurst),
		callers:  map[*caller]struct{}{}, attachments: map[string][]*attachment{}, dialBacks: map[string]*dialBack{},
	}
	s.leaving, s.leave = context.WithCancel(context.Background())
	return s
}

// Leave sends private clusters to another replica. Links between tunnels stay open.
func (s *Server) Leave() { s.leave() }

// AnnounceLeave tells the private clusters to replace their links through this relay. Call it after Leave, when they have attached to
// the siblings and this replica gets no new connections. It returns when the siblings have responded, or after a few seconds.
func (s *Server) AnnounceLeave(ctx context.Context) {
	if s.Directory.Relays() != nil {
		return
	}
	s.signalLeaving()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var all sync.WaitGroup
	defer all.Wait()
	for _, addr := range s.Siblings(ctx) {
		all.Go(func() {
			conn, err := s.client.request(ctx, Hop{Relay: s.cluster, Addr: addr}, &wire.Request{Operation: &wire.Request_Leave{Leave: true}})
			if err != nil { // it may be leaving too, or be an older release
				s.Logger.Info("shutdown not announced to sibling", "sibling", addr, "error", err)
				return
			}
			_ = conn.Close()
		})
	}
}

func (s *Server) signalLeaving() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, attachments := range s.attachments {
		for _, a := range attachments {
			if a.quiet { // an older tunnel would send it back, like a ping
				wake.Notify(a.leaving)
			}
		}
	}
}

func (s *Server) serveLeave(c *caller, r *wire.Request) error {
	if id, err := trust.PeerID(c.state); err != nil || c.forwarded || tunnelOf(s.cluster)(id) != nil {
		return errors.New("only replicas of the relay may announce a shutdown")
	}
	s.signalLeaving()
	s.accept(c, r)
	return nil
}

// Run closes the connections of clusters that are revoked or retired, until ctx ends.
func (s *Server) Run(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for changed := s.Identity.Changed(); ; {
		check := s.authorize
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-changed:
			changed = s.Identity.Changed()
			check = func(c *caller) error { return s.Identity.Trusts(c.state) }
		}
		s.mu.Lock()
		callers := slices.Collect(maps.Keys(s.callers))
		s.mu.Unlock()
		for _, c := range callers {
			if err := check(c); err != nil {
				s.Logger.Warn("relayed connection cut", "cluster", c.cluster, "error", err)
				_ = c.Close()
			}
		}
	}
}

func (s *Server) authorize(c *caller) error {
	if err := s.Directory.Relays(); err != nil || c.joining || c.cluster == s.cluster {
		return err
	}
	return s.Directory.Admit(c.cluster)
}

// Serve handles a connection that has completed mutual TLS with Protocol, until it ends or ctx does. It closes the connection, or
// passes it to Config.Accept.
func (s *Server) Serve(ctx context.Context, secured *tls.Conn, raw net.Conn) {
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()
	c, r := &caller{Conn: raw, secured: secured, state: secured.ConnectionState(), responding: make(chan struct{}, 1)}, &wire.Request{}
	id, err := trust.PeerID(c.state)
	_ = raw.SetDeadline(time.Now().Add(requestTimeout))
	if err != nil || readMessage(secured, r) != nil {
		s.metrics.requests.WithLabelValues("unknown", resultRefused).Inc()
		_ = raw.Close()
		return
	}
	_ = raw.SetDeadline(time.Time{})
	if r.GetLink() { // it grants no more than the port does: the link authenticates itself
		respond(c, &wire.Response{})
		s.Accept(raw)
		return
	}
	defer raw.Close()
	c.cluster, c.joining = id.Cluster, r.GetWatcher() && id.Role == trust.Watcher
	if id.Cluster == s.cluster && discovery.ValidLabel(r.GetCaller()) == nil {
		c.cluster, c.forwarded = r.GetCaller(), true
	}
	leave, err := s.enter(c)
	if err == nil {
		defer leave()
		err = s.dispatch(ctx, c, r)
	}
	if err != nil {
		s.refuse(c, r, err)
	}
}

// enter counts and registers a caller.
func (s *Server) enter(c *caller) (leave func(), err error) {
	if err := s.authorize(c); err != nil {
		return nil, err
	}
	source := limit.SourceOf(c.RemoteAddr())
	if !s.clusters.Enter(c.cluster, s.Limits.PerCluster, s.Limits.Connections) {
		return nil, s.tooManyConnections()
	}
	if !s.sources.Enter(source, s.Limits.PerSource, s.Limits.Connections) {
		s.clusters.Leave(c.cluster)
		return nil, limitError{fmt.Errorf("too many connections from one address: at most %d", s.Limits.PerSource)}
	}
	s.mu.Lock()
	s.callers[c] = struct{}{}
	s.mu.Unlock()
	leave = func() {
		s.sources.Leave(source)
		s.clusters.Leave(c.cluster)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.callers, c)
	}
	if err := s.Identity.Trusts(c.state); err != nil { // Run may have missed a revocation since the handshake
		leave()
		return nil, err
	}
	return leave, nil
}

func (s *Server) tooManyConnections() error {
	return limitError{fmt.Errorf("too many connections: at most %d, and %d of one cluster", s.Limits.Connections, s.Limits.PerCluster)}
}

// dispatch returns an error only before it has accepted the request.
func (s *Server) dispatch(ctx context.Context, c *caller, r *wire.Request) error {
	// A private cluster's watcher may have no other source from which to learn that its relay was replaced.
	wanted := discovery.Incarnation{UID: r.GetRelayUid(), Instance: r.GetRelayInstance()}
	if !r.GetWatcher() && wanted.Contradicts(s.IncarnationOf.get(s.cluster)) {
		return errors.New("another cluster of this name answers: point the address to the one that has the name now")
	}

	switch r.GetOperation().(type) {
	case *wire.Request_Attach:
		return s.serveAttachment(c, r)
	case *wire.Request_Answer:
		return s.serveAnswer(ctx, c, r)
	case *wire.Request_Connect:
		return s.serveConnect(ctx, c, r)
	case *wire.Request_Check:
		if r.GetCheckId() != 0 {
			return s.serveChecks(ctx, c, r)
		}
		return s.serveCheck(ctx, c, r)
	case *wire.Request_Watcher:
		return s.serveWatcher(ctx, c, r)
	case *wire.Request_Leave:
		return s.serveLeave(c, r)
	}
	return errors.New("unknown request: upgrade the relay")
}

var errLeaving = errors.New("this replica is shutting down")

func (s *Server) serveWatcher(ctx context.Context, c *caller, r *wire.Request) error {
	switch {
	case !c.joining:
		return errors.New("only watchers may connect to watchers")
	case s.leaving.Err() != nil:
		return errLeaving
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	watcher, err := s.Watcher(ctx)
	if err != nil {
		s.Logger.Warn("local watchers not reached", "error", err)
		return unreachableError{errors.New("its watchers do not answer")}
	}
	defer context.AfterFunc(s.leaving, func() { _ = c.Close() })()
	s.accept(c, r)
	s.splice(c, watcher)
	return nil
}

// accept sends the response. If that fails, so does the next use of the connection.
func (s *Server) accept(c *caller, r *wire.Request) {
	s.count(c, r, resultOK)
	respond(c, &wire.Response{CheckId: r.GetCheckId(), Quiet: r.GetQuiet()})
}

func (s *Server) refuse(c *caller, r *wire.Request, err error) {
	result := resultRefused
	switch {
	case errors.As(err, new(limitError)):
		result = resultLimit
	case errors.As(err, new(unreachableError)):
		result = resultUnreachable
	}
	s.count(c, r, result)
	if !c.forwarded && r.GetCheck() == "" {
		s.Logger.Warn("relay request refused", "cluster", c.cluster, "request", operationOf(r), "error", err)
	}
	respond(c, &wire.Response{CheckId: r.GetCheckId(), Refusal: fmt.Sprintf("%.200s", err.Error())})
}

func (s *Server) count(c *caller, r *wire.Request, result string) {
	if !c.forwarded { // the sibling does
		s.metrics.requests.WithLabelValues(operationOf(r), result).Inc()
	}
}

func respond(c *caller, response *wire.Response) {
	c.responding <- struct{}{}
	defer func() { <-c.responding }()
	_ = c.SetWriteDeadline(time.Now().Add(requestTimeout))
	if writeMessage(c.secured, response) != nil {
		_ = c.Close()
	}
	_ = c.SetWriteDeadline(time.Time{})
}
