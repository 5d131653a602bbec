package proxy

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// socketBuffer bounds what the kernel holds in each direction for a client or server that stops reading. It is enough for
	// 10 Gbit/s within a cluster.
	socketBuffer = 128 << 10
	// probeInterval is how often a half-closed socket is examined. TCP keepalives find out whether its peer is gone.
	probeInterval = 5 * time.Second
	// maxSegment makes a frame fill one message of the multiplexer, which has a header of 12 bytes.
	maxSegment = 64<<10 - 12 - headerSize
)

// endpoint is a client's connection or one to a server: TCP, UDP or a flow.
type endpoint interface {
	io.ReadWriteCloser
	SetReadDeadline(time.Time) error
}

// socketSide is a connection to a client, a server or a plaintext gateway.
type socketSide struct {
	conn    net.Conn
	raw     syscall.RawConn // nil: conn is no socket of the system
	udp     bool
	dropped func() // counts a datagram that was not sent
	sentEnd atomic.Bool
}

func newSocketSide(conn net.Conn, udp bool, dropped func()) *socketSide {
	s := &socketSide{conn: conn, udp: udp, dropped: dropped}
	switch conn := conn.(type) {
	case *net.TCPConn:
		s.raw, _ = conn.SyscallConn()
	case *net.UDPConn:
		s.raw, _ = conn.SyscallConn()
	}
	return s
}

func (s *socketSide) receive(limit int) (chunk, error) {
	c, err := s.read(limit)
	// The kernel reports a reset only once. If that was to a write, the next read sees a regular end.
	if errors.Is(err, io.EOF) && !s.sentEnd.Load() && aborted(s.conn) && !s.sentEnd.Load() {
		err = syscall.ECONNRESET
	}
	return c, err
}

func (s *socketSide) read(size int) (c chunk, err error) {
	n := 0
	if s.udp {
		size = maxPayload
	}
	if s.raw == nil {
		c = newChunk(size)
		n, err = s.conn.Read(c[headerSize : headerSize+size])
	} else if closed := s.raw.Read(func(fd uintptr) bool {
		c = newChunk(size)
		for n, err = 0, syscall.EINTR; errors.Is(err, syscall.EINTR); {
			n, err = syscall.Read(int(fd), c[headerSize:headerSize+size])
		}
		if errors.Is(err, syscall.EAGAIN) {
			c.release()
			return false
		}
		return true
	}); closed != nil {
		return nil, closed
	}
	switch {
	case n > 0 || s.udp && err == nil:
		return c[:headerSize+n], nil
	case err == nil:
		err = io.EOF
	}
	c.release()
	return nil, err
}

func (s *socketSide) waitGone(done <-chan struct{}) error {
	for {
		select {
		case <-done:
			return nil
		case <-time.After(probeInterval):
		}
		if aborted(s.conn) && !s.sentEnd.Load() {
			return syscall.ECONNRESET
		}
	}
}

func (s *socketSide) send(c chunk) error {
	_, err := s.conn.Write(c.payload())
	if err != nil && s.udp {
		s.dropped()
		if !errors.Is(err, syscall.ECONNREFUSED) { // that one ends the flow, so that the next datagram finds another server
			return nil
		}
		s.abort()
	}
	return err
}

func (s *socketSide) sendEnd() error {
	s.sentEnd.Store(true)
	if half, ok := s.conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return s.conn.Close()
}

// sendReset closes regularly if the end was sent: a reset would discard the bytes that the kernel still has for the peer.
func (s *socketSide) sendReset() {
	if s.sentEnd.Load() {
		s.close()
	} else {
		s.abort()
	}
}

func (s *socketSide) limitSend(deadline time.Time) { _ = s.conn.SetWriteDeadline(deadline) }
func (s *socketSide) abort()                       { reset(s.conn) }

func (s *socketSide) close() {
	linger(s.conn, -1)
	_ = s.conn.Close()
}

// prepare sets up the socket of a client or server of this cluster. It is closed with a reset unless its connection ends
// regularly, also if this process is killed.
func prepare(c endpoint) {
	linger(c, 0)
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetReadBuffer(socketBuffer)
		limitUnsent(tcp, socketBuffer)
	}
}

// reset closes a connection so that its other end sees an error, not an end.
func reset(c endpoint) {
	linger(c, 0)
	_ = c.Close()
}

// linger says how the kernel closes a connection: with a reset after 0, regularly after -1.
func linger(c endpoint, sec int) {
	if tcp, ok := c.(interface{ SetLinger(sec int) error }); ok {
		_ = tcp.SetLinger(sec) // fails on a closed connection only
	}
}
