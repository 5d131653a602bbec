// Package requests routes each HTTP request of a client's connection on its own, for the ports that have opted in.
//
// net/http parses the request. A Router says where it may go, and it leaves on an ordinary stream of the tunnel, in the client's
// version of HTTP. So the exporting cluster authorizes it as any connection, and needs to know nothing of this package.
//
// A request passes server.go, exchange.go (retries), choose.go and capacity.go (a backend), pool.go, group.go and dial.go (a connection
// to a server), attempt.go (sending, and judging the result) and message.go (copying). client.go and upstream.go have the two
// connections, frames.go their keepalive, and batch.go their system calls.
package requests

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/routing/httprule"
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

const (
	maxHeaderBytes = 64 << 10
	headerTimeout  = time.Minute
	idleTimeout    = 24 * time.Hour // as for other connections
	// maxStreams is for one HTTP/2 connection. A gRPC client waits for more, instead of opening another one.
	maxStreams = 1000
	// clientWindow and serverWindow are HTTP/2's, for each stream. Only servers are far away.
	clientWindow, serverWindow = 64 << 10, 1 << 20
)

// ballast delays garbage collections. Requests allocate, unlike copied connections, and a tunnel's small heap would be collected
// after every hundred. Its pages are never touched.
var ballast = sync.OnceValue(func() []byte { return make([]byte, 48<<20) })

// Router decides where requests go. It must not wait.
type Router interface {
	Wants(proxy.Target) bool
	HasRules(proxy.Target) bool
	// Rule never returns nil.
	Rule(proxy.Target, *http.Request) *httprule.Rule
	// Backends yields those of a rule in the order to try, which is by rank. The scope selects the ejections that apply.
	Backends(proxy.Target, *httprule.Rule, outlier.Scope, func(Backend) bool)
}

// Backend is a service's port in one cluster.
type Backend struct {
	Target  proxy.Target
	Cluster string
	Export  Export
	// Revision is comparable, and changes with the export's record.
	Revision any
	Ready    int // servers
	Rank     serving.Rank
	// MaxRequests is how many may wait for each ready server, or zero for any number.
	MaxRequests int
	// Pinned, Affine, Standby and Splits are as in serving.Backend.
	Pinned, Affine, Standby, Splits bool
	// Down reports that its cluster has been unreachable for so long that no request waits for it.
	Down bool
}

// Export has the addresses of a Backend. Its methods must not wait.
type Export interface {
	// Peers returns where its cluster accepts connections.
	Peers() []proxy.Peer
	// Servers returns its ready servers in random order, or none if its record does not list them. The first is an affine client's own.
	Servers() []netip.AddrPort
	// Tolerates returns the error responses that do not count towards an ejection.
	Tolerates() locality.Tolerated
	// Admits reports whether the client rules in its record allow a local client.
	Admits(access.Client) bool
}

// Tracer starts the span of an attempt, and may replace its header. end is nil for none. Its status is 0 without a response.
type Tracer func(out *http.Request, service, cluster string, retries int) (end func(status int, grpcCode string, failed bool))

// Server implements proxy.Requests and proxy.RequestRules. Set Tunnel before Run.
type Server struct {
	Router
	Tunnel *proxy.Tunnel
	Tracer Tracer // may be nil

	metrics  *metrics
	budgets  budgets
	capacity capacity
	incoming *listener
	leaving  atomic.Bool
	// stopped ends with the tunnel.
	stopped context.Context
	stop    context.CancelFunc
}

// New makes a Server. metrics may be nil.
func New(r Router, metrics prometheus.Registerer) *Server {
	s := &Server{Router: r, metrics: newMetrics(metrics), incoming: &listener{conns: make(chan net.Conn)}}
	s.incoming.closed, s.incoming.close = context.WithCancel(context.Background())
	s.stopped, s.stop = context.WithCancel(context.Background())
	s.budgets.spent = map[string]int{}
	return s
}

// Run serves until the tunnel has ended. When ctx ends, it asks clients to reconnect within the tunnel's handover.
func (s *Server) Run(ctx, ended context.Context, handover time.Duration) {
	server := &http.Server{
		Handler: http.HandlerFunc(s.handle), DisableGeneralOptionsHandler: true, Protocols: &http.Protocols{},
		MaxHeaderBytes: maxHeaderBytes, ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: maxStreams, MaxReadFrameSize: copySize, MaxReceiveBufferPerStream: clientWindow, MaxReceiveBufferPerConnection: 63 * clientWindow,
		},
		BaseContext: func(net.Listener) context.Context { return ended },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, clientKey{}, c) },
		ErrorLog:    slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug), // clients can cause any number of lines
	}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { _ = server.Serve(s.incoming) })
	context.AfterFunc(ended, s.stop)
	select {
	case <-ctx.Done():
	case <-ended.Done():
	}
	backoff.Sleep(ended, handover/2) // until then, a new connection could come back here
	s.leaving.Store(true)
	<-s.Tunnel.Leaving()
	backoff.Sleep(ended, handover/10) // the last connection gets its request read
	_ = server.Shutdown(ended)        // closes the idle ones, or sends them GOAWAY
	_ = server.Close()
}

// Serve implements proxy.Requests.
func (s *Server) Serve(conn net.Conn, to proxy.Target, identity access.Client, done func()) {
	ballast()
	c := &client{Conn: conn, to: to, identity: identity, ended: s.stopped, done: done}
	c.buffer = s.Tunnel.Account().Buffer(account.Owner{Service: to.Service, Client: to.Client.Addr()}, func() { socket.Reset(conn) })
	c.pool = &pool{client: c, tunnel: s.Tunnel}
	c.pool.ctx, c.pool.cancel = context.WithCancel(context.Background())
	select {
	case s.incoming.conns <- c:
	case <-s.incoming.closed.Done():
		_ = c.Close()
	}
}

// listener passes the connections of all ports to one http.Server.
type listener struct {
	conns  chan net.Conn
	closed context.Context
	close  context.CancelFunc
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed.Done():
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error   { l.close(); return nil }
func (l *listener) Addr() net.Addr { return &net.TCPAddr{} }
