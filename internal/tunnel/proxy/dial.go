package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"syscall"

	"golang.org/x/time/rate"

	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
)

// dialer is the default of Config.Dial. All clients of a Service share the tunnel's ephemeral ports, and each stays in TIME_WAIT
// for a minute. The kernel's search for a free one takes milliseconds once half are used, and then fails. So at high rates the dialer
// binds ports itself, and Linux reuses a connection in TIME_WAIT. It binds only the upper half, because the kernel avoids those.
type dialer struct {
	first, count uint32        // of the ports that it binds; no count: the range is unknown
	automatic    *rate.Limiter // dials for which the kernel chooses the port
	lastPort     atomic.Uint32
}

func newDialer() *dialer {
	text, _ := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range") // empty on other systems
	var first, last uint32
	if _, err := fmt.Sscan(string(text), &first, &last); err != nil || last <= first {
		return &dialer{}
	}
	half := (last - first + 1) / 2
	return &dialer{first: last + 1 - half, count: half, automatic: rate.NewLimiter(rate.Limit(half)/4/60, int(half/4))}
}

// bindAttempts is how many ports are tried, because some belong to open connections.
const bindAttempts = 16

func (d *dialer) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	if network != "tcp" || d.count == 0 {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	unbound := func() (net.Conn, error) {
		return (&net.Dialer{ControlContext: prepareSocket}).DialContext(ctx, network, address)
	}
	if d.automatic.Allow() {
		if conn, err = unbound(); !isOutOfPorts(err) {
			return conn, err
		}
	}
	for range bindAttempts {
		bound := net.Dialer{ControlContext: prepareSocket, LocalAddr: &net.TCPAddr{Port: int(d.first + d.lastPort.Add(1)%d.count)}}
		if conn, err = bound.DialContext(ctx, network, address); !isOutOfPorts(err) {
			return conn, err
		}
	}
	return unbound()
}

func isOutOfPorts(err error) bool {
	return errors.Is(err, syscall.EADDRNOTAVAIL) || errors.Is(err, syscall.EADDRINUSE)
}

func isOutOfFiles(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// forProbe is the context key that marks the dials of a probe, which Config.Dial has no parameter for.
type forProbe struct{}

// prepareSocket lets a socket reuse a port, and hides a probe from the server unless it sends something.
func prepareSocket(ctx context.Context, _, _ string, c syscall.RawConn) error {
	if ctx.Value(forProbe{}) != nil {
		if err := dial.WithholdACK(c); err != nil {
			return err
		}
	}
	return c.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1) })
}
