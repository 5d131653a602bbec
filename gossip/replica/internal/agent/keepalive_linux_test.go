package agent

import (
	"net"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// TestDeadNodeEndsConnection needs the kernel's timers, and so the real clock.
func TestDeadNodeEndsConnection(t *testing.T) {
	t.Parallel()
	watcher, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer watcher.Close()
	identity, err := trust.Insecure(trust.ID{Clusterset: "test", Cluster: "west", Role: trust.Agent})
	require.NoError(t, err)
	s, err := New(Config{Watchers: []string{watcher.Addr().String()}, Identity: identity, Table: discovery.NewTable()})
	require.NoError(t, err)

	conn, err := s.config.Dial(t.Context(), rpc.Peer{Addr: watcher.Addr().String()})
	require.NoError(t, err)
	defer conn.Close()
	accepted, err := watcher.AcceptTCP()
	require.NoError(t, err)
	defer accepted.Close()

	raw, err := accepted.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) {
		acceptNothing := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
		require.NoError(t, unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, acceptNothing))
	}))

	// gRPC would notice after 15 s.
	require.NoError(t, conn.SetReadDeadline(time.Now().Add(14*time.Second)))
	_, err = conn.Read(make([]byte, 1))
	require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
	require.ErrorIs(t, err, unix.ETIMEDOUT)
}
