package simnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"
)

const (
	// window bounds the bytes of one direction that were written and not read.
	window = 256 << 10
	// turn is what a connection sends at a time on a path with a limited rate. The others get their turn in between.
	turn = 4 << 10
)

// Conn is one end of a connection. One goroutine at a time may read it, and one may write.
type Conn struct {
	host *Host
	peer *Conn
	addr *net.TCPAddr
	out  *path

	readable, writable          chan struct{}
	readDeadline, writeDeadline time.Time

	incoming []segment // in the order of arrival
	unread   int       // bytes in them
	departs  time.Time // when the last bytes written have left

	sentEnd, closed, resetOnClose bool
}

// segment is bytes, or how the direction ends.
type segment struct {
	data    []byte
	err     error
	arrives time.Time
}

func newConn(h, to *Host, addr *net.TCPAddr) *Conn {
	c := &Conn{host: h, addr: addr, out: h.net.path(h.site, to.site), readable: make(chan struct{}, 1), writable: make(chan struct{}, 1)}
	h.net.conns[c] = struct{}{}
	return c
}

// hasArrived reports whether an incoming segment is here. If it is only under way, due says until when.
func (c *Conn) hasArrived(s segment) (_ bool, due time.Time) {
	switch in := c.peer.out; {
	case in.Cut && s.arrives.After(in.cutAt):
		return false, time.Time{}
	case time.Now().Before(s.arrives):
		return false, s.arrives
	}
	return true, time.Time{}
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (n int, _ error) {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	for {
		if err := c.usable(c.readDeadline); err != nil {
			return 0, err
		}
		var due time.Time
		for ok := !c.host.frozen; ok && len(c.incoming) > 0 && n < len(b); {
			s := &c.incoming[0]
			if ok, due = c.hasArrived(*s); !ok || s.err != nil && n > 0 {
				break
			}
			if s.err != nil {
				return 0, s.err
			}
			copied := copy(b[n:], s.data)
			if n, s.data = n+copied, s.data[copied:]; len(s.data) == 0 {
				c.incoming = c.incoming[1:]
			}
		}
		if n > 0 || len(b) == 0 {
			if c.unread >= window {
				signal(c.peer.writable)
			}
			c.unread -= n
			return n, nil
		}
		c.host.net.wait(c.readable, sooner(due, c.readDeadline))
	}
}

// Write implements net.Conn.
func (c *Conn) Write(b []byte) (n int, _ error) {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	for n < len(b) {
		if err := c.usable(c.writeDeadline); err != nil {
			return n, err
		}
		var due time.Time
		if c.peer.closed && !c.host.frozen {
			var known bool
			if known, due = c.hasArrived(c.incoming[len(c.incoming)-1]); known {
				return n, &net.OpError{Op: "write", Err: syscall.EPIPE}
			}
		}
		switch {
		case c.sentEnd:
			return n, &net.OpError{Op: "write", Err: syscall.EPIPE}
		case c.host.frozen || c.peer.unread >= window:
			c.host.net.wait(c.writable, sooner(due, c.writeDeadline))
		case time.Now().Before(c.departs):
			c.host.net.wait(c.writable, sooner(c.departs, c.writeDeadline))
		default:
			size := min(len(b)-n, window-c.peer.unread)
			if p := c.out; p.Rate > 0 {
				size = min(size, turn)
				p.busyUntil = later(p.busyUntil, time.Now()).Add(time.Duration(size) * time.Second / time.Duration(p.Rate))
				c.departs = p.busyUntil
			}
			c.send(segment{data: bytes.Clone(b[n : n+size])})
			n += size
		}
	}
	return n, nil
}

func (c *Conn) usable(deadline time.Time) error {
	switch {
	case c.closed:
		return net.ErrClosed
	case !deadline.IsZero() && !time.Now().Before(deadline):
		return os.ErrDeadlineExceeded
	}
	return nil
}

func (c *Conn) send(s segment) {
	to := c.peer
	s.arrives = later(c.departs, time.Now()).Add(c.out.Delay)
	if len(to.incoming) > 0 {
		s.arrives = later(s.arrives, to.incoming[len(to.incoming)-1].arrives)
	} else {
		signal(to.readable)
	}
	to.incoming, to.unread = append(to.incoming, s), to.unread+len(s.data)
}

// CloseWrite ends the direction to the peer.
func (c *Conn) CloseWrite() error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	if c.closed {
		return net.ErrClosed
	}
	c.sentEnd = true
	c.send(segment{err: io.EOF})
	return nil
}

// Close resets the connection after SetLinger(0), or if it has unread bytes. That discards what has not left yet.
func (c *Conn) Close() error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	c.closeLocked()
	return nil
}

func (c *Conn) closeLocked() {
	if c.closed {
		return
	}
	end := io.EOF
	if c.resetOnClose || c.unread > 0 {
		end, c.departs = &net.OpError{Op: "read", Err: syscall.ECONNRESET}, time.Now()
		c.peer.incoming = slices.DeleteFunc(c.peer.incoming, func(s segment) bool { return s.arrives.After(c.departs.Add(c.out.Delay)) })
	}
	c.send(segment{err: end})
	c.closed = true
	delete(c.host.net.conns, c)
	for _, wake := range []chan struct{}{c.readable, c.writable, c.peer.readable, c.peer.writable} {
		signal(wake)
	}
}

// SetLinger is that of a net.TCPConn, for 0 and -1.
func (c *Conn) SetLinger(sec int) error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	c.resetOnClose = sec == 0
	return nil
}

// SetDeadline implements net.Conn.
func (c *Conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

// SetReadDeadline implements net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.set(&c.readDeadline, t, c.readable) }

// SetWriteDeadline implements net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error { return c.set(&c.writeDeadline, t, c.writable) }

func (c *Conn) set(deadline *time.Time, t time.Time, wake chan struct{}) error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	*deadline = t
	signal(wake)
	return nil
}

// LocalAddr implements net.Conn.
func (c *Conn) LocalAddr() net.Addr { return c.addr }

// RemoteAddr implements net.Conn.
func (c *Conn) RemoteAddr() net.Addr { return c.peer.addr }

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// sooner ignores a zero time.
func sooner(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
