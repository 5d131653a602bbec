package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/catest"
	"github.com/isthmus-dns/isthmus/test/lib/httpproxy"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
	"github.com/isthmus-dns/isthmus/tunnel/relay/wire"
)

// fixture is the relay hub, whose replicas are siblings. The cluster edge is private, and "gone" is not a member.
type fixture struct {
	t        *testing.T
	ca       *trust.Authority
	replicas []Hop
	servers  []*Server
	public   sync.Map // addresses by cluster
	accepted atomic.Int32
	uids     uids // in the relay's table
}

var discard = slog.New(slog.DiscardHandler)

func newFixture(t *testing.T, replicas int, limits Limits) *fixture {
	f := &fixture{t: t, ca: catest.New(t, "test")}
	var listeners []net.Listener
	for range replicas {
		listeners = append(listeners, listen(t))
		f.replicas = append(f.replicas, Hop{Relay: "hub", Addr: listeners[len(listeners)-1].Addr().String()})
	}
	for i, l := range listeners {
		id := f.identity("hub")
		s := NewServer(Config{Identity: id, Directory: f, Limits: limits, Logger: discard, Dial: Direct, Siblings: func(context.Context) (addrs []string) {
			for j, hop := range f.replicas {
				if j != i {
					addrs = append(addrs, hop.Addr)
				}
			}
			return addrs
		}})
		s.IncarnationOf = f.uids.get
		f.servers = append(f.servers, s)
		go serveEach(l, func(raw net.Conn) {
			if secured := tls.Server(raw, id.Server(nil, Protocol)); secured.Handshake() == nil {
				s.Serve(t.Context(), secured, raw)
			}
		})
	}
	return f
}

func listen(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func serveEach(l net.Listener, serve func(net.Conn)) {
	for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
		go func() {
			defer conn.Close()
			serve(conn)
		}()
	}
}

func (*fixture) Relays() error { return nil }

func (*fixture) Admit(cluster string) error {
	if cluster == "gone" {
		return errors.New("not a member")
	}
	return nil
}

func (f *fixture) Locate(_, target string) ([]string, error) {
	if addr, ok := f.public.Load(target); ok {
		return []string{addr.(string)}, nil
	}
	return nil, nil
}

func (f *fixture) identity(cluster string) *trust.Identity {
	return catest.Identity(f.t, f.ca, cluster, trust.Tunnel)
}

func (f *fixture) client(cluster string) *Client {
	return &Client{Identity: f.identity(cluster), Dial: Direct}
}

// attach attaches edge at one replica, and makes its dial-backs arrive at another. It echoes what it gets.
func (f *fixture) attach(at, answerAt int) {
	client, dials := f.client("edge"), atomic.Int32{}
	client.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if dials.Add(1) > 1 {
			address = f.replicas[answerAt].Addr
		}
		return Direct(ctx, address)
	}
	go (&Private{
		Client: client, Logger: discard, Relays: func() []string { return []string{"hub"} }, Hops: func(string) []Hop { return f.replicas[at : at+1] },
		Accept: func(conn net.Conn) {
			f.accepted.Add(1)
			go func() {
				defer conn.Close()
				_, _ = io.Copy(conn, conn)
			}()
		},
	}).Run(f.t.Context())
	wait.For(f.t, func(try wait.Try) { require.NotEmpty(try, f.servers[at].attached("edge")) })
}

func requireEcho(t *testing.T, conn net.Conn) {
	t.Helper()
	want := make([]byte, 3*bufferSize)
	want[0], want[len(want)-1] = 1, 2
	go func() { _, _ = conn.Write(want) }()
	got := make([]byte, len(want))
	_, err := io.ReadFull(conn, got)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

// TestReplicas sends the attachment, the request and the answer to each combination of three replicas.
func TestReplicas(t *testing.T) {
	for answerAt := range 3 {
		f := newFixture(t, 3, DefaultLimits())
		f.attach(0, answerAt)
		client := f.client("cloud")
		for i, hop := range f.replicas {
			conn, err := client.Connect(t.Context(), hop, "edge")
			require.NoError(t, err)
			requireEcho(t, conn)
			require.NoError(t, conn.Close())

			conn, err = f.servers[i].Connect(t.Context(), "edge")
			require.NoError(t, err)
			requireEcho(t, conn)
			require.NoError(t, conn.Close())

			rtt, err := client.CheckAny(t.Context(), []Hop{hop}, "edge")
			require.NoError(t, err)
			require.Positive(t, rtt)
			_, err = client.CheckAny(t.Context(), []Hop{hop}, "other")
			require.EqualError(t, err, "hub: the tunnel of other is not attached, or does not answer")
		}
		for i, s := range f.servers { // only the attachment stays
			wait.For(t, func(try wait.Try) { require.Equal(try, max(1-i, 0), s.clusters.Sum()) })
		}
	}
}

func TestLeaveKeepsConnections(t *testing.T) {
	f := newFixture(t, 1, DefaultLimits())
	f.attach(0, 0)
	conn, err := f.client("cloud").Connect(t.Context(), f.replicas[0], "edge")
	require.NoError(t, err)
	defer conn.Close()
	f.servers[0].Leave()
	wait.For(t, func(try wait.Try) { require.Empty(try, f.servers[0].attached("edge")) })
	requireEcho(t, conn)
}

// hookedDirectory calls onLocate after the handshake of a request, and before its response.
type hookedDirectory struct {
	Directory
	onLocate func()
}

func (d hookedDirectory) Locate(caller, target string) ([]string, error) {
	d.onLocate()
	return d.Directory.Locate(caller, target)
}

func TestRelayRevokedWhileAttaching(t *testing.T) {
	f := newFixture(t, 1, DefaultLimits())
	edge := &Private{
		Client: f.client("edge"), Logger: discard,
		attachedGauge: prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "attached"}, []string{"relay"}),
	}
	f.servers[0].Directory = hookedDirectory{Directory: f, onLocate: func() {
		edge.Client.Identity.Ledger().Configure([]trust.Revocation{{Cluster: "hub", IssuedBefore: time.Now().Add(time.Second)}})
	}}

	ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
	defer cancel()
	err := edge.attach(ctx, f.replicas, nil)
	require.ErrorContains(t, err, "revoked")
	require.NoError(t, ctx.Err(), "the attachment has lasted until the timeout")
}

func TestAnnounceLeave(t *testing.T) {
	f, left := newFixture(t, 2, DefaultLimits()), make(chan string, 1)
	go (&Private{
		Client: f.client("edge"), Logger: discard, Relays: func() []string { return []string{"hub"} }, Hops: func(string) []Hop { return f.replicas[1:] },
		Leaving: func(relay string) { left <- relay },
	}).Run(t.Context())
	wait.For(t, func(try wait.Try) { require.NotEmpty(try, f.servers[1].attached("edge")) })

	_, err := f.client("cloud").request(t.Context(), f.replicas[1], &wire.Request{Caller: "hub", Operation: &wire.Request_Leave{Leave: true}})
	require.EqualError(t, err, "hub: only replicas of the relay may announce a shutdown")
	require.Empty(t, left)

	f.servers[0].Leave()
	f.servers[0].AnnounceLeave(t.Context())
	wait.For(t, func(try wait.Try) { require.NotEmpty(try, left) })
	require.Equal(t, "hub", <-left)
}

func TestStrangersReachNothing(t *testing.T) {
	f := newFixture(t, 1, DefaultLimits())
	f.attach(0, 0)
	_, err := f.client("gone").Connect(t.Context(), f.replicas[0], "edge")
	require.EqualError(t, err, "hub: not a member")
	_, err = f.client("gone").stream(t.Context(), f.replicas[0], &wire.Request{Caller: "cloud", Operation: &wire.Request_Connect{Connect: "edge"}})
	require.EqualError(t, err, "hub: not a member", "only siblings may name a caller")
	_, err = f.client("cloud").Watcher(t.Context(), f.replicas[0])
	require.EqualError(t, err, "hub: only watchers may connect to watchers")
	_, err = f.client("cloud").Connect(t.Context(), f.replicas[0], "\x1b[2J")
	require.ErrorContains(t, err, "hub: the cluster name")

	conn, err := tls.Dial("tcp", f.replicas[0].Addr, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{Protocol}})
	require.NoError(t, err)
	defer conn.Close()
	_ = writeMessage(conn, &wire.Request{Operation: &wire.Request_Connect{Connect: "edge"}}) // the alert may be faster
	require.Error(t, readMessage(conn, &wire.Response{}))
	require.Zero(t, f.accepted.Load())
}

func TestAnswerOfAnotherCluster(t *testing.T) {
	f := newFixture(t, 1, DefaultLimits())
	attachment, err := f.client("edge").request(t.Context(), f.replicas[0], &wire.Request{Operation: &wire.Request_Attach{Attach: true}})
	require.NoError(t, err)
	defer attachment.Close()
	go func() { _, _ = f.servers[0].Connect(t.Context(), "edge") }()
	signal := &wire.Signal{}
	for signal.GetDialBack() == nil {
		require.NoError(t, readMessage(attachment.secured, signal))
	}
	_, err = f.client("cloud").stream(t.Context(), f.replicas[0], &wire.Request{Operation: &wire.Request_Answer{Answer: signal.GetDialBack()}})
	require.EqualError(t, err, "hub: no request waits for this answer")
}

func TestLimits(t *testing.T) {
	for want, change := range map[string]func(*Limits){
		"too many connections: at most 16384, and 2 of one cluster": func(l *Limits) { l.PerCluster = 2 },
		"too many connections: at most 5, and 4096 of one cluster":  func(l *Limits) { l.Connections = 5 },
		"too many connections from one address: at most 5":          func(l *Limits) { l.PerSource = 5 }, // the attachment and two answers count
		"too many connections from hub to edge: at most 2":          func(l *Limits) { l.PerPair = 2 },
		"requests from hub for edge come too fast":                  func(l *Limits) { l.PairRate, l.PairBurst = 0, 2 },
	} {
		t.Run(want, func(t *testing.T) {
			limits := DefaultLimits()
			change(&limits)
			f, target := newFixture(t, 1, limits), "edge"
			f.attach(0, 0)
			if limits.PerCluster == 2 { // edge itself would exceed it
				target = "cloud"
				f.public.Store(target, f.startTunnel(target))
			}
			client := f.client("hub")
			for range 2 {
				conn, err := client.Connect(t.Context(), f.replicas[0], target)
				require.NoError(t, err)
				defer conn.Close()
			}
			_, err := client.Connect(t.Context(), f.replicas[0], target)
			require.ErrorContains(t, err, want)
		})
	}
}

// startTunnel accepts links as a cluster's tunnel, and echoes their bytes. It returns its address.
func (f *fixture) startTunnel(cluster string) string {
	l := listen(f.t)
	go serveEach(l, f.serveTunnel(cluster))
	return l.Addr().String()
}

func (f *fixture) serveTunnel(cluster string) func(net.Conn) {
	id := f.identity(cluster)
	s := NewServer(Config{Identity: id, Limits: DefaultLimits(), Accept: echo})
	return func(raw net.Conn) {
		if secured := tls.Server(raw, id.Server(nil, Protocol)); secured.Handshake() == nil {
			s.Serve(f.t.Context(), secured, raw)
		}
	}
}

func echo(conn net.Conn) { _, _ = io.Copy(conn, conn) }

// inTurn listens like a load balancer that has another server for each connection. The last one gets all further ones.
func inTurn(t *testing.T, servers ...func(net.Conn)) string {
	l, n := listen(t), atomic.Int32{}
	go serveEach(l, func(conn net.Conn) { servers[min(int(n.Add(1)), len(servers))-1](conn) })
	return l.Addr().String()
}

// TestVerifiedConnectionIsUsed publishes an address at which the target answers only some connections. A private server has the others.
func TestVerifiedConnectionIsUsed(t *testing.T) {
	f := newFixture(t, 1, DefaultLimits())
	private := func(conn net.Conn) { _, _ = io.WriteString(conn, "for hub only") }
	liarTLS := f.identity("liar").Server(nil)
	onlyHandshake := func(conn net.Conn) { _ = tls.Server(conn, liarTLS).Handshake() }
	connect := func(servers ...func(net.Conn)) (net.Conn, error) {
		f.public.Store("liar", inTurn(t, servers...))
		return f.client("edge").Connect(t.Context(), f.replicas[0], "liar")
	}

	conn, err := connect(f.serveTunnel("liar"), private)
	require.NoError(t, err)
	defer conn.Close()
	requireEcho(t, conn)

	_, err = connect(onlyHandshake, private)
	require.EqualError(t, err, "hub: the tunnel of liar does not answer")
	_, err = connect(private, f.serveTunnel("liar"))
	require.EqualError(t, err, "hub: the tunnel of liar does not answer")
}

// TestTargetMustAcceptLink: a target authenticates, but takes no link on that connection. The address is not dialled again,
// because another server may answer there.
func TestTargetMustAcceptLink(t *testing.T) {
	f := newFixture(t, 1, DefaultLimits())
	id := f.identity("liar")
	for name, serve := range map[string]func(net.Conn){
		"without relays": func(conn net.Conn) { _ = tls.Server(conn, id.Server(nil, "isthmus-tunnel/1")).Handshake() },
		"without link": func(conn net.Conn) {
			if secured := tls.Server(conn, id.Server(nil, Protocol)); readMessage(secured, &wire.Request{}) == nil {
				_ = writeMessage(secured, &wire.Response{Refusal: "liar is not a relay"})
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f.public.Store("liar", inTurn(t, serve, serve, echo)) // a verification on a second connection would pass
			_, err := f.client("edge").Connect(t.Context(), f.replicas[0], "liar")
			require.EqualError(t, err, "hub: the tunnel of liar does not answer")
		})
	}
}

func TestOnlyTunnelsAreDialled(t *testing.T) {
	f := newFixture(t, 1, DefaultLimits())
	web := httptest.NewTLSServer(http.NotFoundHandler())
	defer web.Close()
	f.public.Store("cloud", f.startTunnel("cloud"))
	conn, err := f.client("edge").Connect(t.Context(), f.replicas[0], "cloud")
	require.NoError(t, err)
	require.NoError(t, conn.Close())
	_, port, _ := net.SplitHostPort(f.startTunnel("liar"))
	for _, address := range []string{web.Listener.Addr().String(), f.startTunnel("cloud"), "localhost:" + port} {
		f.public.Store("liar", address)
		_, err := f.client("edge").Connect(t.Context(), f.replicas[0], "liar")
		require.EqualError(t, err, "hub: the tunnel of liar does not answer", address)
	}
}

func TestProxy(t *testing.T) {
	f := newFixture(t, 1, DefaultLimits())
	proxy := httpproxy.Start(t, "127.0.0.1:0", "edge:s3:cr/et")
	interceptor := httptest.NewUnstartedServer(http.NotFoundHandler())
	interceptor.TLS = &tls.Config{NextProtos: []string{Protocol}}
	interceptor.StartTLS()
	defer interceptor.Close()
	closed := listen(t)
	require.NoError(t, closed.Close())
	file := func(password string) string {
		name := filepath.Join(t.TempDir(), "password")
		require.NoError(t, os.WriteFile(name, []byte(password), 0o600))
		return name
	}
	good, hub := Proxy{"http://edge@" + proxy.Addr, file("s3:cr/et\r\n")}, f.replicas[0].Addr
	for _, tt := range []struct {
		proxy         Proxy
		address, want string
	}{
		{good, hub, ""},
		{Proxy{URL: "http://" + proxy.Addr}, hub, "wants a password (407)"},
		{Proxy{good.URL, file("wrong")}, hub, "rejects the password of edge (407)"},
		{Proxy{good.URL, "/missing"}, hub, "needs its password"},
		{good, "127.0.0.1:25", "refuses CONNECT to 127.0.0.1:25 (403)"},
		{good, closed.Addr().String(), "cannot reach " + closed.Addr().String() + " (503)"},
		{good, interceptor.Listener.Addr().String(), `intercepts TLS to ` + interceptor.Listener.Addr().String() + `, with a certificate from "O=Acme Co"`},
		{Proxy{URL: "http://" + closed.Addr().String()}, hub, "is unreachable"},
		{Proxy{URL: "http://" + hub}, hub, "gives no HTTP response"},
		{Proxy{URL: "socks5://edge:s3cret@" + proxy.Addr}, hub, "want an HTTP proxy"},
	} {
		t.Run(tt.want, func(t *testing.T) {
			client := &Client{Identity: f.identity("edge"), Dial: tt.proxy.Dial}
			_, err := client.CheckAny(t.Context(), []Hop{{Relay: "hub", Addr: tt.address}}, "hub")
			if tt.want == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, tt.want)
			require.NotContains(t, err.Error(), "s3")
			require.Equal(t, strings.Contains(tt.want, "intercepts TLS"), trust.HandshakeRemedy(err) != "", "only TLS has that remedy")
		})
	}
}

func TestProxyFromEnvironment(t *testing.T) {
	t.Setenv("HTTPS_PROXY", "proxy.example.net:3128")
	t.Setenv("NO_PROXY", ".internal,192.0.2.0/24")
	t.Setenv("no_proxy", "")
	for address, want := range map[string]bool{"hub.example.net:443": true, "hub.internal:443": false, "192.0.2.7:7947": false} {
		u, err := Proxy{}.urlFor(address)
		require.NoError(t, err)
		require.Equal(t, want, u != nil, address)
	}
}
