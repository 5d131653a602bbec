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
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay/wire"
)

// Stagger is the delay between the addresses of a relay.
const Stagger = 500 * time.Millisecond

// Hop is an address of a relay's tunnel.
type Hop struct {
	Relay string
	Addr  string // host:port
	// Incarnation is that of the relay. The zero value accepts any cluster of its name.
	Incarnation discovery.Incarnation
}

// Client makes requests to relays.
type Client struct {
	Identity *trust.Identity
	// Dial opens a TCP connection: Direct, or that of a Proxy.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// Connect returns a connection to the tunnel of a cluster. The caller must authenticate the other end.
func (c *Client) Connect(ctx context.Context, via Hop, cluster string) (net.Conn, error) {
	return c.stream(ctx, via, &wire.Request{Operation: &wire.Request_Connect{Connect: cluster}})
}

// Watcher returns a connection to a watcher of the relay. The caller must authenticate the other end.
func (c *Client) Watcher(ctx context.Context, via Hop) (net.Conn, error) {
	return c.stream(ctx, via, &wire.Request{Operation: &wire.Request_Watcher{Watcher: true}})
}

// Check returns the round-trip time to a cluster through a relay, which may be the relay itself, or why it cannot be reached.
func (c *Client) Check(ctx context.Context, via Hop, cluster string) (time.Duration, error) {
	return c.CheckAny(ctx, []Hop{via}, cluster)
}

// CheckAny is Check at the first of a relay's addresses that succeeds. Each call opens a connection, unlike those of a Checker.
func (c *Client) CheckAny(ctx context.Context, hops []Hop, cluster string) (time.Duration, error) {
	conn, err := c.requestAny(ctx, hops, &wire.Request{Operation: &wire.Request_Check{Check: cluster}})
	if err != nil {
		return 0, err
	}
	_ = conn.Close()
	return conn.roundTrip + micros(conn.response.GetRttMicros()), nil
}

func (c *Client) requestAny(ctx context.Context, hops []Hop, r *wire.Request) (*accepted, error) {
	return dial.Race(ctx, len(hops), Stagger, func(ctx context.Context, i int) (*accepted, error) { return c.request(ctx, hops[i], r) })
}

// Open connects to a relay over a path that may be slow, or end at a frozen replica. It starts further attempts beside a late one,
// until one succeeds or the first fails.
func Open[C io.Closer](ctx context.Context, attempt func(ctx context.Context, i int) (C, error)) (C, error) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	var first error
	conn, err := dial.Hedge(ctx, func(int) time.Duration { return hedgeAfter }, func(ctx context.Context, i int) (C, error) {
		conn, err := attempt(ctx, i)
		if i == 0 && err != nil {
			first = err
			cancel()
		}
		return conn, err
	})
	if err != nil { // all attempts have returned
		err = cmp.Or(first, err)
	}
	return conn, err
}

// accepted is a connection whose request was accepted.
type accepted struct {
	net.Conn  // TCP
	secured   *tls.Conn
	via       Hop
	roundTrip time.Duration // to the other end
	response  *wire.Response
}

// errNoProtocol says that the other end does not offer Protocol.
var errNoProtocol = errors.New("cannot relay")

// refusal is a relay's negative response.
type refusal struct{ relay, reason string }

func (r refusal) Error() string { return r.relay + ": " + r.reason }

func (c *Client) stream(ctx context.Context, via Hop, r *wire.Request) (net.Conn, error) {
	conn, err := c.request(ctx, via, r)
	if err != nil {
		return nil, err
	}
	return conn.Conn, nil
}

func (c *Client) request(ctx context.Context, via Hop, r *wire.Request) (*accepted, error) {
	r = proto.CloneOf(r) // concurrent attempts share it
	r.RelayUid, r.RelayInstance = via.Incarnation.UID, via.Incarnation.Instance

	raw, err := c.Dial(ctx, via.Addr)
	if err != nil {
		return nil, err
	}
	conn, records := &accepted{Conn: raw, via: via}, &recordReader{Conn: raw}
	if conn.secured, err = Secure(ctx, records, via.Addr, c.tlsConfig(via)); err != nil {
		if strings.Contains(err.Error(), "no application protocol") { // crypto/tls does not export its alerts
			err = fmt.Errorf("%s %w at %s: use its tunnel's port, and upgrade it if it is older", via.Relay, errNoProtocol, via.Addr)
		}
		return nil, err
	}
	conn.roundTrip = min(records.roundTrip, maxRoundTrip)
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	response := &wire.Response{}
	if err = writeMessage(conn.secured, r); err == nil {
		err = readMessage(conn.secured, response)
	}
	switch {
	case !stop():
		err = fmt.Errorf("%s: no response: %w", via.Relay, ctx.Err())
	case err != nil:
		err = fmt.Errorf("%s: %w", via.Relay, withoutAddresses(err))
	default:
		err = refusalIn(response, via)
	}
	if err != nil {
		_ = raw.Close()
		return nil, err
	}
	conn.response = response
	return conn, nil
}

func refusalIn(r *wire.Response, via Hop) error {
	if r.GetRefusal() == "" {
		return nil
	}
	return refusal{via.Relay, strings.Map(printable, r.GetRefusal())}
}

func printable(r rune) rune {
	if r < ' ' || r > '~' {
		return '?'
	}
	return r
}

// tlsConfig names the real host, because firewalls and ingress proxies select by that.
func (c *Client) tlsConfig(via Hop) *tls.Config {
	host, _, _ := net.SplitHostPort(via.Addr)
	return c.Identity.Client(tunnelOf(via.Relay), host, Protocol)
}

// tunnelOf accepts the identities that a cluster's tunnel may have.
func tunnelOf(cluster string) func(trust.ID) error {
	return func(id trust.ID) error {
		if id.Cluster != cluster || id.Role != trust.Tunnel && id.Role != trust.Watcher {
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
	if errors.As(err, &untrusted) && untrusted.Peer == "" {
		return nil, fmt.Errorf("a proxy or load balancer intercepts TLS to %s, with a certificate from %.100q: exempt that address", address, untrusted.Issuer)
	}
	return nil, fmt.Errorf("%s: TLS: %w", address, withoutAddresses(err))
}

// Applies reports whether connections to an address must go through Dial.
func (p Proxy) Applies(address string) bool {
	u, err := p.urlFor(address)
	return u != nil || err != nil
}
