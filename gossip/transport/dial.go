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

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
)

// dialed is an authenticated connection. Closing it closes the socket at once.
type dialed struct {
	*conn
	secured net.Conn
}

// dial opens a connection of a kind to any address of a peer, until ctx ends. Errors name
// the peer. To close the connection, close the *conn.
func (t *Transport) dial(ctx context.Context, to gossip.Peer, k kind) (*conn, net.Conn, error) {
	sibling, direct := t.siblings.addr(to.Name)
	if direct {
		to.Addr = sibling.String()
	}

	d, err := dial.Watcher(ctx, t.cfg.Addresses, to.Name, to.Addr, func(ctx context.Context, addr string) (dialed, error) {
		return t.dialAddr(ctx, gossip.Peer{Name: to.Name, Addr: addr}, k)
	})
	t.countDial(k, err)
	if err != nil {
		if direct && !errors.Is(ctx.Err(), context.Canceled) {
			t.siblings.forget(sibling, err) // the next dial uses the advertised address
		}
		if ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
			err = fmt.Errorf("%w: %w", ctx.Err(), err)
		}
		return nil, nil, err
	}

	d.markEstablished(k.String())
	t.authenticated(d.conn, d.secured)
	return d.conn, d.secured, nil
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

	if to.Name == "" && gossip.ClusterOf(name) != t.id.Cluster {
		t.cfg.Addresses.AddSeed(name, to.Addr)
	}
	return dialed{c, secured}, nil
}

func (t *Transport) countDial(k kind, err error) {
	result := "ok"
	if err != nil && !errors.Is(err, gossip.ErrSelf) {
		result = "error"
		t.recordRefusedCert(err)
	}
	t.metrics.dials.WithLabelValues(k.String(), result).Inc()
}

// Dial opens a stream to a peer until ctx ends. Before Run it waits.
func (t *Transport) Dial(ctx context.Context, to gossip.Peer) (net.Conn, error) {
	select {
	case <-t.started:
	case <-ctx.Done():
		return nil, errNotRunning
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.ctx, cancel)()
	_, secured, err := t.dial(ctx, to, kindStream)
	return secured, err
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
// the name of the member that answered.
func (t *Transport) clientHandshake(ctx context.Context, c *conn, to gossip.Peer, k kind) (secured net.Conn, name string, err error) {
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	secured, err = t.clientTLS(ctx, c, to)
	if err == nil {
		name, err = t.sendHello(secured, to, k)
	}
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		_ = c.Close()
		return nil, "", fmt.Errorf("%s: %w", describePeer(to), err)
	}
	return secured, name, nil
}

func describePeer(p gossip.Peer) string {
	if p.Name == "" {
		return p.Addr
	}
	return p.Name + " at " + p.Addr
}

// clientTLS does the TLS handshake. Only watchers of the wanted cluster may answer.
func (t *Transport) clientTLS(ctx context.Context, c *conn, to gossip.Peer) (net.Conn, error) {
	if t.cfg.Identity.Plaintext() {
		return c, nil
	}
	s := tls.Client(c, t.cfg.Identity.Client(t.peerAuthorizer(to), t.serverName(to), ProtoGossip))
	if err := s.HandshakeContext(ctx); err != nil {
		return nil, explainHandshakeError(err)
	}
	if p := s.ConnectionState().NegotiatedProtocol; p != ProtoGossip {
		return nil, fmt.Errorf("peer does not speak %s", ProtoGossip)
	}
	return s, nil
}

// serverName returns the SNI that addresses a connection to one watcher:
// <watcher>.<cluster>.<clusterset>.
func (t *Transport) serverName(to gossip.Peer) string {
	if to.Name == "" {
		return ""
	}
	return to.Name + "." + t.id.Clusterset
}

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

// sendHello sends the hello and returns the member name from the reply.
func (t *Transport) sendHello(c net.Conn, to gossip.Peer, k kind) (name string, err error) {
	h := hello{kind: k, instance: t.instance, from: t.cfg.Name, to: to.Name}
	var a helloReply
	if _, err = c.Write(h.encode()); err == nil {
		a, err = readHelloReply(c)
	}
	if err != nil {
		return "", t.explainReplyError(c, err)
	}
	id, err := t.peerID(c, gossip.ClusterOf(a.name))
	switch {
	case err != nil:
		return "", err
	case gossip.ClusterOf(a.name) != id.Cluster:
		return "", finding.New(finding.CertificateRefused, "answered by %s with a certificate of cluster %s", a.name, id.Cluster)
	case a.code == codeSelf:
		return "", gossip.ErrSelf
	case a.code != codeOK && strings.Contains(a.reason, "certificate"): // released peers send only a text
		return "", finding.New(finding.CertificateRefused, "refused by %s: %s", a.name, a.reason)
	case a.code != codeOK:
		return "", fmt.Errorf("refused by %s: %s", a.name, a.reason)
	case to.Name != "" && a.name != to.Name:
		return "", fmt.Errorf("answered by %s", a.name)
	}
	t.duplicates.HandleNotice(a.name, a.reason)
	return a.name, nil
}

// explainHandshakeError unwraps a certificate refusal, and explains an ALPN mismatch.
func explainHandshakeError(err error) error {
	var r *trust.RefusedError
	var alert *net.OpError
	switch {
	case errors.As(err, &r) && (r.Reason == trust.ReasonWrongIdentity || r.Reason == trust.ReasonInvitation): // the certificate is valid
		return r
	case r != nil:
		return finding.New(finding.CertificateRefused, "%w", r)
	case strings.Contains(err.Error(), "certificate"): // crypto/tls does not export its errors
		return finding.New(finding.CertificateRefused, "%w", err)
	case errors.As(err, &alert) && alert.Op == "remote error" && strings.Contains(err.Error(), "no application protocol"): // RFC 7301 section 3.2
		return fmt.Errorf("peer runs a newer version, which does not speak %s any more: upgrade this cluster (%w)", ProtoGossip, err)
	}
	return err
}

// explainReplyError adds both issuers to a bare alert: the peer has refused our
// certificate, which in TLS 1.3 shows only after our side of the handshake.
func (t *Transport) explainReplyError(c net.Conn, err error) error {
	var alert *net.OpError
	s, ok := c.(*tls.Conn)
	if ok && errors.Is(err, io.EOF) {
		return fmt.Errorf("peer closed the connection without a reply (%w): if it runs another version, upgrade the older cluster", err)
	}
	if !ok || !errors.As(err, &alert) || alert.Op != "remote error" { // so crypto/tls names an alert
		return err
	}
	ours, theirs := "unknown", "unknown"
	if own, err := t.cfg.Identity.Client(nil, "").GetClientCertificate(nil); err == nil && own.Leaf != nil {
		ours = own.Leaf.Issuer.String()
	}
	if certs := s.ConnectionState().PeerCertificates; len(certs) > 0 {
		theirs = certs[len(certs)-1].Issuer.String()
	}
	return finding.New(finding.CertificateRefused, "peer refused our certificate (%w): ours was issued by %q, its own by %q; check its log for the reason", err, ours, theirs)
}
