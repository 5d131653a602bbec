package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/pkg/limit"
	"github.com/isthmus-dns/isthmus/pkg/loop"
)

// This file handles inbound connections. Each gets one goroutine, which authenticates the peer and then hands the
// connection to the gRPC server or to gossip, as selected in the TLS handshake. A gossip peer first sends a hello with
// its member name and the kind of connection. Only watchers may gossip.
//
// A connection that is meant for a sibling is forwarded instead.

// inbound is the result of the handshake on an accepted connection, which is either forwarded or served here.
type inbound struct {
	sibling *conn // only if forwarded: our connection to the sibling, which closes with the accepted one

	// Only if served here.
	secured    net.Conn // TLS, or plain if TLS is disabled
	proto      string   // ProtoGossip or protoGRPC
	hello      hello    // for ProtoGossip
	forwardErr error    // why it is served here although it is meant for a sibling; nil if it is not
}

func (in inbound) isForwarded() bool { return in.sibling != nil }

// acceptLoop accepts connections until the listener is closed.
func (t *Transport) acceptLoop(ctx context.Context) error {
	const minPause, maxPause = 5 * time.Millisecond, time.Second // as in net/http

	failures := 0
	for {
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
			loop.Sleep(ctx, loop.Backoff(minPause, maxPause, failures))
			failures++
		default:
			failures = 0
			t.startServing(ctx, raw)
		}
	}
}

// startServing applies the limits for unauthenticated clients to a new connection, and starts its goroutine.
func (t *Transport) startServing(ctx context.Context, raw net.Conn) {
	// Connections that a sibling forwards were rate-limited there.
	from := limit.SourceOf(raw.RemoteAddr())
	if !t.siblings.hasSource(from) && !t.arrivalRate.Allow(from) {
		t.reportRefusal(raw.RemoteAddr(), refusedRate, errRate)
		_ = raw.Close()
		return
	}

	c, err := t.track(raw)
	if err != nil {
		return // the Transport has stopped
	}
	if err := t.acquireSlot(c, "connections", t.cfg.Limits.Conns); err != nil {
		t.reportRefusal(raw.RemoteAddr(), refusedLimit, err)
		_ = c.Close()
		return
	}

	leaveHalfOpen := t.halfOpen.Enter(c, from)
	t.spawn(func() { t.serve(ctx, c, leaveHalfOpen) })
}

// serve authenticates an accepted connection, and then uses, forwards or refuses it. Until it calls leaveHalfOpen, the
// connection may be evicted in favor of newer unauthenticated ones.
func (t *Transport) serve(ctx context.Context, c *conn, leaveHalfOpen func() (evicted bool)) {
	in, err := t.serverHandshake(ctx, c)
	if err == nil && !in.isForwarded() {
		if in.proto == ProtoGossip {
			in.hello, err = t.answerHello(c, in)
		} else {
			err = t.admitGRPC(c, in.secured)
		}
	}
	evicted := leaveHalfOpen()

	// A load balancer's health check closes its connection without sending anything. If we have evicted a connection before
	// its first byte, the error is the same, but that is a refusal.
	isHealthCheck := errors.Is(err, errHealthCheck) && !evicted
	switch {
	case ctx.Err() != nil || errors.Is(err, gossip.ErrSelf) || isHealthCheck: // expected, so not reported
		_ = c.Close()
	case evicted:
		t.reportRefusal(c.RemoteAddr(), refusedHalfOpen, errLimit)
		_ = c.Close()
	case err != nil:
		t.reportRefusal(c.RemoteAddr(), reasonOf(err), err)
		_ = c.Close()
	case in.isForwarded():
		t.splice(c, in.sibling)
	default:
		t.markAuthenticated(c, in.secured)
		t.dispatch(ctx, c, in)
	}
}

// serverHandshake determines the protocol of an accepted connection, with the TLS handshake if TLS is enabled. If the
// connection is meant for a sibling, it connects to that sibling instead. The deadline that it sets also covers the hello.
func (t *Transport) serverHandshake(ctx context.Context, c *conn) (in inbound, err error) {
	if err := c.SetDeadline(time.Now().Add(t.cfg.Limits.HandshakeTimeout)); err != nil {
		return in, err
	}
	pre, err := t.readPreamble(c)
	if err != nil {
		return in, err
	}

	if t.isForSibling(pre) {
		sibling, err := t.forwardToSibling(ctx, c, pre)
		if err == nil {
			return inbound{sibling: sibling}, nil
		}
		in.forwardErr = err // go on: any watcher can serve gRPC, and a gossip peer is refused with this reason
	}

	replayed := &replayConn{conn: c, preamble: pre.bytes}
	if t.cfg.Identity.Plaintext() {
		in.secured, in.proto = replayed, pre.proto
		return in, nil
	}

	tlsConn := tls.Server(replayed, t.cfg.Identity.Server(nil, ProtoGossip, protoGRPC))
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		return in, err
	}
	in.secured, in.proto = tlsConn, tlsConn.ConnectionState().NegotiatedProtocol
	if in.proto != ProtoGossip && in.proto != protoGRPC {
		return in, refusalf(refusedProtocol, "connection without an ALPN protocol: want %s or %s", ProtoGossip, protoGRPC)
	}
	return in, nil
}

// answerHello reads and checks the peer's hello, and replies. The reply to a refused peer has the reason.
func (t *Transport) answerHello(c *conn, in inbound) (hello, error) {
	h, err := readHello(in.secured)
	if err == nil {
		err = t.checkHello(in, h)
	}
	if err == nil {
		err = t.admitGossip(c, gossip.ClusterOf(h.from), h.kind)
	}

	reply := helloReply{name: t.cfg.Name}
	switch {
	case err == nil:
		reply.code = codeOK
		reply.reason = t.checkDuplicate(c, h) // only a notice, if another process uses the peer's name
	case errors.Is(err, gossip.ErrSelf):
		reply.code = codeSelf
	case isAboutCertificate(err):
		reply.code = codeCertificate
		reply.reason = err.Error()
	default:
		reply.code = codeRefused
		reply.reason = err.Error()
	}

	_, writeErr := in.secured.Write(reply.encode())
	return h, cmp.Or(err, writeErr)
}

// checkHello checks that a hello's sender matches the peer's certificate, and that its target is this watcher. readHello
// has checked the form of both names.
func (t *Transport) checkHello(in inbound, h hello) error {
	cluster := gossip.ClusterOf(h.from)
	id, err := t.peerID(in.secured, cluster)
	if err != nil {
		return err
	}

	isForOtherMember := h.to != "" && h.to != t.cfg.Name
	switch {
	case id.Role != trust.Watcher:
		return refusalf(refusedRole, "certificate is %s: only watchers gossip", id)
	case id.Clusterset != t.id.Clusterset:
		return refusalf(refusedName, "certificate names clusterset %s, want %s", id.Clusterset, t.id.Clusterset)
	case id.Cluster != cluster:
		return refusalf(refusedName, "certificate names cluster %s, member name %s says %s", id.Cluster, h.from, cluster)
	case h.from == t.cfg.Name && h.instance == t.instance: // this process has dialed itself
		return &refusal{reason: refusedMember, err: gossip.ErrSelf}
	case h.from == t.cfg.Name:
		return refusalf(refusedMember, "another process has the same member name, %s: give each watcher its own", h.from)
	case isForOtherMember && in.forwardErr != nil:
		return refusalf(refusedMember, "this is %s, not %s (%w)", t.cfg.Name, h.to, in.forwardErr)
	case isForOtherMember:
		return refusalf(refusedMember, "this is %s, not %s", t.cfg.Name, h.to)
	}
	return nil
}

// dispatch hands an authenticated connection to the gRPC server or to gossip. For packets, it returns only when the
// connection has ended.
func (t *Transport) dispatch(ctx context.Context, c *conn, in inbound) {
	switch {
	case in.proto == protoGRPC:
		_ = in.secured.SetDeadline(time.Time{}) // a broken connection shows at the first read
		c.markEstablished("grpc")
		c.detach() // the gRPC server closes it
		t.handOver(ctx, c, in.secured, t.grpc.conns)
	case in.hello.kind == kindStream:
		c.markEstablished(kindStream.String())
		t.handOver(ctx, c, in.secured, t.streams)
	case in.hello.kind == kindPackets:
		c.markEstablished(kindPackets.String())
		t.servePackets(ctx, c, in.secured, in.hello)
	default: // kindIdentify needs only the reply to its hello
		_ = c.Close()
	}
}

// handOver queues a connection for package gossip or the gRPC server, which then must close it.
func (t *Transport) handOver(ctx context.Context, c *conn, secured net.Conn, queue chan<- net.Conn) {
	select {
	case queue <- secured:
		return
	case <-ctx.Done():
	case <-time.After(t.cfg.Limits.HandshakeTimeout):
		t.reportRefusal(c.RemoteAddr(), refusedLimit, errors.New("accept queue is full"))
	}
	_ = c.Close()
}

// servePackets adds a connection to its peer's link, which has that peer's connections and send queue. It then reads
// packets until the connection ends.
func (t *Transport) servePackets(ctx context.Context, c *conn, secured net.Conn, h hello) {
	packets := &packetConn{Conn: secured, base: c, dialer: new(h.process())}

	// Add the connection within withLink, so that an idle link is not removed in between.
	var l *link
	err := secured.SetDeadline(time.Time{})
	if err == nil {
		err = t.withLink(h.from, func(found *link) {
			l = found
			l.add(packets)
		})
	}
	if err != nil {
		t.reportRefusal(c.RemoteAddr(), refusedLimit, err)
		_ = c.Close()
		return
	}

	l.read(ctx, packets)
}
