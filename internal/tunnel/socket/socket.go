// Package socket sets up, examines and resets the sockets of the tunnel's clients and servers.
package socket

import (
	"io"
	"net"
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
