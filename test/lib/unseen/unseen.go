// Package unseen tests that a server does not see the checks of its port.
package unseen

import (
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

// Require runs a check against a listener on loopback several times, and fails the test if the listener could accept most of them.
// It allows a few, because the kernel completes the handshake of a process that is stopped for 200 ms.
func Require(t *testing.T, check func(port netip.AddrPort)) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()

	const checks = 10
	for range checks {
		check(netip.MustParseAddrPort(listener.Addr().String()))
	}

	// An ordinary client marks the end of the queue.
	client, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	for seen := 0; ; seen++ {
		conn, err := listener.Accept()
		require.NoError(t, err)
		conn.Close()
		if conn.RemoteAddr().String() == client.LocalAddr().String() {
			require.Less(t, seen, checks/2, "checks that the server has accepted")
			return
		}
	}
}
