package relay

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/pkg/dial"
	"github.com/isthmus-dns/isthmus/tunnel/relay/wire"
)

// This file has the caller's end of a request to a relay, a cluster that passes connections on to clusters which the caller
// cannot reach directly. Each request opens a TCP connection to the relay's tunnel, does mutual TLS, and gets one response.

// Stagger is the delay until the next address of a relay is tried beside one that has not responded. It applies to one
// round over a relay's addresses. Open uses the longer hedgeAfter, to repeat a whole attempt.
const Stagger = 500 * time.Millisecond

// Hop is an address of a relay's tunnel.
type Hop struct {
	Relay string // the cluster's name
	Addr  string // host:port
	// Incarnation tells the relay from other clusters that have had its name. The zero value accepts any of them.
	Incarnation discovery.Incarnation
}

// Client makes requests to relays.
type Client struct {
	Identity *trust.Identity
	// Dial opens a TCP connection, as Direct and Proxy.Dial do.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// Connect returns a connection to the tunnel of a cluster. The caller must authenticate the other end.
func (c *Client) Connect(ctx context.Context, via Hop, cluster string) (net.Conn, error) {
	return c.stream(ctx, via, &wire.Request{Operation: &wire.Request_Connect{Connect: cluster}})
}

// Watcher returns a connection to a watcher of the relay, which replicates the service table. The caller must authenticate it.
func (c *Client) Watcher(ctx context.Context, via Hop) (net.Conn, error) {
	return c.stream(ctx, via, &wire.Request{Operation: &wire.Request_Watcher{Watcher: true}})
}

// CheckAny returns the round-trip time to a cluster through the first of a relay's addresses that succeeds, or why it cannot be
// reached. The cluster may be the relay itself. Each call opens a connection, whereas a Checker keeps one.
func (c *Client) CheckAny(ctx context.Context, hops []Hop, cluster string) (time.Duration, error) {
	conn, err := c.requestAny(ctx, hops, &wire.Request{Operation: &wire.Request_Check{Check: cluster}})
	if err != nil {
		return 0, err
	}
	_ = conn.Close()
	return conn.roundTrip + fromMicros(conn.response.GetRttMicros()), nil
}

// requestAny races a request at all addresses of a relay.
func (c *Client) requestAny(ctx context.Context, hops []Hop, r *wire.Request) (*acceptedConn, error) {
	return dial.Race(ctx, len(hops), Stagger, func(ctx context.Context, i int) (*acceptedConn, error) {
		return c.request(ctx, hops[i], r)
	})
}

// Open connects to a relay over a path that may be slow, or end at a frozen replica. It calls attempt with i = 0, and starts a
// further attempt whenever the last one has taken hedgeAfter. So attempt runs concurrently, and must return when its ctx ends.
//
// Open returns the first connection that succeeds within setupTimeout. The further attempts only guard against silence: if
// attempt 0 fails, they are cancelled, and its error is the result.
func Open[C io.Closer](ctx context.Context, attempt func(ctx context.Context, i int) (C, error)) (C, error) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()

	var firstErr error
	conn, err := dial.Hedge(ctx, func(int) time.Duration { return hedgeAfter }, func(ctx context.Context, i int) (C, error) {
		conn, err := attempt(ctx, i)
		if i == 0 && err != nil {
			firstErr = err
			cancel()
		}
		return conn, err
	})
	if err != nil { // all attempts have returned, so firstErr is safe to read
		err = cmp.Or(firstErr, err)
	}
	return conn, err
}

// acceptedConn is a connection whose request was accepted.
type acceptedConn struct {
	net.Conn            // the TCP connection
	secured   *tls.Conn // has carried the request and the response
	via       Hop
	roundTrip time.Duration // between this client and the relay, as measured in the TLS handshake
	response  *wire.Response
}

// refusal is a relay's negative response.
type refusal struct{ relay, reason string }

func (r refusal) Error() string { return r.relay + ": " + r.reason }

// stream makes a request after which both ends abandon their TLS session. It returns the TCP connection, on which the relay then
// passes bytes unchanged.
func (c *Client) stream(ctx context.Context, via Hop, r *wire.Request) (net.Conn, error) {
	conn, err := c.request(ctx, via, r)
	if err != nil {
		return nil, err
	}
	return conn.Conn, nil
}

// request connects to a relay, and makes a request. A refusal is an error.
func (c *Client) request(ctx context.Context, via Hop, r *wire.Request) (*acceptedConn, error) {
	r = proto.CloneOf(r) // concurrent attempts share it
	r.RelayUid, r.RelayInstance = via.Incarnation.UID, via.Incarnation.Instance

	raw, err := c.Dial(ctx, via.Addr)
	if err != nil {
		return nil, err
	}

	records := &recordReader{Conn: raw} // keeps TLS from reading the relayed bytes that follow the response
	secured, err := Secure(ctx, records, via.Addr, c.tlsConfig(via))
	if err != nil {
		if strings.Contains(err.Error(), "no application protocol") { // crypto/tls does not export its alerts
			err = finding.New(finding.HandshakeFailed, "%s cannot relay at %s: use its tunnel's port", via.Relay, via.Addr)
		}
		return nil, err
	}

	conn := &acceptedConn{Conn: raw, secured: secured, via: via, roundTrip: min(records.roundTrip, maxRoundTrip)}
	if err := conn.exchangeRequest(ctx, r); err != nil {
		_ = raw.Close()
		return nil, err
	}
	return conn, nil
}

// exchangeRequest sends the connection's request, and reads c.response. It closes the connection if ctx ends first.
func (c *acceptedConn) exchangeRequest(ctx context.Context, r *wire.Request) error {
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	c.response = &wire.Response{}
	err := writeMessage(c.secured, r)
	if err == nil {
		err = readMessage(c.secured, c.response)
	}
	isInTime := stop()

	switch {
	case !isInTime:
		return fmt.Errorf("%s: no response: %w", c.via.Relay, ctx.Err())
	case err != nil && strings.Contains(err.Error(), "bad certificate"): // in TLS 1.3, that alert follows our side of the handshake
		return finding.New(finding.CertificateRefused, "%s: %w", c.via.Relay, withoutAddresses(err))
	case err != nil:
		return fmt.Errorf("%s: %w", c.via.Relay, withoutAddresses(err))
	}
	return refusalIn(c.response, c.via)
}

// refusalIn returns the refusal in a response, or nil. A remote cluster has written the text, so it is made printable.
func refusalIn(r *wire.Response, via Hop) error {
	if r.GetRefusal() == "" {
		return nil
	}
	return refusal{via.Relay, finding.Printable(r.GetRefusal())}
}

// tlsConfig sends the real host name as SNI, because firewalls and ingress proxies select by that.
func (c *Client) tlsConfig(via Hop) *tls.Config {
	host, _, _ := net.SplitHostPort(via.Addr)
	return c.Identity.Client(requireTunnelOf(via.Relay), host, Protocol)
}

// requireTunnelOf returns a check that accepts only the identities that a cluster's tunnel may have.
func requireTunnelOf(cluster string) func(trust.ID) error {
	return func(id trust.ID) error {
		hasTunnelRole := id.Role == trust.Tunnel || id.Role == trust.Watcher
		if id.Cluster != cluster || !hasTunnelRole {
			return fmt.Errorf("want the tunnel of %s, got %s", cluster, id)
		}
		return nil
	}
}

// Secure does a TLS handshake with a configuration of package trust, and closes the connection if that fails. Its error says if
// something on the path intercepts TLS.
func Secure(ctx context.Context, raw net.Conn, address string, cfg *tls.Config) (*tls.Conn, error) {
	conn := tls.Client(raw, cfg)
	err := conn.HandshakeContext(ctx)
	if err == nil {
		return conn, nil
	}
	_ = raw.Close()

	var untrusted *trust.RefusedError
	if errors.As(err, &untrusted) && untrusted.Peer == "" { // the certificate names no cluster
		return nil, finding.New(finding.HandshakeFailed,
			"a proxy or load balancer intercepts TLS to %s, with a certificate from %.100q: exempt that address",
			address, untrusted.Issuer)
	}
	return nil, fmt.Errorf("%s: TLS: %w", address, trust.HandshakeError(withoutAddresses(err)))
}
