package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// link is an authenticated connection between two tunnels, in either protocol.
type link struct {
	*tls.Conn
	peer    Peer            // without an address at the accepting end
	changed <-chan struct{} // closed when our certificate or the revocations have changed since the handshake
	expires time.Time       // when the first of both certificates does
	untrack func()
}

// track registers a link until it is closed.
func (t *Tunnel) track(c *tls.Conn, direction string, peer Peer, changed <-chan struct{}) *link {
	l := &link{Conn: c, peer: peer, changed: changed, expires: t.cfg.Identity.NotAfter()}
	if theirs := c.ConnectionState().PeerCertificates[0].NotAfter; theirs.Before(l.expires) {
		l.expires = theirs
	}
	open := t.metrics.links.WithLabelValues(direction, peer.Cluster)
	open.Inc()
	l.untrack = sync.OnceFunc(func() {
		open.Dec()
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.links, l)
	})
	t.mu.Lock()
	t.links[l] = struct{}{}
	t.mu.Unlock()
	if t.ended.Err() != nil { // stop has not seen it
		_ = l.Close()
	}
	if l.isStale() {
		t.checkTrust(l) // nor has keepTrust
	}
	return l
}

// Close closes the connection at once. Frames say whether a connection has ended, so TLS need not.
func (l *link) Close() error {
	l.untrack()
	return l.NetConn().Close()
}

// isStale reports whether a link must take no new connection.
func (l *link) isStale() bool {
	select {
	case <-l.changed:
		return true
	default:
		return time.Now().After(l.expires)
	}
}

func (l *link) protocol() string { return l.ConnectionState().NegotiatedProtocol }

// dialLink connects to a remote tunnel, and offers it some protocols.
func (t *Tunnel) dialLink(ctx context.Context, peer Peer, protocols ...string) (*link, error) {
	changed := t.cfg.Identity.Changed()
	raw, err := t.dialPeer(ctx, peer)
	if err != nil {
		return nil, err
	}
	cfg := t.cfg.Identity.Client(func(id trust.ID) error {
		if id.Cluster != peer.Cluster {
			return fmt.Errorf("want cluster %s, got %s", peer.Cluster, id)
		}
		return checkRole(id)
	}, "tunnel."+peer.Cluster+"."+t.id.Clusterset, protocols...)
	cfg.DynamicRecordSizingDisabled = true
	conn := tls.Client(&records{Conn: raw}, cfg)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		if errors.Is(err, context.DeadlineExceeded) {
			err = errors.New("TCP connects, but the TLS handshake hangs: check the path's MTU")
		}
		return nil, err
	}
	return t.track(conn, directionOut, peer, changed), nil
}

func (t *Tunnel) dialPeer(ctx context.Context, peer Peer) (net.Conn, error) {
	if peer.Via != "" && t.cfg.Relays != nil {
		return t.cfg.Relays.Dial(ctx, peer)
	}
	return t.dialChecked(ctx, t.dialRemote, "tcp", peer.Addr, true)
}

// checkRole refuses agents: root on any node has their certificate.
func checkRole(id trust.ID) error {
	if id.Role != trust.Tunnel && id.Role != trust.Watcher {
		return fmt.Errorf("want a tunnel or a watcher, got %s", id)
	}
	return nil
}

// refusesCertificate reports whether an error is the peer's TLS alert, which arrives after our side of the handshake.
func refusesCertificate(err error) bool {
	return err != nil && strings.Contains(err.Error(), "bad certificate") // crypto/tls does not export its alerts
}

// withoutPorts returns an error without the addresses of one connection, so that the log recognizes a repetition.
func withoutPorts(err error) error {
	var op *net.OpError
	if errors.As(err, &op) {
		return op.Err
	}
	return err
}

// keepTrust closes links when their peer is revoked, or no trusted CA vouches for it any more.
func (t *Tunnel) keepTrust() {
	for {
		changed := t.cfg.Identity.Changed()
		for _, l := range t.openLinks() {
			t.checkTrust(l)
		}
		select {
		case <-t.ended.Done():
			return
		case <-changed:
		}
	}
}

func (t *Tunnel) checkTrust(l *link) {
	if err := t.cfg.Identity.Trusts(l.ConnectionState()); err != nil {
		t.log.Warn("link cut", "cluster", l.peer.Cluster, "error", err)
		_ = l.Close()
	}
}

// Cut closes all links with a cluster, and the connections on them. New ones are up to the Router and the Gate.
func (t *Tunnel) Cut(cluster string) { t.CutWhere(func(c string) bool { return c == cluster }) }

// CutWhere is Cut for all clusters that match.
func (t *Tunnel) CutWhere(match func(cluster string) bool) {
	for _, l := range t.openLinks() {
		if match(l.peer.Cluster) {
			_ = l.Close()
		}
	}
}

func (t *Tunnel) openLinks() []*link {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.links))
}
