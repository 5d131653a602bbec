package transport

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

const (
	// batchSize is how many bytes of waiting packets leave in one write: a TLS
	// record. Nothing ever waits for a batch to fill.
	batchSize = 16 << 10

	// redialWindow is how long after the last packet for a peer a broken connection is
	// opened again before the next one: six heartbeats.
	redialWindow = time.Minute

	// maxLinks bounds the links per cluster, and so the member names that a cluster can send under, all of which
	// package gossip admits. For that reason a link outlives its last connection by Limits.IdleTimeout. 64 allow three
	// watchers to be replaced four times a minute.
	maxLinks = 64

	// Exponential backoff between dials. It resets after a stable connection.
	minBackoff = 250 * time.Millisecond
	maxBackoff = 15 * time.Second
)

// link holds the packet connections and the send queue of one peer. Packets use the newest connection, inbound or
// outbound, because that is the one that works after a restart. So simultaneous dials keep both connections, and a
// member that cannot be dialed still gets replies.
type link struct {
	t     *Transport
	name  string
	queue chan []byte
	wake  chan struct{} // capacity 1: conns changed, or there is a reason to dial

	mu         sync.Mutex
	addr       string // as last given; "" while only the peer has dialed
	conns      []*packetConn
	lastQueued time.Time // when a packet was last put
	lastClosed time.Time // when a connection last ended
	down       bool      // the last dial failed
	dialErr    error     // why, until there is a connection again
}

// withLink finds or creates a peer's link, and calls f while the link cannot be removed.
func (t *Transport) withLink(name string, f func(*link)) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || t.ctx == nil {
		return errNotRunning
	}
	l := t.links[name]
	if l == nil {
		if !t.linksOf.Enter(gossip.ClusterOf(name), maxLinks, gossip.MaxMembers) {
			return errLimit
		}
		l = &link{t: t, name: name, queue: make(chan []byte, t.cfg.Limits.Queue), wake: make(chan struct{}, 1)}
		t.links[name] = l
		ctx := t.ctx
		t.wg.Go(func() { l.run(ctx) })
	}
	f(l)
	return nil
}

func (l *link) signal() {
	wake.Notify(l.wake)
}

// enqueue queues a packet or drops it.
func (l *link) enqueue(b []byte, addr string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.addr, l.lastQueued = addr, time.Now()
	if len(l.conns) == 0 {
		defer l.signal()
		if l.down { // it would be old when the peer is back
			l.t.metrics.dropped.WithLabelValues(droppedUnreachable).Inc()
			return false
		}
	}
	select {
	case l.queue <- b:
		return true
	default:
		l.t.metrics.dropped.WithLabelValues(droppedQueue).Inc()
		return false
	}
}

// add creates a connection the one to write to. If there are too many, the oldest
// has to go.
func (l *link) add(c *packetConn) {
	if tcp, ok := c.base.Conn.(*net.TCPConn); ok {
		limit.SetUserTimeout(tcp, packetUserTimeout)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns = append(l.conns, c)
	if len(l.conns) > l.t.cfg.Limits.PacketConnsPerPeer {
		l.t.metrics.cut.WithLabelValues(cutOldest).Inc()
		_ = l.conns[0].base.Conn.Close() // its reader ends and does the rest
		l.conns = slices.Delete(l.conns, 0, 1)
	}
	l.down, l.dialErr = false, nil
	l.signal()
}

// remove closes a connection that has ended with an error, and forgets it. If its path is lost, the older connections go with it:
// they are idle, so each would take as long again to show whether it works. A dial is quicker.
func (l *link) remove(c *packetConn, cause error) {
	closing := []*packetConn{c}
	l.mu.Lock()
	if i := slices.Index(l.conns, c); i > 0 && isPathLost(cause) {
		closing = append(closing, l.conns[:i]...)
	}
	l.conns = slices.DeleteFunc(l.conns, func(o *packetConn) bool { return slices.Contains(closing, o) })
	l.lastClosed = time.Now()
	l.mu.Unlock()

	for _, o := range closing {
		_ = o.base.Close()
	}
	l.signal()
}

// isPathLost reports whether the kernel has given up on a connection. It returns ETIMEDOUT, or the last ICMP error if there was one.
func isPathLost(err error) bool {
	var errno syscall.Errno
	return errors.As(err, &errno) && errno != syscall.ECONNRESET && errno != syscall.EPIPE
}

// run is the only writer of the peer's connections, and dials if there is none. It
// ends with ctx, or when the link was not used for long.
func (l *link) run(ctx context.Context) {
	var next time.Time // no dial before
	var wait time.Duration
	for {
		l.mu.Lock()
		var c *packetConn
		var packets <-chan []byte
		var timer <-chan time.Time
		addr, wanted := l.addr, l.shouldDialLocked()
		switch {
		case len(l.conns) > 0:
			c, packets = l.conns[len(l.conns)-1], l.queue
		case wanted:
			timer = time.After(time.Until(next))
		default:
			l.down = false
			timer = time.After(time.Until(l.lastClosed.Add(l.t.cfg.Limits.IdleTimeout)))
		}
		l.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-l.wake:
		case b := <-packets:
			l.write(c, b)
		case <-timer:
			if !wanted {
				if l.removeIfIdle() {
					return
				}
				continue
			}
			if time.Since(next) > maxBackoff {
				wait = 0
			}
			if err := l.dial(ctx, addr); err != nil {
				l.dialFailed(err)
			}
			wait = min(max(minBackoff, 2*wait), maxBackoff)
			next = time.Now().Add(wait*3/4 + rand.N(wait/2))
		}
	}
}

// shouldDialLocked reports whether it is worth dialing the peer.
func (l *link) shouldDialLocked() bool {
	return l.addr != "" && time.Since(l.lastQueued) < redialWindow
}

// removeIfIdle removes the link unless it is in use. One that never had a connection is removed without waiting for
// IdleTimeout, because the peer may be fake.
func (l *link) removeIfIdle() bool {
	l.t.mu.Lock()
	defer l.t.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.conns) > 0 || l.shouldDialLocked() || time.Since(l.lastClosed) < l.t.cfg.Limits.IdleTimeout {
		return false
	}
	delete(l.t.links, l.name)
	l.t.linksOf.Leave(gossip.ClusterOf(l.name))
	return true
}

// dial opens a connection and starts its reader.
func (l *link) dial(ctx context.Context, addr string) error {
	dialing, cancel := context.WithTimeout(ctx, l.t.cfg.Limits.HandshakeTimeout)
	defer cancel()
	base, secured, err := l.t.dial(dialing, gossip.Peer{Name: l.name, Addr: addr}, kindPackets)
	if err != nil {
		return err
	}
	c := &packetConn{Conn: secured, base: base}
	l.add(c) // before its reader, which removes it when it ends
	if !l.t.spawn(func() { l.read(ctx, c) }) {
		l.remove(c, errNotRunning)
		return errNotRunning
	}
	return nil
}

// dialFailed drops the packets that wait: they would be old when the peer is back.
func (l *link) dialFailed(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.down, l.dialErr = true, err
	l.t.log.Info("peer not reached", "peer", l.name, "error", err)
	for len(l.queue) > 0 {
		<-l.queue
		l.t.metrics.dropped.WithLabelValues(droppedUnreachable).Inc()
	}
}

// unreachableFindings returns the remote clusters to which no connection is open, and none can be opened.
func (t *Transport) unreachableFindings() (all []finding.Finding) {
	t.mu.Lock()
	links := maps.Clone(t.links)
	t.mu.Unlock()

	connected, failed := map[string]bool{t.id.Cluster: true}, map[string]error{}
	for _, name := range slices.Sorted(maps.Keys(links)) { // so that the same watcher stands for its cluster each time
		l, cluster := links[name], gossip.ClusterOf(name)
		l.mu.Lock()
		connected[cluster] = connected[cluster] || len(l.conns) > 0
		failed[cluster] = cmp.Or(failed[cluster], l.dialErr)
		l.mu.Unlock()
	}

	for cluster, err := range failed {
		if err == nil || connected[cluster] {
			continue
		}
		f := finding.New(finding.ClusterUnreachable, "this cluster cannot connect to its watchers (%w)", err)
		f.Subject.Cluster = cluster
		f.Remedy = "allow TCP connections to one of its addresses, and check its load balancer. " +
			"If the addresses are wrong, correct gossip.advertise in " + cluster
		all = append(all, f)
	}
	return all
}

// batches are buffers for packets that leave together. Links don't keep their own,
// because most have nothing to send most of the time.
var batches = sync.Pool{New: func() any { return new([2 * batchSize]byte) }}

// write sends a packet and those behind it, without waiting for more.
func (l *link) write(c *packetConn, b []byte) {
	buffer := batches.Get().(*[2 * batchSize]byte)
	defer batches.Put(buffer)
	batch, packets := appendPacket(buffer[:0], b), 1
	for len(batch) < batchSize && len(l.queue) > 0 {
		batch = appendPacket(batch, <-l.queue)
		packets++
	}
	now, limits := time.Now(), &l.t.cfg.Limits
	err := errors.Join(c.SetWriteDeadline(now.Add(limits.WriteTimeout)), c.SetReadDeadline(now.Add(limits.IdleTimeout)))
	if err == nil {
		_, err = c.Write(batch)
	}
	if err != nil {
		l.t.metrics.dropped.WithLabelValues(droppedLost).Add(float64(packets))
		l.t.log.Debug("packets lost", "peer", l.name, "packets", packets, "error", err)
		l.remove(c, err)
		return
	}
	l.t.metrics.sent.Add(float64(packets))
}

// servePackets adds an accepted connection to its peer's link and reads it to its
// end.
func (t *Transport) servePackets(ctx context.Context, base *conn, secured net.Conn, h hello) {
	base.markEstablished(kindPackets.String())
	c := &packetConn{Conn: secured, base: base, dialer: new(h.process())}
	var l *link
	err := secured.SetDeadline(time.Time{})
	if err == nil {
		err = t.withLink(h.from, func(found *link) { l = found; l.add(c) })
	}
	if err != nil {
		t.refuse(base.RemoteAddr(), refusedLimit, err)
		_ = base.Close()
		return
	}
	l.read(ctx, c)
}
