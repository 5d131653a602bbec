package rpc

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/pkg/dial"
)

// This file is the client side. A Dialer opens the TCP connection and does the TLS handshake, in which it checks that the
// server is a watcher of the expected cluster. gRPC then runs on that connection as if it were plaintext.

// Dialer connects to a peer. It must give up when ctx ends.
type Dialer func(ctx context.Context, to Peer) (net.Conn, error)

// Dial creates a connection to a watcher. It connects at the first RPC, and resolves the address at each attempt.
// If the peer names no cluster, a watcher of any cluster is accepted. If d is nil, Dial uses NewDialer.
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
		// A handshake costs each side 3 to 5 ms of processor time with P-384, an idle connection 60 KiB.
		grpc.WithIdleTimeout(time.Minute),
		// Proxies of the environment are for the Internet, not for peers.
		grpc.WithNoProxy(),
		// The Dialer has done the TLS handshake.
		grpc.WithTransportCredentials(insecure.NewCredentials()),
	}
	return grpc.NewClient("passthrough:///"+to.Addr, append(options, more...)...)
}

// DialSession is Dial for the long-lived stream between a private cluster and its relay, whose path may be metered.
// It fixes the flow control windows, because gRPC sends extra pings to size dynamic ones.
func DialSession(identity *trust.Identity, to Peer, d Dialer) (*grpc.ClientConn, error) {
	return Dial(identity, to, d, grpc.WithStaticStreamWindowSize(staticWindow), grpc.WithStaticConnWindowSize(4*staticWindow))
}

// NewDialer returns a Dialer that uses TCP and the identity's TLS. It also tries the further addresses that the book has
// for a watcher. The book may be nil.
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

// localKeepAlive notices a watcher's dead node within 5 s, before the other watchers do. The kernel replies to the
// probes, so a watcher that is only busy keeps its agents.
var localKeepAlive = net.KeepAliveConfig{Enable: true, Idle: 2 * time.Second, Interval: time.Second, Count: 3}

// localHedgeDelay is how long a TCP connect within the cluster may take before another one is started. Until a dead
// watcher is marked as not ready, its Service sends it some of the connections, and their retransmitted SYNs too.
const localHedgeDelay = 500 * time.Millisecond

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

		delay := func(int) time.Duration { return localHedgeDelay }
		raw, err := dial.Hedge(ctx, delay, func(ctx context.Context, _ int) (net.Conn, error) { return connect(ctx, "tcp", to.Addr) })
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

	serverName := identity.ID().Clusterset
	if target := cmp.Or(to.Name, to.Cluster); target != "" {
		serverName = target + "." + serverName
	}
	allow := func(server trust.ID) error { return allowWatcher(identity.ID(), server, to.Cluster) }

	conn := tls.Client(raw, identity.Client(allow, serverName, ALPN))
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, fmt.Errorf("watcher %s: %w", to.Addr, err)
	}
	return conn, nil
}

// allowWatcher returns an error unless the peer is a watcher of our clusterset, and of the cluster if one is given.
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
