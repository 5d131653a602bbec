package transport

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/transport/internal/duplicate"
)

const (
	// headerSize is the length of what goes before a packet on its connection: its
	// own length, in four bytes.
	headerSize = 4

	// readBuffer contains some dozen of the usual packets. A watcher has one for
	// each of a thousand peers.
	readBuffer = 4 << 10
)

var (
	errPacket  = errors.New("packet refused")
	errIdle    = errors.New("idle")
	errDropped = errors.New("packet dropped")
)

// packetConn is an established connection for packets, dialed or accepted.
type packetConn struct {
	net.Conn // TLS, or plain
	base     *conn
	dialer   *duplicate.Process // nil if we dialed: the reply to a hello does not identify the process
}

// WritePacket queues a packet for a peer, which must have a name. It never blocks. A
// packet that can't leave is dropped and counted.
func (t *Transport) WritePacket(b []byte, to gossip.Peer) (time.Time, error) {
	now := time.Now()
	if len(b) == 0 || len(b) > gossip.MaxPacket {
		return now, fmt.Errorf("packet of %d bytes, want 1 to %d", len(b), gossip.MaxPacket)
	}
	if _, _, err := gossip.SplitName(to.Name); err != nil {
		return now, err
	}
	queued := false
	err := t.withLink(to.Name, func(l *link) { queued = l.enqueue(b, to.Addr) })
	if err == nil && !queued {
		err = errDropped
	}
	return now, err
}

// appendPacket appends a packet as it goes over its connection.
func appendPacket(b, packet []byte) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(packet))), packet...)
}

// read delivers a connection's packets until it ends.
func (l *link) read(ctx context.Context, c *packetConn) {
	err := l.deliver(ctx, c)
	l.remove(c, err)
	switch {
	case errors.Is(err, errPacket):
		l.t.refuse(c.RemoteAddr(), refusedPacket, fmt.Errorf("%s: %w", l.name, err))
	case errors.Is(err, os.ErrDeadlineExceeded):
		l.t.refuse(c.RemoteAddr(), refusedTimeout, fmt.Errorf("%s: incomplete packet: %w", l.name, err))
	default:
		l.t.log.Debug("packet connection ended", "peer", l.name, "cause", err)
	}
}

func (l *link) deliver(ctx context.Context, c *packetConn) error {
	t, r := l.t, bufio.NewReaderSize(c, readBuffer)
	for {
		// write extends the deadline, too: a peer that only listens sends nothing.
		if err := c.SetReadDeadline(time.Now().Add(t.cfg.Limits.IdleTimeout)); err != nil {
			return err
		}
		head, err := r.Peek(headerSize)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return errIdle
		}
		if err != nil {
			return err
		}
		size := int(binary.BigEndian.Uint32(head))
		if size == 0 || size > gossip.MaxPacket {
			return fmt.Errorf("%w: %d bytes, want 1 to %d", errPacket, size, gossip.MaxPacket)
		}
		if err := t.throttle(ctx, gossip.ClusterOf(l.name), size); err != nil {
			return err
		}
		if err := c.SetReadDeadline(time.Now().Add(t.cfg.Limits.WriteTimeout)); err != nil {
			return err
		}
		_, _ = r.Discard(headerSize) // Peek has read it
		buf := make([]byte, size)
		if _, err := io.ReadFull(r, buf); err != nil {
			return err
		}
		t.metrics.received.Inc()
		if gossip.ClusterOf(l.name) != t.id.Cluster {
			t.heardRemote.Store(true)
		}
		if c.dialer != nil {
			t.duplicates.Observe(*c.dialer, c.base.remoteIP())
		}
		select {
		case t.packets <- gossip.Packet{Buf: buf, From: c.RemoteAddr(), Sender: l.name, At: time.Now()}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
