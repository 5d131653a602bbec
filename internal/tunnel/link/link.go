// Package link connects the tunnels of two clusters, and opens streams between them.
//
// A link is a TLS connection between two tunnels, and a stream is one client connection on a link. The package knows no
// routing, clients or servers: its caller names a cluster's addresses, and decides what a request gets. README.md describes
// the protocol.
package link

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/puzpuzpuz/xsync/v3"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
)

// The ALPN protocols of links. A process offers all that it speaks.
const (
	Proto       = "isthmus-tunnel/1" // one connection at a time on each link
	ProtoShared = "isthmus-tunnel/2" // streams on shared links
)

// Peer is an address of a cluster's tunnel. The local cluster needs no address.
type Peer struct {
	Cluster string
	Addr    string // host:port
	// Plain says that the cluster has no tunnel for this service. The address is that of the service's gateway, and gets the
	// client's bytes unencrypted.
	Plain bool
	// Via is the relay that has the address. Config.Relays connects through it.
	Via string
	// Incarnation is from the same record as the address. Peers that contradict each other in it share no link.
	Incarnation discovery.Incarnation
}

// Relays connects links through other clusters, and relays for them.
type Relays interface {
	// Dial returns a connection to the tunnel of a peer that has a Via.
	Dial(ctx context.Context, to Peer) (net.Conn, error)
	// Protocol is the ALPN protocol of the connections to the tunnel's port that Serve gets.
	Protocol() string
	// Serve takes over an authenticated connection, which may be the local cluster's, and the TCP connection below it. It
	// closes that or passes it to the tunnel's ServeLink before it returns, at the latest when ctx ends.
	Serve(ctx context.Context, secured *tls.Conn, raw net.Conn)
}

// Config is what a Set needs. Only Relays may be nil.
type Config struct {
	Identity  *trust.Identity
	Protocols []string // offered and accepted, the preferred one first
	Relays    Relays
	// IncarnationOf returns that of the cluster which has a name now. It must not wait.
	IncarnationOf func(cluster string) discovery.Incarnation
	// DialTCP connects to the address of a peer that is not reached through Relays.
	DialTCP func(ctx context.Context, address string) (net.Conn, error)
	// OnProtocol1 takes over a link that a Pool has dialled if the peer has selected protocol 1.
	OnProtocol1 func(*Link)

	HandshakeTimeout time.Duration // of an accepted link
	MaxStreams       int           // that a peer may open on one link
	Account          *account.Account

	// Links drain when Leaving ends, and new ones are closed after Ended. Spawn starts a goroutine, unless Ended has ended.
	Leaving, Ended context.Context
	Spawn          func(func()) bool

	Log   *slog.Logger
	Gauge *prometheus.GaugeVec // of open links, by direction and cluster
}

// Set is all links of a process, in both directions and both protocols.
type Set struct {
	Config
	pools *xsync.MapOf[string, []*Pool] // by cluster name, one for each incarnation; the slices are immutable

	mu    sync.Mutex
	links map[*Link]struct{}
}

// NewSet makes a Set. It starts nothing: run KeepTrust, and call Maintain.
func NewSet(cfg Config) *Set {
	return &Set{Config: cfg, pools: xsync.NewMapOf[string, []*Pool](), links: map[*Link]struct{}{}}
}

// Link is an authenticated connection between two tunnels, in either protocol.
type Link struct {
	*tls.Conn
	Peer     Peer            // without an address at the accepting end
	Drained  atomic.Bool     // the dialing end has no stream left, and has asked to close it
	accepted bool            // the peer has dialled it
	relayed  bool            // it passes through a relay
	retired  atomic.Bool     // see RetireRelayed and RetireAccepted
	changed  <-chan struct{} // closed when our certificate or the revocations have changed since the handshake
	expires  time.Time       // when the first of both certificates does
	untrack  func()
}

// track registers a link until it is closed.
func (set *Set) track(c *tls.Conn, direction string, peer Peer, relayed bool, changed <-chan struct{}) *Link {
	l := &Link{Conn: c, Peer: peer, accepted: direction == "in", relayed: relayed, changed: changed, expires: set.Identity.NotAfter()}
	if theirs := c.ConnectionState().PeerCertificates[0].NotAfter; theirs.Before(l.expires) {
		l.expires = theirs
	}
	open := set.Gauge.WithLabelValues(direction, peer.Cluster)
	open.Inc()
	l.untrack = sync.OnceFunc(func() {
		open.Dec()
		set.mu.Lock()
		defer set.mu.Unlock()
		delete(set.links, l)
	})
	set.mu.Lock()
	set.links[l] = struct{}{}
	set.mu.Unlock()
	if set.Ended.Err() != nil { // the owner has closed the others already
		_ = l.Close()
	}
	if l.IsStale() {
		set.checkTrust(l) // KeepTrust has not seen it
	}
	return l
}

// Close closes the connection at once. Frames say whether a connection has ended, so TLS need not.
func (l *Link) Close() error {
	l.untrack()
	return l.NetConn().Close()
}

// IsStale reports whether a link must take no new connection.
func (l *Link) IsStale() bool {
	select {
	case <-l.changed:
		return true
	default:
		return l.retired.Load() || time.Now().After(l.expires)
	}
}

// Protocol returns the ALPN protocol.
func (l *Link) Protocol() string { return l.ConnectionState().NegotiatedProtocol }

// Dial connects to a remote tunnel, and offers it some protocols.
func (set *Set) Dial(ctx context.Context, peer Peer, protocols ...string) (*Link, error) {
	changed := set.Identity.Changed()
	raw, err := set.dialPeer(ctx, peer)
	if err != nil {
		return nil, err
	}
	cfg := set.Identity.Client(func(id trust.ID) error {
		if id.Cluster != peer.Cluster {
			return fmt.Errorf("want cluster %s, got %s", peer.Cluster, id)
		}
		return checkRole(id)
	}, "tunnel."+peer.Cluster+"."+set.Identity.ID().Clusterset, protocols...)
	cfg.DynamicRecordSizingDisabled = true
	conn := tls.Client(&records{Conn: raw}, cfg)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		if errors.Is(err, context.DeadlineExceeded) {
			err = errors.New("TCP connects, but the TLS handshake hangs: check that the remote tunnel runs, and the path's MTU")
		}
		return nil, err
	}
	return set.track(conn, "out", peer, peer.Via != "" && peer.Via != peer.Cluster, changed), nil
}

func (set *Set) dialPeer(ctx context.Context, peer Peer) (net.Conn, error) {
	if peer.Via != "" && set.Relays != nil {
		return set.Relays.Dial(ctx, peer)
	}
	return set.DialTCP(ctx, peer.Addr)
}

// checkRole refuses agents: root on any node has their certificate.
func checkRole(id trust.ID) error {
	if id.Role != trust.Tunnel && id.Role != trust.Watcher {
		return fmt.Errorf("want a tunnel or a watcher, got %s", id)
	}
	return nil
}

// RefusesCertificate reports whether an error is the peer's TLS alert, which arrives after our side of the handshake.
func RefusesCertificate(err error) bool {
	return err != nil && strings.Contains(err.Error(), "bad certificate") // crypto/tls does not export its alerts
}

// WithoutPorts returns an error without the addresses of one connection, so that the log recognizes a repetition.
func WithoutPorts(err error) error {
	var op *net.OpError
	if errors.As(err, &op) {
		return op.Err
	}
	return err
}

// KeepTrust closes links when their peer is revoked, or no trusted CA vouches for it any more.
func (set *Set) KeepTrust() {
	for {
		changed := set.Identity.Changed()
		for _, l := range set.all() {
			set.checkTrust(l)
		}
		select {
		case <-set.Ended.Done():
			return
		case <-changed:
		}
	}
}

func (set *Set) checkTrust(l *Link) {
	if err := set.Identity.Trusts(l.ConnectionState()); err != nil {
		set.Log.Warn("link cut", "cluster", l.Peer.Cluster, "error", err)
		_ = l.Close()
	}
}

// CutWhere closes all links with the clusters that match, and so their streams.
func (set *Set) CutWhere(match func(cluster string) bool) {
	for _, l := range set.all() {
		if match(l.Peer.Cluster) {
			_ = l.Close()
		}
	}
}

// RetireRelayed replaces the links that may pass through a relay. Those that were accepted do not know which relay is theirs.
func (set *Set) RetireRelayed(relay string) {
	for _, l := range set.all() {
		if l.relayed && cmp.Or(l.Peer.Via, relay) == relay {
			l.retired.Store(true)
		}
	}
}

// RetireDialledVia replaces the links that this end has dialled through a relay.
func (set *Set) RetireDialledVia(relay string) {
	for _, l := range set.all() {
		if l.relayed && l.Peer.Via == relay {
			l.retired.Store(true)
		}
	}
}

// RetireAccepted drains the links that match, among those that peers have dialled.
func (set *Set) RetireAccepted(match func(*Link) bool) {
	for _, l := range set.all() {
		if l.accepted && match(l) {
			l.retired.Store(true)
		}
	}
}

// IsEmpty reports whether all links are closed.
func (set *Set) IsEmpty() bool { return len(set.all()) == 0 }

func (set *Set) all() []*Link {
	set.mu.Lock()
	defer set.mu.Unlock()
	return slices.Collect(maps.Keys(set.links))
}
