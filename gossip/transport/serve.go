package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// refusal is an error with its reason for the metric.
type refusal struct {
	reason string
	err    error
}

func (r *refusal) Error() string { return r.err.Error() }
func (r *refusal) Unwrap() error { return r.err }

func refused(reason, format string, args ...any) error {
	return &refusal{reason: reason, err: fmt.Errorf(format, args...)}
}

// inbound is an accepted connection after its handshake.
type inbound struct {
	conn       net.Conn // secured
	proto      string
	sibling    *conn // the connection to the sibling that it is forwarded to, or nil
	forwardErr error // why it could not be forwarded to its sibling
}

// errHealthCheck is a connection that ends before its first byte, as the TCP health checks of load balancers do.
var errHealthCheck = errors.New("connection closed without data")

// serve handles an accepted connection. leave releases its half-open slot.
func (t *Transport) serve(ctx context.Context, c *conn, leave func() (evicted bool)) {
	a, err := t.serverHandshake(ctx, c)
	var h hello
	switch {
	case err != nil || a.sibling != nil:
	case a.proto == ProtoGossip:
		h, err = t.handleHello(c, a)
	default:
		err = t.admitGRPC(c, a.conn)
	}
	evicted := leave()
	switch {
	case ctx.Err() != nil, errors.Is(err, gossip.ErrSelf), errors.Is(err, errHealthCheck) && !evicted:
		_ = c.Close()
		return
	case evicted:
		err = &refusal{reason: refusedHalfOpen, err: errLimit}
	}
	if err != nil {
		t.refuse(c.RemoteAddr(), reasonOf(err), err)
		_ = c.Close()
		return
	}
	if a.sibling != nil {
		t.splice(c, a.sibling)
		return
	}
	t.authenticated(c, a.conn)
	switch {
	case a.proto == protoGRPC:
		_ = a.conn.SetDeadline(time.Time{}) // a broken connection shows at the first read
		c.markEstablished("grpc")
		c.detach()
		t.deliverConn(ctx, c, t.grpc.conns, a.conn)
	case h.kind == kindStream:
		c.markEstablished(h.kind.String())
		t.deliverConn(ctx, c, t.streams, a.conn)
	case h.kind == kindPackets:
		t.servePackets(ctx, c, a.conn, h)
	default: // kindIdentify needs only the reply
		_ = c.Close()
	}
}

// deliverConn gives a connection to the pool or the gRPC server, which close it.
func (t *Transport) deliverConn(ctx context.Context, c *conn, to chan<- net.Conn, secured net.Conn) {
	select {
	case to <- secured:
		return
	case <-ctx.Done():
	case <-time.After(t.cfg.Limits.HandshakeTimeout):
		t.refuse(c.RemoteAddr(), refusedLimit, errors.New("accept queue is full"))
	}
	_ = c.Close()
}

// reasonOf returns the metric label of an error.
func reasonOf(err error) string {
	var r *refusal
	var untrusted *trust.RefusedError
	switch {
	case errors.As(err, &r):
		return r.reason
	case errors.As(err, &untrusted):
		return string(untrusted.Reason)
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return refusedTimeout
	case errors.Is(err, errHello):
		return refusedHello
	}
	return refusedTLS
}

// serverHandshake forwards an accepted connection if it is for a sibling. Otherwise it performs the TLS handshake, if
// enabled, and determines the protocol. Its deadline also covers the hello.
func (t *Transport) serverHandshake(ctx context.Context, c *conn) (a inbound, err error) {
	if err := c.SetDeadline(time.Now().Add(t.cfg.Limits.HandshakeTimeout)); err != nil {
		return a, err
	}
	o, err := t.readPreamble(c)
	if err != nil {
		return a, err
	}
	if a.sibling, a.forwardErr = t.forwardToSibling(ctx, c, o); a.sibling != nil {
		return a, nil
	}
	a.conn, a.proto = &replayConn{conn: c, preamble: o.bytes}, o.proto
	if t.cfg.Identity.Plaintext() {
		return a, nil
	}
	s := tls.Server(a.conn, t.cfg.Identity.Server(nil, ProtoGossip, protoGRPC))
	if err := s.HandshakeContext(ctx); err != nil {
		return a, err
	}
	a.conn, a.proto = s, s.ConnectionState().NegotiatedProtocol
	if a.proto != ProtoGossip && a.proto != protoGRPC {
		return a, refused(refusedProtocol, "connection without an ALPN protocol: want %s or %s", ProtoGossip, protoGRPC)
	}
	return a, nil
}

// handleHello reads the hello and answers it.
func (t *Transport) handleHello(base *conn, from inbound) (hello, error) {
	c := from.conn
	h, err := readHello(c)
	if err == nil {
		err = t.checkHello(from, h)
	}
	if err == nil {
		err = t.admitGossip(base, gossip.ClusterOf(h.from), h.kind)
	}
	a := helloReply{name: t.cfg.Name}
	switch {
	case errors.Is(err, gossip.ErrSelf):
		a.code = codeSelf
	case err != nil:
		a.code, a.reason = codeRefused, err.Error()
	default:
		a.reason = t.checkDuplicate(base, h)
	}
	if _, werr := c.Write(a.encode()); err == nil {
		err = werr
	}
	return h, err
}

// checkHello compares the hello, whose names readHello has checked, with the certificate
// and with ourselves.
func (t *Transport) checkHello(a inbound, h hello) error {
	cluster := gossip.ClusterOf(h.from)
	id, err := t.peerID(a.conn, cluster)
	switch {
	case err != nil:
		return err
	case id.Role != trust.Watcher:
		return refused(refusedRole, "certificate is %s: only watchers gossip", id)
	case id.Clusterset != t.id.Clusterset:
		return refused(refusedName, "certificate names clusterset %s, want %s", id.Clusterset, t.id.Clusterset)
	case id.Cluster != cluster:
		return refused(refusedName, "certificate names cluster %s, member name %s says %s", id.Cluster, h.from, cluster)
	case h.from == t.cfg.Name && h.instance == t.instance:
		return &refusal{reason: refusedMember, err: gossip.ErrSelf}
	case h.from == t.cfg.Name:
		return refused(refusedMember, "another process has the same member name, %s: give each watcher its own", h.from)
	case h.to != "" && h.to != t.cfg.Name && a.forwardErr != nil:
		return refused(refusedMember, "this is %s, not %s (%w)", t.cfg.Name, h.to, a.forwardErr)
	case h.to != "" && h.to != t.cfg.Name:
		return refused(refusedMember, "this is %s, not %s", t.cfg.Name, h.to)
	}
	return nil
}

// peerID returns the identity in a peer's certificate. Without TLS, the peer is taken to be a watcher of the cluster
// that it claims.
func (t *Transport) peerID(secured net.Conn, claims string) (trust.ID, error) {
	if s, ok := secured.(*tls.Conn); ok {
		return trust.PeerID(s.ConnectionState())
	}
	return trust.ID{Clusterset: t.id.Clusterset, Cluster: claims, Role: trust.Watcher}, nil
}

// grpcListener yields the port's gRPC connections.
type grpcListener struct {
	addr  net.Addr
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

// grpcBuffer is how many connections wait for the server's Accept.
const grpcBuffer = 64

// Accept waits for the next connection.
func (l *grpcListener) Accept() (net.Conn, error) {
	select {
	case <-l.done:
		return nil, net.ErrClosed
	case c := <-l.conns:
		return c, nil
	}
}

// Close ends Accept; the port itself stays open for gossip.
func (l *grpcListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return nil
}

func (l *grpcListener) Addr() net.Addr { return l.addr }

// closeAndDrain closes the listener and what waits in it.
func (l *grpcListener) closeAndDrain() {
	_ = l.Close() // gives no error
	for {
		select {
		case c := <-l.conns:
			_ = c.Close() // never accepted
		default:
			return
		}
	}
}
