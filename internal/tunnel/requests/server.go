// Package requests routes each HTTP request of a client's connection on its own, for the ports that have opted in.
//
// net/http parses the request. A Router says where it may go, and it leaves on an ordinary stream of the tunnel, in the client's
// version of HTTP. So the exporting cluster authorizes it as any connection, and needs to know nothing of this package.
//
// A request passes server.go, exchange.go (attempts and retries), pool.go (upstream connections) and message.go (copying).
package requests

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/internal/access"
	"github.com/isthmus-dns/isthmus/internal/backoff"
	"github.com/isthmus-dns/isthmus/internal/httprule"
	"github.com/isthmus-dns/isthmus/internal/serving"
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
	// Rule never returns nil.
	Rule(proxy.Target, *http.Request) *httprule.Rule
	// Backends yields those of a rule in the order to try, which is by rank.
	Backends(proxy.Target, *httprule.Rule, func(Backend) bool)
}

// Backend is a service's port in one cluster.
type Backend struct {
	Target  proxy.Target
	Cluster string
	Peers   func() []proxy.Peer
	Servers int  // over which a client's requests should spread
	Pinned  bool // see proxy.Upstream
	Rank    serving.Rank
}

// Tracer starts the span of an attempt, and may replace its header. end is nil for none. Its status is 0 without a response.
type Tracer func(out *http.Request, service, cluster string, retries int) (end func(status int, grpcCode string, failed bool))

// Server implements proxy.Requests. Set Tunnel before Run.
type Server struct {
	Router
	Tunnel *proxy.Tunnel
	Tracer Tracer // may be nil

	metrics  *metrics
	budgets  budgets
	pools    pools
	incoming *listener
	leaving  atomic.Bool
}

// New makes a Server. metrics may be nil.
func New(r Router, metrics prometheus.Registerer) *Server {
	s := &Server{Router: r, metrics: newMetrics(metrics), incoming: &listener{conns: make(chan net.Conn)}}
	s.incoming.closed, s.incoming.close = context.WithCancel(context.Background())
	s.budgets.spent, s.pools.all = map[string]int{}, map[poolKey]*pool{}
	return s
}

// Run serves until the tunnel has ended. When ctx ends, it asks clients to reconnect within the tunnel's handover.
func (s *Server) Run(ctx, ended context.Context, handover time.Duration) {
	server := &http.Server{
		Handler: http.HandlerFunc(s.serveRequest), DisableGeneralOptionsHandler: true, Protocols: &http.Protocols{},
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
	wg.Go(func() {
		for backoff.Sleep(ended, sweepInterval) {
			s.pools.sweep(s.incoming.closed.Err() != nil)
		}
		s.pools.sweep(true)
	})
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
	c := &client{Conn: conn, to: to, identity: identity}
	c.buffer = s.Tunnel.Account().Buffer(account.Owner{Service: to.Service, Client: to.Client.Addr()}, func() { socket.Reset(conn) })
	c.private.Store(identity.Pod == "")
	c.done = sync.OnceFunc(func() {
		s.pools.closeOwn(c)
		c.buffer.Close()
		done()
	})
	select {
	case s.incoming.conns <- c:
	case <-s.incoming.closed.Done():
		_ = c.Close()
	}
}

type clientKey struct{}

// client is the connection of a local client.
type client struct {
	net.Conn
	to       proxy.Target
	identity access.Client
	buffer   *account.Buffer
	done     func()
	// private keeps its upstream connections from others. Clients without an identity may share an address.
	private  atomic.Bool
	ownPools []poolKey    // guarded by the lock of pools
	unparsed atomic.Int64 // bytes since the last request, which may be an unfinished header

	used atomic.Bool // it has sent a request
}

func (c *client) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.unparsed.Load() < maxHeaderBytes {
		c.unparsed.Add(int64(n))
		c.buffer.Add(n)
	}
	return n, err
}

func (c *client) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Close()
}

func (c *client) Close() error {
	defer c.done()
	socket.Linger(c.Conn, -1)
	return c.Conn.Close()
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
