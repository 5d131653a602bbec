package relay

import (
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"time"
)

// idleAfter closes a connection on which one direction is silent or stuck. Links have a heartbeat, and give up after 55 s.
const idleAfter = 2 * time.Minute

const bufferSize = 128 << 10

var buffers = sync.Pool{New: func() any { return new([bufferSize]byte) }}

// splice copies between a caller and its target until either ends, and closes both.
func (s *Server) splice(c *caller, target net.Conn) {
	if c.forwarded { // the sibling counts
		copyBoth(c.Conn, target, func(int) {})
		return
	}
	open, bytes := s.metrics.connections.WithLabelValues(c.cluster), s.metrics.bytes.WithLabelValues(c.cluster)
	open.Inc()
	defer open.Dec()
	copyBoth(c.Conn, target, func(n int) { bytes.Add(float64(n)) })
}

// copyBoth closes both connections when one direction ends. Neither links nor gRPC close only half.
func copyBoth(a, b net.Conn, count func(int)) {
	oneWay := func(to, from net.Conn) {
		defer a.Close()
		defer b.Close()
		for copyOnce(to, from, count) == nil {
		}
	}
	var back sync.WaitGroup
	back.Go(func() { oneWay(a, b) })
	oneWay(b, a)
	back.Wait()
}

// copyOnce waits for bytes and passes them on. An idle socket holds no buffer, whereas io.Copy would hold a pipe.
func copyOnce(to, from net.Conn, count func(int)) error {
	_ = from.SetReadDeadline(time.Now().Add(idleAfter))
	buffer, n, err := readWhenReady(from)
	if buffer != nil {
		defer buffers.Put(buffer)
	}
	if n <= 0 {
		return errors.Join(err, io.EOF)
	}
	count(n)
	_ = to.SetWriteDeadline(time.Now().Add(idleAfter))
	_, err = to.Write(buffer[:n])
	return err
}

func readWhenReady(from net.Conn) (buffer *[bufferSize]byte, n int, err error) {
	if lent, ok := from.(*lentConn); ok {
		from = lent.Conn
	}
	socket, ok := from.(syscall.Conn)
	if !ok {
		buffer = buffers.Get().(*[bufferSize]byte)
		n, err = from.Read(buffer[:])
		return buffer, n, err
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, 0, err
	}
	closed := raw.Read(func(fd uintptr) bool {
		buffer = buffers.Get().(*[bufferSize]byte)
		for err = syscall.EINTR; errors.Is(err, syscall.EINTR); {
			n, err = syscall.Read(int(fd), buffer[:])
		}
		if errors.Is(err, syscall.EAGAIN) {
			buffers.Put(buffer)
			buffer = nil
		}
		return buffer != nil
	})
	return buffer, n, errors.Join(closed, err)
}
