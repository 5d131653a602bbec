package dial

import (
	"context"
	"net"
	"syscall"
)

// linkSegment keeps the packets of a link within 1,400 bytes, in both directions. VPNs and overlays between clusters often
// drop larger ones without an ICMP message.
const linkSegment = 1340

// Link connects to a remote cluster.
func Link(ctx context.Context, network, address string) (net.Conn, error) {
	return (&net.Dialer{Control: ClampSegments}).DialContext(ctx, network, address)
}

// ClampSegments is the net.Dialer.Control of Link.
func ClampSegments(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) {
		_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, linkSegment)
	})
}
