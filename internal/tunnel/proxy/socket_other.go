//go:build !linux

package proxy

import "net"

// aborted cannot tell a reset from an end on this system.
func aborted(endpoint) bool { return false }

func limitUnsent(c *net.TCPConn, bytes int) { _ = c.SetWriteBuffer(bytes) }

// answersKeepalive cannot ask the kernel on this system, so it fails closed.
func answersKeepalive(endpoint) bool { return false }
