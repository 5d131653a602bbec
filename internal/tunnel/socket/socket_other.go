//go:build !linux

package socket

import "net"

// Aborted cannot tell a reset from an end on this system.
func Aborted(Conn) bool { return false }

func limitUnsent(c *net.TCPConn, bytes int) { _ = c.SetWriteBuffer(bytes) }

// AnswersKeepalive cannot ask the kernel on this system, so it fails closed.
func AnswersKeepalive(Conn) bool { return false }
