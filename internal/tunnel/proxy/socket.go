package proxy

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// probeInterval is how often a half-closed socket is examined. TCP keepalives find out whether its peer is gone.
const probeInterval = 5 * time.Second

// socketSide is a connection to a client, a server or a plaintext gateway.
type socketSide struct {
	conn    net.Conn
	raw     syscall.RawConn // nil: conn is no socket of the system
	udp     bool
	dropped func() // counts a datagram that was not sent
	sentEnd atomic.Bool

	recheck time.Time // before it, the peer cannot count as dead. Only isSilent uses it
	muting  sync.Mutex
	muted   bool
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

func (s *socketSide) Receive(limit int) (link.Chunk, error) {
	c, err := s.read(limit)
	// The kernel reports a reset only once. If that was to a write, the next read sees a regular end.
	if errors.Is(err, io.EOF) && !s.sentEnd.Load() && socket.Aborted(s.conn) && !s.sentEnd.Load() {
		err = syscall.ECONNRESET
	}
	return c, err
}

func (s *socketSide) read(size int) (c link.Chunk, err error) {
	n := 0
	if s.udp {
		size = link.MaxPayload
	}
	if s.raw == nil {
		c = link.NewChunk(size)
		n, err = s.conn.Read(c[link.HeaderSize : link.HeaderSize+size])
	} else if closed := s.raw.Read(func(fd uintptr) bool {
		c = link.NewChunk(size)
		for n, err = 0, syscall.EINTR; errors.Is(err, syscall.EINTR); {
			n, err = syscall.Read(int(fd), c[link.HeaderSize:link.HeaderSize+size])
		}
		if errors.Is(err, syscall.EAGAIN) {
			c.Release()
			return false
		}
		return true
	}); closed != nil {
		return nil, closed
	}
	switch {
	case n > 0 && link.HeaderSize+n <= link.SmallSize: // it may have to wait for its link
		defer c.Release()
		return append(link.NewChunk(n)[:0], c[:link.HeaderSize+n]...), nil
	case n > 0 || s.udp && err == nil:
		return c[:link.HeaderSize+n], nil
	case err == nil:
		err = io.EOF
	}
	c.Release()
	return nil, err
}

func (s *socketSide) WaitGone(done <-chan struct{}) error {
	for {
		select {
		case <-done:
			return nil
		case <-time.After(probeInterval):
		}
		if socket.Aborted(s.conn) && !s.sentEnd.Load() {
			return syscall.ECONNRESET
		}
	}
}

func (s *socketSide) Send(c link.Chunk) error {
	_, err := s.conn.Write(c.Payload())
	if err != nil && s.udp {
		s.dropped()
		if !errors.Is(err, syscall.ECONNREFUSED) { // that one ends the flow, so that the next datagram finds another server
			return nil
		}
		s.Abort()
	}
	return err
}

func (s *socketSide) SendEnd() error {
	s.sentEnd.Store(true)
	if half, ok := s.conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return s.conn.Close()
}

// SendReset closes regularly if the end was sent: a reset would discard the bytes that the kernel still has for the peer.
func (s *socketSide) SendReset() {
	if s.sentEnd.Load() {
		_ = s.Close()
	} else {
		s.Abort()
	}
}

func (s *socketSide) LimitSend(deadline time.Time) { _ = s.conn.SetWriteDeadline(deadline) }
func (s *socketSide) Abort()                       { socket.Reset(s.conn) }

func (s *socketSide) Close() error {
	s.muting.Lock()
	defer s.muting.Unlock()
	if s.muted { // the last bytes need acknowledgements
		socket.Mute(s.conn, false)
	}
	socket.Linger(s.conn, -1)
	return s.conn.Close()
}

// isSilent reports whether the peer counts as dead.
func (s *socketSide) isSilent() bool {
	if time.Now().Before(s.recheck) {
		return false
	}
	silence, missed := socket.Silence(s.conn)
	s.recheck = time.Now().Add(link.SilentAfter - silence)
	return missed && silence >= link.SilentAfter
}

// mute stops or resumes acknowledging the peer's packets.
func (s *socketSide) mute(muted bool) {
	s.muting.Lock()
	defer s.muting.Unlock()
	if s.muted != muted {
		s.muted = muted
		socket.Mute(s.conn, muted)
	}
}
