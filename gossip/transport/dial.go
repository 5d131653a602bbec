package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/pkg/dial"
)

// This file opens connections to other watchers. A dial has three steps: TCP, TLS, and the hello.
// The functions at the end turn a failed step into an error for the operator. Errors made by
// finding.New also carry a code for `isthmus status`.

// dialed is an authenticated outbound connection.
type dialed struct {
	secured net.Conn // for reading and writing: TLS, or plain if TLS is disabled
	base    *conn    // the TCP connection below it
}

// Close closes the socket at once, without a TLS alert.
func (d dialed) Close() error { return d.base.Close() }

// Dial opens a stream to a peer. ctx bounds the dial, which waits until Run has been called.
func (t *Transport) Dial(ctx context.Context, to gossip.Peer) (net.Conn, error) {
	select {
	case <-t.started:
	case <-ctx.Done():
		return nil, errNotRunning
	}

	// The dial also ends when Run does.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(t.ctx, cancel)
	defer stop()

	d, err := t.dial(ctx, to, kindStream)
	return d.secured, err
}

// dial opens a connection of the given kind to any address of a peer. Errors name the peer.
func (t *Transport) dial(ctx context.Context, to gossip.Peer, k kind) (dialed, error) {
	// Another watcher of the local cluster is dialed directly, and not through the load balancer that it advertises.
	siblingAddr, isSibling := t.siblings.addr(to.Name)
	if isSibling {
		to.Addr = siblingAddr.String()
	}

	// dial.Watcher races all known addresses of the peer.
	d, err := dial.Watcher(ctx, t.cfg.Addresses, to.Name, to.Addr, func(ctx context.Context, addr string) (dialed, error) {
		return t.dialAddr(ctx, gossip.Peer{Name: to.Name, Addr: addr}, k)
	})
	t.recordDial(k, err)
	wasCanceled := errors.Is(ctx.Err(), context.Canceled) // says nothing about the address
	if !wasCanceled {
		t.recordHandshake(gossip.ClusterOf(to.Name), err)
	}

	if err != nil {
		if isSibling && !wasCanceled {
			t.siblings.forget(siblingAddr, err) // the next dial uses the advertised address
		}

		// If ctx has interrupted the handshake, err may be only an I/O timeout. Let the caller see the cause.
		if ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
			err = fmt.Errorf("%w: %w", ctx.Err(), err)
		}
		return dialed{}, err
	}

	d.base.markEstablished(k.String())
	t.markAuthenticated(d.base, d.secured)
	return d, nil
}

// dialAddr connects to one address: TCP, TLS, hello.
func (t *Transport) dialAddr(ctx context.Context, to gossip.Peer, k kind) (dialed, error) {
	c, err := t.connect(ctx, to.Addr)
	if err != nil {
		return dialed{}, fmt.Errorf("%s: %w", describePeer(to), err)
	}
	secured, name, err := t.clientHandshake(ctx, c, to, k)
	if err != nil {
		return dialed{}, err
	}

	// A peer without a name is a seed, an address from the configuration. Later dials can reach its cluster there too.
	if to.Name == "" && gossip.ClusterOf(name) != t.id.Cluster {
		t.cfg.Addresses.AddSeed(name, to.Addr)
	}
	return dialed{secured: secured, base: c}, nil
}

// recordDial counts the result of a dial, and remembers if we have refused the peer's certificate.
func (t *Transport) recordDial(k kind, err error) {
	result := "ok"
	if err != nil && !errors.Is(err, gossip.ErrSelf) {
		result = "error"
		t.recordRefusedCert(err)
	}
	t.metrics.dials.WithLabelValues(k.String(), result).Inc()
}

// connect opens a TCP connection.
func (t *Transport) connect(ctx context.Context, addr string) (*conn, error) {
	var d net.Dialer
	raw, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	return t.track(raw)
}

// clientHandshake does TLS and the hello on a connection, and closes it if they fail. It returns
// the name of the member that has replied.
func (t *Transport) clientHandshake(ctx context.Context, c *conn, to gossip.Peer, k kind) (secured net.Conn, name string, err error) {
	// When ctx ends, a deadline in the past interrupts all reads and writes.
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	secured, err = t.clientTLS(ctx, c, to)
	if err == nil {
		name, err = t.sendHello(secured, to, k)
	}
	wasInterrupted := !stop()
	if err == nil && wasInterrupted { // the handshake has succeeded, but the deadline makes the connection unusable
		err = ctx.Err()
	}

	if err != nil {
		_ = c.Close()
		return nil, "", fmt.Errorf("%s: %w", describePeer(to), err)
	}
	return secured, name, nil
}

// clientTLS does the TLS handshake. Only watchers of the wanted cluster may answer.
func (t *Transport) clientTLS(ctx context.Context, c *conn, to gossip.Peer) (net.Conn, error) {
	if t.cfg.Identity.Plaintext() {
		return c, nil
	}

	tlsConn := tls.Client(c, t.cfg.Identity.Client(t.peerAuthorizer(to), t.serverName(to), ProtoGossip))
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		return nil, explainHandshakeError(err)
	}
	if tlsConn.ConnectionState().NegotiatedProtocol != ProtoGossip {
		return nil, fmt.Errorf("peer does not speak %s", ProtoGossip)
	}
	return tlsConn, nil
}

// serverName returns the SNI that addresses a connection to one watcher:
// <watcher>.<cluster>.<clusterset>. A peer without a name gets none, and any watcher at its address answers.
func (t *Transport) serverName(to gossip.Peer) string {
	if to.Name == "" {
		return ""
	}
	return to.Name + "." + t.id.Clusterset
}

// peerAuthorizer returns the check of the identity in the certificate of a dialed peer.
func (t *Transport) peerAuthorizer(to gossip.Peer) func(trust.ID) error {
	return func(id trust.ID) error {
		if id.Role != trust.Watcher {
			return fmt.Errorf("want a watcher, got %s", id)
		}
		if cluster := gossip.ClusterOf(to.Name); to.Name != "" && id.Cluster != cluster {
			return fmt.Errorf("want cluster %s, got %s", cluster, id)
		}
		return nil
	}
}

// sendHello sends the hello, checks the reply, and returns the member name in the reply.
func (t *Transport) sendHello(secured net.Conn, to gossip.Peer, k kind) (name string, err error) {
	h := hello{kind: k, instance: t.instance, from: t.cfg.Name, to: to.Name}
	var reply helloReply
	if _, err = secured.Write(h.encode()); err == nil {
		reply, err = readHelloReply(secured)
	}
	if err != nil {
		return "", t.explainReplyError(secured, err)
	}

	id, err := t.peerID(secured, gossip.ClusterOf(reply.name))
	if err != nil {
		return "", err
	}
	switch {
	case gossip.ClusterOf(reply.name) != id.Cluster:
		return "", finding.New(finding.CertificateRefused, "answered by %s with a certificate of cluster %s", reply.name, id.Cluster)
	case reply.code == codeSelf:
		return "", gossip.ErrSelf
	case reply.refusesCertificate():
		return "", finding.New(finding.CertificateRefused, "refused by %s: %s", reply.name, reply.reason)
	case reply.code != codeOK:
		return "", fmt.Errorf("refused by %s: %s", reply.name, reply.reason)
	case to.Name != "" && reply.name != to.Name:
		return "", fmt.Errorf("answered by %s", reply.name)
	}

	// A successful reply may warn that another process uses our member name.
	t.duplicates.HandleNotice(reply.name, reply.reason)
	return reply.name, nil
}

func describePeer(p gossip.Peer) string {
	if p.Name == "" {
		return p.Addr
	}
	return p.Name + " at " + p.Addr
}

// explainHandshakeError gives an error its code, and adds the remedy to an ALPN mismatch. crypto/tls does not export its alerts, so
// that is recognized by its text.
func explainHandshakeError(err error) error {
	if isTLSAlert(err) && strings.Contains(err.Error(), "no application protocol") { // RFC 7301 section 3.2
		err = fmt.Errorf("peer is no watcher, or runs a newer version, which does not speak %s any more: then upgrade this cluster (%w)",
			ProtoGossip, err)
	}
	return trust.HandshakeError(err)
}

// explainReplyError explains why no reply to the hello has arrived. An alert means that the peer has refused our
// certificate, which in TLS 1.3 shows only after our side of the handshake. The error then names both issuers.
func (t *Transport) explainReplyError(secured net.Conn, err error) error {
	tlsConn, isTLS := secured.(*tls.Conn)
	if isTLS && errors.Is(err, io.EOF) {
		return fmt.Errorf("peer closed the connection without a reply (%w): if it runs another version, upgrade the older cluster", err)
	}
	if !isTLS || !isTLSAlert(err) {
		return err
	}

	// The TLS configuration below serves only to get our current certificate, so its arguments do not matter.
	ourIssuer, peerIssuer := "unknown", "unknown"
	if own, err := t.cfg.Identity.Client(nil, "").GetClientCertificate(nil); err == nil && own.Leaf != nil {
		ourIssuer = own.Leaf.Issuer.String()
	}
	if certs := tlsConn.ConnectionState().PeerCertificates; len(certs) > 0 {
		peerIssuer = certs[len(certs)-1].Issuer.String()
	}
	return finding.New(finding.CertificateRefused,
		"peer refused our certificate (%w): ours was issued by %q, its own by %q; check its log for the reason",
		err, ourIssuer, peerIssuer)
}

// isTLSAlert reports whether the peer has sent a TLS alert, which crypto/tls returns as a "remote error".
func isTLSAlert(err error) bool {
	var opErr *net.OpError
	return errors.As(err, &opErr) && opErr.Op == "remote error"
}
