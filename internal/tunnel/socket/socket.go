// Package socket sets up, examines and resets the sockets of the tunnel's clients and servers.
package socket

import (
	"errors"
	"io"
	"net"
	"syscall"
	"time"
)

// socketBuffer bounds what the kernel holds in each direction for a client or server that stops reading. It is enough for
// 10 Gbit/s within a cluster.
const socketBuffer = 128 << 10

// Conn is a client's connection or one to a server: TCP, UDP or a flow.
type Conn interface {
	io.ReadWriteCloser
	SetReadDeadline(time.Time) error
}

// Prepare sets up the socket of a client or server of this cluster. It is closed with a reset unless its connection ends
// regularly, also if this process is killed.
func Prepare(c Conn) {
	Linger(c, 0)
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetReadBuffer(socketBuffer)
		limitUnsent(tcp, socketBuffer)
	}
}

// LimitUnsent bounds the bytes that wait in the kernel beyond those in flight. It looks below TLS and other wrappers.
func LimitUnsent(c net.Conn, bytes int) {
	switch c := c.(type) {
	case *net.TCPConn:
		limitUnsent(c, bytes)
	case interface{ NetConn() net.Conn }:
		LimitUnsent(c.NetConn(), bytes)
	}
}

// Watch makes the kernel probe a server soon enough for Silence. It gives up after 150 s, as with Go's defaults.
func Watch(c Conn) {
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 2 * time.Second, Count: 73})
	}
}

// Reset closes a connection so that its other end sees an error, not an end.
func Reset(c Conn) {
	Linger(c, 0)
	_ = c.Close()
}

// Linger says how the kernel closes a connection: with a reset after 0, regularly after -1.
func Linger(c Conn, sec int) {
	if tcp, ok := c.(interface{ SetLinger(sec int) error }); ok {
		_ = tcp.SetLinger(sec) // fails on a closed connection only
	}
}

// Peek waits until isEnough accepts the first bytes of a TCP connection, and leaves them there. It returns fewer if the peer sends no
// more, and at most limit. It returns nil for other connections.
func Peek(c Conn, limit int, isEnough func([]byte) bool) ([]byte, error) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return nil, nil
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil, err
	}

	first, n := make([]byte, limit), 0
	err = raw.Read(func(fd uintptr) bool {
		isLast := hasPeerClosed(fd) // before the bytes are looked at, so that none can follow them

		var failure error
		n, _, failure = syscall.Recvfrom(int(fd), first, syscall.MSG_PEEK)
		if n < 1 {
			return !errors.Is(failure, syscall.EAGAIN)
		}
		return isLast || n == limit || isEnough(first[:n])
	})
	if err == nil && n < 1 {
		err = io.EOF
	}
	return first[:max(n, 0)], err
}
