// Package rpc connects watchers and agents by gRPC, on connections whose TLS handshake package trust has checked.
//
// It authenticates callers and bounds the duration of RPCs, but does not implement them.
package rpc

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
)

// ALPN is the protocol that tells gRPC from gossip on a watcher's one port.
const ALPN = "h2"

// dialTimeout bounds connecting and the TLS handshake together.
const dialTimeout = 5 * time.Second

// MaxMessage bounds one message either way, in bytes.
const MaxMessage = 1 << 20

// Peer is another watcher of the clusterset.
type Peer struct {
	Name    string // "<watcher>.<cluster>"
	Cluster string
	Addr    string // host:port of its one TLS port
}

// Dialer connects to a peer. It must give up when ctx ends.
type Dialer func(ctx context.Context, to Peer) (net.Conn, error)

// Dial creates a connection to a watcher. It connects at the first call, and resolves the address at each attempt.
// Without a cluster, any watcher that answers will do. Without a Dialer, it uses TCP and the identity's TLS.
func Dial(identity *trust.Identity, to Peer, d Dialer, more ...grpc.DialOption) (*grpc.ClientConn, error) {
	if d == nil {
		d = NewDialer(identity, nil)
	}
	options := []grpc.DialOption{
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return d(ctx, to) }),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessage), grpc.MaxCallSendMsgSize(MaxMessage)),
		// A watcher that hangs, or a remote one that vanished without a FIN, is noticed in 15 s.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: dialTimeout, Backoff: backoff.Config{
			BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.3, MaxDelay: 5 * time.Second,
		}}),
		// A handshake costs each side 1 to 2 ms of processor time, an idle connection 60 KiB.
		grpc.WithIdleTimeout(time.Minute),
		// Proxies of the environment are for the Internet, not for peers.
		grpc.WithNoProxy(),
		// The Dialer has done the TLS handshake.
		grpc.WithTransportCredentials(insecure.NewCredentials()),
	}
	return grpc.NewClient("passthrough:///"+to.Addr, append(options, more...)...)
}

// staticWindow is a fixed flow control window. With a dynamic one, gRPC follows each message that it receives with a ping, which
// doubles the traffic of an idle session.
const staticWindow = MaxMessage

// DialSession is Dial for the session of a private cluster, whose path may be metered.
func DialSession(identity *trust.Identity, to Peer, d Dialer) (*grpc.ClientConn, error) {
	return Dial(identity, to, d, grpc.WithStaticStreamWindowSize(staticWindow), grpc.WithStaticConnWindowSize(4*staticWindow))
}

// NewDialer returns a Dialer that uses TCP and the identity's TLS, and tries all addresses of a watcher in the book, which may be nil.
func NewDialer(identity *trust.Identity, book *dial.Book) Dialer {
	return func(ctx context.Context, to Peer) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		return dial.Watcher(ctx, book, to.Name, to.Addr, func(ctx context.Context, addr string) (net.Conn, error) {
			raw, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			if err != nil {
				return nil, err
			}
			return handshake(ctx, raw, identity, Peer{Name: to.Name, Cluster: to.Cluster, Addr: addr})
		})
	}
}

// localKeepAlive notices a dead node within 5 s, before the other watchers do. The kernel replies to the probes, so a watcher that is only
// busy keeps its agents.
var localKeepAlive = net.KeepAliveConfig{Enable: true, Idle: 2 * time.Second, Interval: time.Second, Count: 3}

// localConnectLate is when a TCP connect within the cluster is late. Until a dead watcher is marked as not ready, its Service sends it
// some of the connections, and their retransmitted SYNs too.
const localConnectLate = 500 * time.Millisecond

// NewLocalDialer returns a Dialer for the watchers of the local cluster. An agent must leave a dead one soon, or it would keep
// answering with the Pods that have died beside it.
func NewLocalDialer(identity *trust.Identity) Dialer {
	dialer := &net.Dialer{KeepAliveConfig: localKeepAlive}
	return newHedgedDialer(identity, func(ctx context.Context, network, addr string) (net.Conn, error) {
		return dial.Host(ctx, dialer, network, addr)
	})
}

// newHedgedDialer returns a Dialer that starts another TCP connect beside each late one. It performs only one TLS handshake, so that
// a busy watcher gets no extra work.
func newHedgedDialer(identity *trust.Identity, connect func(ctx context.Context, network, addr string) (net.Conn, error)) Dialer {
	return func(ctx context.Context, to Peer) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()

		late := func(int) time.Duration { return localConnectLate }
		raw, err := dial.Hedge(ctx, late, func(ctx context.Context, _ int) (net.Conn, error) { return connect(ctx, "tcp", to.Addr) })
		if err != nil {
			return nil, err
		}
		return handshake(ctx, raw, identity, to)
	}
}

// handshake performs the TLS handshake, unless the identity is plaintext. The SNI names the target watcher or cluster.
func handshake(ctx context.Context, raw net.Conn, identity *trust.Identity, to Peer) (net.Conn, error) {
	if identity.Plaintext() {
		return raw, nil
	}

	name := strings.TrimPrefix(cmp.Or(to.Name, to.Cluster)+"."+identity.ID().Clusterset, ".")
	conn := tls.Client(raw, identity.Client(func(id trust.ID) error {
		return allowWatcher(identity.ID(), id, to.Cluster)
	}, name, ALPN))
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, fmt.Errorf("watcher %s: %w", to.Addr, err)
	}
	return conn, nil
}

// allowWatcher wants the other side to be a watcher of the cluster.
func allowWatcher(own, peer trust.ID, cluster string) error {
	switch {
	case peer.Clusterset != own.Clusterset:
		return fmt.Errorf("it belongs to clusterset %s, not %s", peer.Clusterset, own.Clusterset)
	case peer.Role != trust.Watcher:
		return fmt.Errorf("it is a %s, not a watcher", peer.Role)
	case cluster != "" && peer.Cluster != cluster:
		return fmt.Errorf("its certificate is for cluster %s, not %s", peer.Cluster, cluster)
	}
	return nil
}

// PlainError takes gRPC's framing off an error.
func PlainError(err error) error {
	s, ok := status.FromError(err)
	if !ok {
		return err
	}
	text := s.Message()
	if _, cause, dialing := strings.Cut(text, `"transport: Error while dialing: `); dialing {
		text = strings.TrimSuffix(cause, `"`)
	}
	return errors.New(text)
}

const (
	// PullTimeout bounds one pull, so that a peer that hangs does not delay others for long. The next pull goes on
	// where one ended that was too slow.
	PullTimeout = 15 * time.Second
	// idleConnection is how long a connection without a call is kept. A watcher's port takes a bounded number.
	idleConnection = 5 * time.Minute
	stopGrace      = 2 * time.Second
	// quietBuffer is what is read at once of a connection that carries requests only; gRPC's default is 32 KiB.
	quietBuffer = 4 << 10
)

// Serve answers calls on connections of a listener, whose TLS handshakes are done, until ctx ends. It closes the
// listener. Calls other than Subscribe, Attach and Watch may take so long.
func Serve(ctx context.Context, l net.Listener, identity *trust.Identity, calls wire.ReplicaServer, timeout time.Duration) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	options := []grpc.ServerOption{
		grpc.MaxRecvMsgSize(MaxMessage), grpc.MaxSendMsgSize(MaxMessage), grpc.MaxConcurrentStreams(16),
		grpc.ConnectionTimeout(dialTimeout), grpc.StaticStreamWindowSize(staticWindow), grpc.StaticConnWindowSize(staticWindow),
		// 5,000 agents have a connection each, on which they say almost nothing.
		grpc.ReadBufferSize(quietBuffer),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: idleConnection, Time: 20 * time.Second, Timeout: 10 * time.Second}),
		// Less than our clients' 10 s, which they keep to while a call is open.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
		grpc.InTapHandle(bound(timeout)), grpc.StreamInterceptor(endWith(ctx)), grpc.WaitForHandlers(true),
	}
	if !identity.Plaintext() {
		options = append(options, grpc.Creds(NewListenerCredentials()))
	}
	g := grpc.NewServer(options...)
	wire.RegisterReplicaServer(g, calls)
	if sessions, ok := calls.(wire.SessionsServer); ok {
		wire.RegisterSessionsServer(g, sessions)
	}
	if pods, ok := calls.(wire.PodsServer); ok {
		wire.RegisterPodsServer(g, pods)
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		<-ctx.Done()
		force := time.AfterFunc(stopGrace, g.Stop)
		defer force.Stop()
		g.GracefulStop()
	}()
	err := g.Serve(l)
	if ctx.Err() != nil {
		err = nil
	}
	cancel()
	<-stopped
	return err
}

// bound sets a deadline on RPCs, so that clients that stop reading release their slots. Only a context from a tap
// handle can interrupt a blocked Send.
func bound(timeout time.Duration) tap.ServerInHandle {
	return func(ctx context.Context, info *tap.Info) (context.Context, error) {
		switch info.FullMethodName {
		case wire.Replica_Subscribe_FullMethodName, wire.Sessions_Attach_FullMethodName, wire.Pods_Watch_FullMethodName:
			return ctx, nil
		}
		bounded, cancel := context.WithTimeout(ctx, timeout)
		context.AfterFunc(ctx, cancel)
		return bounded, nil
	}
}

// AliveHeader is set on the response to Heads for one cluster, if that cluster has sent a heartbeat lately.
const AliveHeader = "isthmus-alive"

// HolderHeader is set on the response to Heads for the local cluster, if the head is that of another cluster which has its name.
const HolderHeader = "isthmus-holder"

var errStopping = status.Error(codes.Unavailable, "watcher is stopping")

// endWith ends the context of each stream when the server stops. The cause says so to the client.
func endWith(server context.Context) grpc.StreamServerInterceptor {
	return func(calls any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
		ctx, cancel := context.WithCancelCause(stream.Context())
		defer cancel(nil)
		defer context.AfterFunc(server, func() { cancel(errStopping) })()
		return handle(calls, ending{stream, ctx})
	}
}

type ending struct {
	grpc.ServerStream
	ctx context.Context
}

func (e ending) Context() context.Context { return e.ctx }

var errNotTLS = errors.New("connection carries no TLS")

// Caller authorizes the client of an RPC and returns its identity. Without TLS, every client is allowed and the
// identity is empty.
func Caller(ctx context.Context, identity *trust.Identity, may func(own, id trust.ID) bool) (trust.ID, error) {
	own := identity.ID()
	if identity.Plaintext() {
		return trust.ID{}, nil
	}
	p, _ := peer.FromContext(ctx)
	if p == nil {
		return trust.ID{}, status.Error(codes.Unauthenticated, "connection has no peer")
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return trust.ID{}, status.Error(codes.Unauthenticated, errNotTLS.Error())
	}
	id, err := trust.PeerID(info.State)
	if err != nil {
		return trust.ID{}, status.Error(codes.Unauthenticated, err.Error())
	}
	if id.Clusterset != own.Clusterset || !may(own, id) {
		return trust.ID{}, status.Errorf(codes.PermissionDenied, "%s may not read from %s: agents may read only from the local cluster's watchers", id, own)
	}
	return id, nil
}

// ListenerCredentials expose the client's identity to a gRPC server whose listener has done the TLS handshake.
type ListenerCredentials struct {
	credentials.TransportCredentials
}

// NewListenerCredentials returns the credentials of a server.
func NewListenerCredentials() ListenerCredentials {
	return ListenerCredentials{insecure.NewCredentials()}
}

// ServerHandshake implements credentials.TransportCredentials.
func (ListenerCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	t, ok := conn.(interface{ ConnectionState() tls.ConnectionState })
	if !ok || !t.ConnectionState().HandshakeComplete {
		return nil, nil, errNotTLS
	}
	return conn, credentials.TLSInfo{State: t.ConnectionState()}, nil
}
