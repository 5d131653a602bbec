package requests_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/atomicfile"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/pki"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/internal/watcher"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// The Pods of west, by service account.
const apiPod, webPod = "127.45.0.1", "127.45.0.2"

// shop is three clusters with their tunnels. Clients are in west, which prefers east to north.
type shop struct {
	t       *testing.T
	dir     string
	port    string
	api     *api.Client // of west
	stop    map[string]func()
	virtual string // the address of web.shop in west
}

var serverIPs = map[string]string{"west": "127.45.1.1", "east": "127.45.1.2", "north": "127.45.1.3"}

const ejection = 2 * time.Second

// watcherYAML has few health checks. Each is a TLS handshake, and those of all parallel shops share the cores with the requests.
const watcherYAML = `clusterset: prod
cluster: %[1]s
locality: %[1]s
source: {manifests: {dir: %[1]s}}
expose: tunnel
routing: {failover: [{from: west, to: [east, north]}], outliers: {ejection: %[6]s}}
health: {interval: 2s, timeout: 1s, unhealthy: 50}
tunnel: {listen: %[2]s}
gossip: {listen: %[3]s, advertise: %[3]s, join: [%[4]s]}
tls: {cert: pki/%[1]s-watcher.crt, key: pki/%[1]s-watcher.key, ca: pki/ca.crt}
state: state-%[1]s
http: %[5]s
`

// newShop exports web.shop from east and north. serve runs the server of a cluster.
func newShop(t *testing.T, serve func(cluster string, l net.Listener)) *shop {
	s := &shop{t: t, dir: t.TempDir(), stop: map[string]func(){}}
	_, s.port, _ = net.SplitHostPort(freeport.Addr(t))
	certificates, seed := pki.Dir(filepath.Join(s.dir, "pki")), ""
	require.NoError(t, certificates.Init("prod", false))
	for _, name := range []string{"east", "north", "west"} {
		_, err := certificates.Issue(name, time.Hour)
		require.NoError(t, errors.Join(err, os.Mkdir(filepath.Join(s.dir, name), 0o755)))
		l, err := net.Listen("tcp", s.serverOf(name))
		require.NoError(t, err)
		t.Cleanup(func() { _ = l.Close() })
		go serve(name, l)
		for account, ip := range map[string]string{"api": apiPod, "web": webPod} {
			s.write(name+"/pod-"+account+".yaml", "{apiVersion: v1, kind: Pod, metadata: {namespace: shop, name: %s}, spec: {serviceAccountName: %[1]s}, status: {podIP: %s}}", account, ip)
		}
		if name != "west" {
			s.export(name, "")
		}
		gossip, status := freeport.Addr(t), freeport.Addr(t)
		s.write(name+".yaml", watcherYAML, name, freeport.Addr(t), gossip, seed, status, ejection)
		seed = cmp.Or(seed, gossip)
		s.start(name)
		s.api, err = api.NewClient(status)
		require.NoError(t, err)
	}
	s.await(func(e *answer.Explanation) bool {
		s.virtual = net.JoinHostPort(e.Candidates[0].VirtualIP, s.port)
		return e.Request != nil && len(e.Candidates) == 2 && e.Candidates[0].Cluster == "east" && e.Candidates[1].State == "standby" && e.Candidates[1].RTTSeconds > 0
	})
	wait.For(t, func(try wait.Try) {
		c, err := net.Dial("tcp", s.virtual)
		require.NoError(try, err)
		require.NoError(try, c.Close())
	})
	return s
}

// newWebShop is newShop with HTTP/1 and h2c servers.
func newWebShop(t *testing.T, handle func(cluster string, w http.ResponseWriter, r *http.Request)) *shop {
	return newShop(t, func(cluster string, l net.Listener) {
		serveBothVersions(t, l, func(w http.ResponseWriter, r *http.Request) { handle(cluster, w, r) })
	})
}

func serveBothVersions(t *testing.T, l net.Listener, handle http.HandlerFunc) {
	server := &http.Server{DisableGeneralOptionsHandler: true, Protocols: &http.Protocols{}, Handler: handle}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	context.AfterFunc(t.Context(), func() { _ = server.Close() })
	_ = server.Serve(l)
}

func (s *shop) serverOf(cluster string) string { return net.JoinHostPort(serverIPs[cluster], s.port) }

func (s *shop) start(name string) {
	c, err := config.Load(filepath.Join(s.dir, name+".yaml"))
	require.NoError(s.t, err)
	w, err := watcher.New(c, watcher.Options{Logger: slog.New(slog.DiscardHandler), Watcher: "w", AllowLoopback: true})
	require.NoError(s.t, err)
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = w.Run(ctx) })
	s.stop[name] = func() { cancel(); running.Wait() }
	s.t.Cleanup(s.stop[name])
}

func (s *shop) write(file, format string, args ...any) {
	require.NoError(s.t, atomicfile.Write(filepath.Join(s.dir, file), fmt.Appendf(nil, format, args...), 0o600))
}

// export exports the cluster's server, which is both its ClusterIP and its only Pod.
func (s *shop) export(cluster, annotations string) {
	s.exportPods(cluster, annotations, serverIPs[cluster])
}

func (s *shop) exportPods(cluster, annotations string, pods ...string) {
	s.write(cluster+"/web.yaml", `apiVersion: v1
kind: Service
metadata: {namespace: shop, name: web, annotations: {isthmus.dev/export: "true", isthmus.dev/balance: request, %s}}
spec: {clusterIP: %s, ports: [{name: http, port: %s}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: shop, name: web, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: http, port: %[3]s}]
endpoints: [{addresses: [%[4]s]}]
`, annotations, serverIPs[cluster], s.port, strings.Join(pods, "]}, {addresses: ["))
}

// route applies the rules of a VirtualService in west. The last one must match all requests.
func (s *shop) route(rules string) {
	s.write("west/rules.yaml", "apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {namespace: shop, name: web}\nspec: {hosts: [web.shop.global], http: [%s]}", rules)
	s.await(func(e *answer.Explanation) bool { return e.Request.By != "" })
}

func (s *shop) await(done func(*answer.Explanation) bool) {
	s.t.Helper()
	wait.For(s.t, func(try wait.Try) {
		e, err := s.api.Explain(s.t.Context(), answer.Question{Name: "web.shop"})
		require.NoError(try, err)
		require.True(try, done(e))
	})
}

// client is a Pod with one connection.
type client struct {
	*http.Transport
	dials atomic.Int32
}

func (s *shop) client(pod, to string, http2 bool) *client {
	c := &client{Transport: &http.Transport{Protocols: &http.Protocols{}, DisableCompression: true}}
	c.Protocols.SetHTTP1(!http2)
	c.Protocols.SetUnencryptedHTTP2(http2)
	c.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		c.dials.Add(1)
		return (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(pod)}}).DialContext(ctx, "tcp", to)
	}
	context.AfterFunc(s.t.Context(), c.CloseIdleConnections)
	return c
}

// post returns the response's body, or its status unless that is 200, or "error".
func (c *client) post(path, body string, header ...string) string {
	r, _ := http.NewRequest(http.MethodPost, "http://web.shop.global"+path, strings.NewReader(body))
	for pair := range slices.Chunk(header, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	r.Host = cmp.Or(r.Header.Get("Host"), r.Host)
	res, err := c.RoundTrip(r)
	if err != nil {
		return "error"
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	switch {
	case err != nil:
		return "error"
	case res.StatusCode != http.StatusOK:
		return fmt.Sprint(res.StatusCode)
	}
	return string(text) + res.Header.Get("Grpc-Status")
}

func (c *client) count(n int, path string) map[string]int {
	counts := map[string]int{}
	for range n {
		counts[c.post(path, "")]++
	}
	return counts
}

func inBothVersions(t *testing.T, test func(t *testing.T, http2 bool)) {
	t.Parallel()
	for name, http2 := range map[string]bool{"HTTP1": false, "HTTP2": true} {
		t.Run(name, func(t *testing.T) { t.Parallel(); test(t, http2) })
	}
}
