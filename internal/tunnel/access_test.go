package tunnel_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/pki"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/watcher"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

const openService = `apiVersion: v1
kind: Service
metadata: {namespace: shop, name: orders, annotations: {isthmus.dev/export: "true"}}
spec: {clusterIP: 127.0.0.1, ports: [{port: %d}]}
`

// hub is the cluster east, which exports a service to all. It has a tunnel in its watcher, and one that streams from it.
type hub struct {
	t       *testing.T
	dir     string
	pki     pki.Dir
	gossip  string
	ports   [2]string // of the two tunnels
	http    string    // of the one that streams
	service uint16
	stop    func()
}

func newHub(t *testing.T) *hub {
	dir := t.TempDir()
	h := &hub{t: t, dir: dir, pki: pki.Dir(filepath.Join(dir, "pki")), gossip: freeport.Addr(t), ports: [2]string{freeport.Addr(t), freeport.Addr(t)}}
	require.NoError(t, h.pki.Init("prod", false))
	h.issue("east")
	h.service = newCluster(t, "east").server
	require.NoError(t, os.WriteFile(filepath.Join(dir, "east", "orders.yaml"), fmt.Appendf(nil, openService, h.service), 0o600))
	h.stop = h.watch("east", h.ports[0], h.gossip, "", "")
	h.http = freeport.Addr(t)
	s, err := tunnel.Open(tunnel.Options{
		Watchers: []string{h.gossip}, Files: h.files("east", trust.Tunnel), Listen: h.ports[1], HTTP: h.http, Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	go s.Run(ctx) // it takes 15 s to end, which the test does not wait for
	t.Cleanup(cancel)
	return h
}

func (h *hub) issue(cluster string) {
	_, err := h.pki.Issue(cluster, time.Hour)
	require.NoError(h.t, err)
	require.NoError(h.t, os.MkdirAll(filepath.Join(h.dir, cluster), 0o755))
}

func (h *hub) files(cluster string, role trust.Role) trust.Files {
	return trust.Files{Cert: h.pki.Cert(cluster, role), Key: h.pki.Key(cluster, role), CA: h.pki.CA()}
}

func (h *hub) identity(cluster string, role trust.Role) *trust.Identity {
	id, err := trust.Load(h.files(cluster, role), "")
	require.NoError(h.t, err)
	return id
}

func (h *hub) watch(cluster, port, gossip, join, more string) (stop func()) {
	file := filepath.Join(h.dir, cluster+".yaml")
	require.NoError(h.t, os.WriteFile(file, append(fmt.Appendf(nil, site, cluster, port, gossip, join, freeport.Addr(h.t)), more...), 0o600))
	c, err := config.Load(file)
	require.NoError(h.t, err)
	w, err := watcher.New(c, watcher.Options{Logger: slog.New(slog.DiscardHandler), Watcher: "w", AllowLoopback: true})
	require.NoError(h.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- w.Run(ctx) }()
	stop = sync.OnceFunc(func() { cancel(); <-ended })
	h.t.Cleanup(stop)
	return stop
}

func (h *hub) restart(more string) {
	h.stop()
	h.stop = h.watch("east", h.ports[0], h.gossip, "", more)
}

// join starts the watcher of another cluster.
func (h *hub) join(cluster string) (stop func()) {
	return h.watch(cluster, freeport.Addr(h.t), freeport.Addr(h.t), h.gossip, "")
}

// fixedRoute sends each connection to one address, whatever the table says.
type fixedRoute proxy.Peer

func (p fixedRoute) Route(proxy.Target, netip.Addr) []proxy.Peer {
	return []proxy.Peer{proxy.Peer(p)}
}

func (fixedRoute) Accept(string, proxy.Target) (proxy.Server, error) {
	return proxy.Server{}, os.ErrPermission
}

// clients returns the addresses at which a cluster's present certificate connects to each of the hub's tunnels.
func (h *hub) clients(cluster string) (addrs []string) {
	for _, port := range h.ports {
		route := fixedRoute{Cluster: "east", Addr: port}
		d, err := proxy.New(proxy.Config{Identity: h.identity(cluster, trust.Tunnel), Router: route, Gate: route})
		require.NoError(h.t, err)
		background(h.t, d.Run)
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(h.t, err)
		go d.Forward(l, proxy.Target{Service: "orders.shop", Port: h.service})
		addrs = append(addrs, l.Addr().String())
	}
	return addrs
}

func (h *hub) awaitReply(clients []string, want, why string) {
	h.t.Helper()
	for _, addr := range clients {
		wait.For(h.t, func(try wait.Try) { require.Equal(try, want, dialAndRead(h.t, addr)) }, why)
	}
}

func (h *hub) refuses(clients []string, why string) {
	h.t.Helper()
	for _, addr := range clients {
		require.Empty(h.t, dialAndRead(h.t, addr), why)
	}
}

const served = "hello east"

func TestOnlyMembersAreServed(t *testing.T) {
	t.Parallel()
	h := newHub(t)
	for _, cluster := range []string{"west", "partner", "stranger"} {
		h.issue(cluster)
	}
	west, partner := h.clients("west"), h.clients("partner")
	h.join("west")
	stopPartner := h.join("partner")
	h.awaitReply(west, served, "a member")
	h.awaitReply(partner, served, "a member")
	h.refuses(h.clients("stranger"), "it has a certificate, but never joined")

	retirement := replica.Retirement{Identity: h.identity("partner", trust.Watcher), Watcher: h.gossip}
	wait.For(t, func(try wait.Try) { _, err := retirement.Do(t.Context()); require.NoError(try, err) })
	h.awaitReply(partner, "", "retired")
	stopPartner()
	h.awaitStored("retired ")

	h.restart("import: {clusters: {deny: [partner, west]}}\n")
	h.join("partner") // it is in the pool until it learns that it is retired
	h.awaitStored("member west")
	h.awaitReply(west, served, "import decides what is accepted of a cluster, not what it may use")
	h.refuses(partner, "retired and denied, after a restart")
}

func (h *hub) awaitStored(text string) {
	h.t.Helper()
	wait.For(h.t, func(try wait.Try) {
		stored, _ := os.ReadFile(filepath.Join(h.dir, "state-east", "access"))
		require.Contains(try, string(stored), text)
	})
}

func TestRevokedClusterIsCutOff(t *testing.T) {
	t.Parallel()
	h := newHub(t)
	h.issue("partner")
	stolen, stop := h.clients("partner"), h.join("partner")
	h.awaitReply(stolen, served, "a member")
	var open []net.Conn
	for _, addr := range stolen {
		conn, err := net.Dial("tcp", addr)
		require.NoError(t, err)
		defer conn.Close()
		open = append(open, conn)
	}
	h.awaitReply(stolen, served, "these come after the open ones")

	record, courier, err := h.pki.Revoke(pki.IssuedSoFar("partner"))
	require.NoError(t, err)
	require.NoError(t, replica.Revoke(t.Context(), courier, h.gossip, record))
	for _, conn := range open {
		require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		_, err := io.ReadAll(conn)
		require.ErrorIs(t, err, syscall.ECONNRESET)
	}
	h.refuses(stolen, "revoked")

	stop()
	h.issue("partner")
	h.join("partner")
	h.awaitReply(h.clients("partner"), served, "new certificates work")
	h.refuses(stolen, "the old ones stay revoked")
}
