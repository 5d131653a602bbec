package tunnel_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
	"github.com/pires/go-proxyproto"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/agent"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/pki"
	"github.com/isthmus-dns/isthmus/internal/watcher"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

const site = `clusterset: prod
cluster: %[1]s
source: {manifests: {dir: %[1]s}}
expose: tunnel
tunnel: {listen: %[2]s}
gossip: {listen: %[3]s, join: [%[4]s]}
tls: {cert: pki/%[1]s-watcher.crt, key: pki/%[1]s-watcher.key, ca: pki/ca.crt}
health: {interval: 1s, timeout: 500ms}
state: state-%[1]s
http: %[5]s
`

const orders = `apiVersion: v1
kind: Service
metadata: {namespace: shop, name: orders, annotations: {isthmus.dev/export: "true", isthmus.dev/clients: west, isthmus.dev/proxy-protocol: v2}}
spec: {clusterIP: 127.0.0.1, ports: [{port: %[1]d}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: shop, name: orders-1, labels: {kubernetes.io/service-name: orders}}
addressType: IPv4
ports: [{port: %[1]d}]
endpoints: [{addresses: [127.0.0.1]}]
`

const agentCorefile = `global:%s {
    bind 127.0.0.1
    isthmus {
        watcher %s
        tls pki/west-agent.crt pki/west-agent.key pki/ca.crt
    }
}
`

// background runs something until the test ends.
func background(t *testing.T, run func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-ended)
	})
}

// TestWithoutKubernetes: two clusters on one machine. A client queries west's DNS for a service of east, and connects to the
// answer at the service's own port. The server gets the client's address.
func TestWithoutKubernetes(t *testing.T) {
	t.Chdir(t.TempDir())
	certificates := pki.Dir("pki")
	require.NoError(t, certificates.Init("prod", false))
	gossip := map[string]string{"west": freeport.Addr(t), "east": freeport.Addr(t)}
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	east := newCluster(t, "east")
	for name, other := range map[string]string{"west": "east", "east": "west"} {
		_, err := certificates.Issue(name, time.Hour)
		require.NoError(t, err)
		require.NoError(t, os.Mkdir(name, 0o755))
		file := name + ".yaml"
		require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, site, name, freeport.Addr(t), gossip[name], gossip[other], freeport.Addr(t)), 0o600))
		if name == "east" {
			require.NoError(t, os.WriteFile(filepath.Join(name, "orders.yaml"), fmt.Appendf(nil, orders, east.server), 0o600))
		}
		c, err := config.Load(file)
		require.NoError(t, err)
		w, err := watcher.New(c, watcher.Options{Logger: log.With("watcher", name), Watcher: "w", AllowLoopback: true})
		require.NoError(t, err)
		background(t, w.Run)
	}
	port := freeport.Port(t)
	require.NoError(t, os.WriteFile("Corefile", fmt.Appendf(nil, agentCorefile, port, gossip["west"]), 0o600))
	background(t, func(ctx context.Context) error {
		return agent.Run(ctx, agent.Options{File: "Corefile", Quiet: true, Output: io.Discard})
	})

	var address string
	wait.For(t, func(try wait.Try) {
		q := new(mdns.Msg)
		q.SetQuestion("orders.shop.global.", mdns.TypeA)
		r, err := mdns.Exchange(q, "127.0.0.1:"+port)
		require.NoError(try, err)
		require.NotEmpty(try, r.Answer)
		address = net.JoinHostPort(r.Answer[0].(*mdns.A).A.String(), fmt.Sprint(east.server))
	})
	require.Regexp(t, `^127\.(6[4-9]|[7-9]\d|1[01]\d|12[0-7])\.`, address)
	conn, err := net.Dial("tcp", address)
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.Write([]byte("hello"))
	require.NoError(t, err)
	require.NoError(t, conn.(*net.TCPConn).CloseWrite())
	said := bufio.NewReader(conn) // all that the server got, and its name
	header, err := proxyproto.Read(said)
	require.NoError(t, err)
	require.Equal(t, conn.LocalAddr().String(), header.SourceAddr.String())
	rest, err := io.ReadAll(said)
	require.NoError(t, err)
	require.Equal(t, "hello east", string(rest))
}
