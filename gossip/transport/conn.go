package transport

import (
	"context"
	"crypto/tls"
	"math"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/limit"
)

// keepAlive detects dead peers: three probes 15 s apart, after 15 s idle. userTimeout does the same while data is
// unacknowledged, where TCP would retry for 15 minutes (RFC 5482).
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 15 * time.Second, Count: 3}

const userTimeout = 20 * time.Second

// packetUserTimeout replaces userTimeout for packets, which wait meanwhile although another address may work. It allows three
// retransmissions at a round trip of 300 ms, and a false alarm costs a handshake and the packets in flight, which anti-entropy repairs.
const packetUserTimeout = 4 * time.Second

// conn is a TCP connection that the Transport counts, and closes on shutdown.
type conn struct {
	net.Conn
	t          *Transport
	roots      any                      // trusted when the connection began
	tls        atomic.Pointer[tls.Conn] // once the peer is authenticated
	closeHooks []func()                 // guarded by t.mu, as t.open, where it is until it is closed
}

// track registers a TCP connection, or closes it if Run has ended.
func (t *Transport) track(raw net.Conn) (*conn, error) {
	if tcp, ok := raw.(*net.TCPConn); ok {
		_ = tcp.SetKeepAliveConfig(keepAlive) // a system without it finds the dead later
		limit.SetUserTimeout(tcp, userTimeout)
	}
	c := &conn{Conn: raw, t: t, roots: t.cfg.Identity.Roots()}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended {
		_ = raw.Close()
		return nil, errNotRunning
	}
	t.open[c] = true
	return c, nil
}

// detach creates the receiver of the connection responsible for closing it. It still counts against the limits.
func (c *conn) detach() {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if _, ok := c.t.open[c]; ok {
		c.t.open[c] = false
	}
}

// onClose calls f when the connection is closed, at once if it is already.
func (c *conn) onClose(f func()) {
	c.t.mu.Lock()
	_, open := c.t.open[c]
	if open {
		c.closeHooks = append(c.closeHooks, f)
	}
	c.t.mu.Unlock()
	if !open {
		f()
	}
}

// markEstablished counts the connection under its kind until it is closed.
func (c *conn) markEstablished(kind string) {
	g := c.t.metrics.conns.WithLabelValues(kind)
	g.Inc()
	c.onClose(g.Dec)
}

// Close closes the connection and calls what onClose was given, once.
func (c *conn) Close() error {
	c.t.mu.Lock()
	_, open := c.t.open[c]
	delete(c.t.open, c)
	c.t.mu.Unlock()
	if !open {
		return nil
	}
	for _, f := range c.closeHooks {
		f()
	}
	return c.Conn.Close()
}

// remoteIP returns the peer's address without its port.
func (c *conn) remoteIP() netip.Addr {
	tcp, _ := c.RemoteAddr().(*net.TCPAddr)
	return tcp.AddrPort().Addr().Unmap()
}

// closeWrite ends our direction. The other one goes on.
func (c *conn) closeWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Close()
}

func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.t.metrics.bytesIn.Add(float64(n))
	return n, err
}

func (c *conn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.t.metrics.bytesOut.Add(float64(n))
	return n, err
}

// localWriteBuffer bounds the kernel's send buffer for a client in the local cluster, which counts against the
// container's memory. Linux doubles it. Only distant clients need the default of 4 MiB.
const localWriteBuffer = 64 << 10

// packetCost is added to the length of a packet when bytes are counted, because a
// short one costs a signature check, too.
const packetCost = 4 << 10

// throttle waits until a cluster may send a packet of the given size. The connection is not read meanwhile, so TCP
// applies backpressure. Local watchers are exempt, because they relay all updates to each other.
func (t *Transport) throttle(ctx context.Context, cluster string, size int) error {
	if cluster == t.id.Cluster {
		return nil
	}
	waited, err := t.bytes.Wait(ctx, cluster, size+packetCost)
	if waited > 0 {
		t.metrics.slowed.Add(waited.Seconds())
		t.log.Warn("cluster exceeds its gossip rate limit and is throttled", "cluster", cluster)
	}
	return err
}

// acquireSlot counts a connection against a named limit until it is closed. It fails if `most` are open already.
func (t *Transport) acquireSlot(c *conn, what string, most int) error {
	if !t.slots.Enter(what, most, math.MaxInt) {
		return refused(refusedShare, "too many %s: at most %d are allowed", what, most)
	}
	c.onClose(func() { t.slots.Leave(what) })
	return nil
}

// admitGossip counts the connection of a member for its cluster.
func (t *Transport) admitGossip(c *conn, cluster string, k kind) error {
	l := &t.cfg.Limits
	switch k {
	case kindPackets:
		return t.acquireSlot(c, "packet connections of cluster "+cluster, l.PacketConns)
	case kindStream:
		if !t.newStreams.Allow(cluster) {
			return refused(refusedRate, "cluster %s opens streams too fast", cluster)
		}
		if err := t.acquireSlot(c, "streams of cluster "+cluster, l.StreamsPerCluster); err != nil {
			return err
		}
		return t.acquireSlot(c, "streams", l.Streams)
	}
	return nil // kindIdentify gets only the reply
}

// admitGRPC counts a gRPC connection. Agents share one certificate, so they are counted per node: otherwise one
// compromised node could take all slots.
func (t *Transport) admitGRPC(c *conn, secured net.Conn) error {
	l := &t.cfg.Limits
	id, err := t.peerID(secured, t.id.Cluster)
	if err != nil {
		return err
	}
	if id.Cluster != t.id.Cluster {
		return t.acquireSlot(c, "gRPC connections of cluster "+id.Cluster, l.GRPC)
	}
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		_ = tcp.SetWriteBuffer(localWriteBuffer) // fails on a closed connection only
	}
	if err := t.acquireSlot(c, "gRPC connections from "+limit.NodeOf(c.RemoteAddr()).String(), l.OwnGRPCPerNode); err != nil {
		return err
	}
	return t.acquireSlot(c, "gRPC connections of the local cluster", l.OwnGRPC)
}
