package tunnel_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestTunnelWithPartialTable restarts a watcher while the remote cluster is unreachable, and then rolls out the tunnel.
func TestTunnelWithPartialTable(t *testing.T) {
	t.Parallel()
	h := newHub(t)
	h.awaitStatus("/readyz", http.StatusOK)
	h.east.Stop()
	require.NoError(t, os.WriteFile(filepath.Join(h.east.State, "clusters"), []byte("west\n"), 0o600))
	h.restart("import: {virtualIPs: never}\n") // so they are known without the remote records, as on Kubernetes

	// Replicas have the same ports at different addresses.
	_, port, _ := net.SplitHostPort(h.http)
	start := func(host, sibling string) string {
		address := net.JoinHostPort(host, port)
		h.startTunnel(address, net.JoinHostPort(sibling, "7947"))
		return address
	}
	await := func(address, want string) {
		wait.For(t, func(try wait.Try) {
			response, err := http.Get("http://" + address + "/readyz")
			require.NoError(try, err)
			defer response.Body.Close()
			text, _ := io.ReadAll(response.Body)
			require.Contains(try, fmt.Sprint(response.StatusCode, " ", string(text)), want)
		})
	}
	old := netip.MustParseAddrPort(h.http).Addr().String()
	await(start("127.0.0.11", old), "503 the watchers lack the records of remote clusters, which the tunnel Pod "+old)
	await(start("127.0.0.12", "127.0.0.11"), "200 ok")
	await(start("127.0.0.13", "127.0.0.14"), "200 ok")
}
