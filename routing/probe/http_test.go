package probe

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/finding"
)

const shop = "shop.example"

var ingressAddr = netip.MustParseAddr("192.0.2.1")

// visitor returns the target of a published host at port 80 or 443.
func visitor(port uint16) Target {
	return Target{
		Addr: ingressAddr, Port: port, Check: discovery.CheckHTTP, Secure: port == 443, FollowsRedirect: port == 80,
		ServerName: shop, Path: "/healthz",
	}
}

// ingress maps the ports of ingressAddr to servers on loopback. Other ports refuse connections.
func ingress(t *testing.T, ports map[uint16]func(net.Conn)) DialFunc {
	servers := map[uint16]netip.AddrPort{}
	for port, answer := range ports {
		servers[port] = serve(t, answer)
	}
	return func(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
		require.Equal(t, ingressAddr, to.Addr())
		at, listens := servers[to.Port()]
		if !listens {
			return nil, syscall.ECONNREFUSED
		}
		return dialTCP(ctx, at)
	}
}

// stateAfter returns the state of a target after one check.
func stateAfter(t *testing.T, cfg Config, target Target, timeout time.Duration) State {
	p, err := New(cfg)
	require.NoError(t, err)

	probe := targetProbe{state: uncheckedState}
	probe.observed.Origin = noOrigin
	probe.observe(p.checkAnyPath(t.Context(), target, timeout), time.Now(), DefaultHealth())

	state := *probe.state
	state.Status, state.Since, state.RTT = Unknown, time.Time{}, 0
	return state
}

func replies(status int) func(net.Conn) { return says(fmt.Sprintf("HTTP/1.1 %d X\r\n\r\n", status)) }

func redirects(status int, to string) func(net.Conn) {
	return says(fmt.Sprintf("HTTP/1.1 %d X\r\nLocation: %s\r\n\r\n", status, to))
}

func resets(conn net.Conn) {
	if inner, isTLS := conn.(*tls.Conn); isTLS {
		conn = inner.NetConn()
	}
	_ = conn.(*net.TCPConn).SetLinger(0)
	_ = conn.Close()
}

func TestWhichRedirectsAreFollowed(t *testing.T) {
	for _, tc := range []struct {
		status int
		to     string
		want   bool
	}{
		{301, "https://shop.example/healthz", true},
		{302, "https://shop.example:443/healthz", true},
		{303, "HTTPS://SHOP.example./", true},
		{307, "https://shop.example", true},
		{308, "https://other.example@shop.example/", true},
		{200, "https://shop.example/", false},
		{304, "https://shop.example/", false},
		{301, "https://login.example/", false},
		{301, "https://shop.example.other.example/", false},
		{301, "https://shop.example@other.example/", false},
		{301, "https://shop.example:443@other.example/", false},
		{301, `https://other.example\@shop.example/`, false},
		{301, "https://other.example#@shop.example/", false},
		{301, "https://192.0.2.1/", false},
		{301, "https://shop.example:8443/", false},
		{301, "http://shop.example:443/", false},
		{301, "ftp://shop.example/", false},
		{301, "//shop.example/", false},
		{301, "/login", false},
		{301, "", false},
	} {
		t.Run(fmt.Sprint(tc.status, " ", tc.to), func(t *testing.T) {
			dial := ingress(t, map[uint16]func(net.Conn){80: redirects(tc.status, tc.to)})
			want := State{Responds: true, Accepts: true, HTTPStatus: tc.status}
			if tc.want {
				want = State{Redirected: true, Error: "connect: connection refused"}
			}
			require.Equal(t, want, stateAfter(t, Config{Dial: dial}, visitor(80), time.Minute))
		})
	}
}

func TestCheckAfterRedirect(t *testing.T) {
	a := newAuthority(t)
	valid := a.server(t, shop, time.Hour, 0)
	mutual := valid.Clone()
	mutual.ClientAuth = tls.RequireAnyClientCert
	wantsSameRequest := func(conn net.Conn) {
		r, err := http.ReadRequest(bufio.NewReader(conn))
		if err == nil && r.Host == shop && r.RequestURI == "/healthz" && conn.(*tls.Conn).ConnectionState().ServerName == shop {
			_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n")
		}
	}

	for name, tc := range map[string]struct {
		https func(net.Conn)
		want  State
	}{
		"healthy": {inTLS(valid, wantsSameRequest), State{Responds: true, HTTPStatus: 200, Certified: true}},
		"dead application": {
			inTLS(valid, replies(502)),
			State{Responds: true, HTTPStatus: 502, Certified: true, Error: "http: status 502"},
		},
		"second redirect": {
			inTLS(valid, redirects(302, "https://shop.example/login")),
			State{Responds: true, HTTPStatus: 302, Certified: true},
		},
		"no TLS":     {replies(200), State{Error: "http: no valid answer"}},
		"mutual TLS": {inTLS(mutual, replies(200)), State{NeedsCertificate: true, Certified: true}},
		"wrong certificate": {
			inTLS(a.server(t, "other.example", time.Hour, 0), replies(200)),
			State{Responds: true, HTTPStatus: 200, CertificateError: "is for another name"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			dial := ingress(t, map[uint16]func(net.Conn){80: redirects(301, "https://shop.example/elsewhere"), 443: tc.https})
			tc.want.Redirected, tc.want.Accepts = true, true
			require.Equal(t, tc.want, stateAfter(t, Config{Dial: dial, Roots: a.pool}, visitor(80), time.Minute))
		})
	}

	t.Run("the check names its port", func(t *testing.T) {
		target := visitor(80)
		target.FollowsRedirect = false
		dial := ingress(t, map[uint16]func(net.Conn){80: redirects(301, "https://shop.example/")})
		require.Equal(t, State{Responds: true, Accepts: true, HTTPStatus: 301}, stateAfter(t, Config{Dial: dial}, target, time.Minute))
	})
}

func TestRedirectSharesTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dial := func(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
			if to.Port() == 443 {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			time.Sleep(time.Second)
			client, server := net.Pipe()
			go redirects(301, "https://shop.example/")(server)
			return client, nil
		}

		start := time.Now()
		require.Equal(t, "connect: timed out", check(t.Context(), dial, visitor(80), 2*time.Second).problem)
		require.Equal(t, 2*time.Second, time.Since(start))
	})
}

// refusesSilently ends the connection of a client without a certificate, and sends no alert.
func refusesSilently(cfg *tls.Config, end func(net.Conn)) func(net.Conn) {
	return func(conn net.Conn) {
		own := cfg.Clone()
		own.VerifyConnection = func(tls.ConnectionState) error {
			end(conn)
			_ = conn.Close()
			return io.EOF
		}
		inTLS(own, hangUp)(conn)
	}
}

func TestClientCertificates(t *testing.T) {
	a := newAuthority(t)
	demands := State{NeedsCertificate: true, Certified: true}
	demandsBy := func(status int) State {
		return State{NeedsCertificate: true, Certified: true, Responds: true, HTTPStatus: status}
	}
	failsWith := func(status int) State {
		return State{Certified: true, Responds: true, HTTPStatus: status, Error: fmt.Sprint("http: status ", status)}
	}

	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		plain := a.server(t, shop, time.Hour, 0)
		plain.MaxVersion = version
		optional, required := plain.Clone(), plain.Clone()
		optional.ClientAuth, required.ClientAuth = tls.RequestClientCert, tls.RequireAnyClientCert
		required.MinVersion = version

		for name, tc := range map[string]struct {
			server func(net.Conn)
			want   State
		}{
			"required":               {inTLS(required, replies(200)), demands},
			"required, closes":       {refusesSilently(optional, hangUp), demands},
			"required, resets":       {refusesSilently(optional, resets), demands},
			"required, as by nginx":  {inTLS(optional, replies(400)), demandsBy(400)},
			"required by a rule":     {inTLS(optional, replies(403)), demandsBy(403)},
			"optional":               {inTLS(optional, replies(200)), State{Certified: true, Responds: true, HTTPStatus: 200}},
			"optional, login":        {inTLS(optional, replies(401)), failsWith(401)},
			"optional, no such path": {inTLS(optional, replies(404)), failsWith(404)},
			"optional, 502":          {inTLS(optional, replies(502)), failsWith(502)},
			"optional, closes":       {inTLS(optional, serveOnly(hangUp)), State{Error: "http: connection closed"}},
			"optional, resets":       {inTLS(optional, serveOnly(resets)), State{Error: "http: connection reset by peer"}},
			"optional, garbage":      {inTLS(optional, says("garbage\r\n\r\n")), State{Error: "http: no valid answer"}},
			"optional, hangs":        {inTLS(optional, silent), State{Error: "http: timed out", Cause: finding.ConnectTimeout}},
			"not requested, 400":     {inTLS(plain, replies(400)), failsWith(400)},
		} {
			t.Run(tls.VersionName(version)+", "+name, func(t *testing.T) {
				t.Parallel()
				timeout := time.Minute
				if tc.want.Error == "http: timed out" {
					timeout = 500 * time.Millisecond
				}

				dial := ingress(t, map[uint16]func(net.Conn){443: tc.server})
				tc.want.Accepts = true
				require.Equal(t, tc.want, stateAfter(t, Config{Dial: dial, Roots: a.pool}, visitor(443), timeout))
			})
		}
	}
}

// lateWriter fails all writes after those of the handshake, as a connection does that the server has reset by then.
type lateWriter struct {
	net.Conn
	writes int
}

func (c *lateWriter) Write(b []byte) (int, error) {
	c.writes++
	if c.writes > 2 {
		return 0, &net.OpError{Op: "write", Err: syscall.ECONNRESET}
	}
	return c.Conn.Write(b)
}

func TestResetBeforeTheRequestHidesNoAlert(t *testing.T) {
	required := newAuthority(t).server(t, shop, time.Hour, 0)
	required.ClientAuth, required.MinVersion = tls.RequireAnyClientCert, tls.VersionTLS13
	direct := ingress(t, map[uint16]func(net.Conn){443: inTLS(required, silent)})
	dial := func(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
		conn, err := direct(ctx, to)
		return &lateWriter{Conn: conn}, err
	}

	require.True(t, stateAfter(t, Config{Dial: dial}, visitor(443), time.Minute).NeedsCertificate)
}

// unsigned sends the first flight of TLS 1.2 without the key exchange, as a server must that has only a copy of the certificate.
type unsigned struct{ net.Conn }

func (c unsigned) Write(flight []byte) (int, error) {
	const header, keyExchange, helloDone = 5, 12, 14
	for rest := flight; len(rest) > header; {
		size := header + int(rest[3])<<8 + int(rest[4])
		if kind := rest[header]; kind != keyExchange && kind != helloDone {
			_, _ = c.Conn.Write(rest[:size])
		}
		rest = rest[size:]
	}
	return len(flight), c.Close()
}

func TestCertificateNeedsItsKey(t *testing.T) {
	a := newAuthority(t)
	required := a.server(t, shop, time.Hour, 0)
	required.ClientAuth, required.MaxVersion = tls.RequireAnyClientCert, tls.VersionTLS12
	honest := ingress(t, map[uint16]func(net.Conn){443: inTLS(required, silent)})
	replaying := ingress(t, map[uint16]func(net.Conn){443: func(conn net.Conn) { inTLS(required, silent)(unsigned{conn}) }})

	for _, kind := range []discovery.Check{discovery.CheckHTTP, discovery.CheckTLS} {
		target := visitor(443)
		target.Check = kind
		require.True(t, stateAfter(t, Config{Dial: honest, Roots: a.pool}, target, time.Minute).Certified, kind)
		require.False(t, stateAfter(t, Config{Dial: replaying, Roots: a.pool}, target, time.Minute).Certified, kind)
	}
}

func TestMachineThatNeedsItsNameInTLS(t *testing.T) {
	strict := newAuthority(t).server(t, shop, time.Hour, 0)
	strict.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if hello.ServerName != shop {
			return nil, io.EOF
		}
		return nil, nil
	}
	dial := ingress(t, map[uint16]func(net.Conn){443: inTLS(strict, replies(200))})

	for _, kind := range []discovery.Check{discovery.CheckTLS, discovery.CheckHTTP} {
		machine := Target{Addr: ingressAddr, Port: 443, Check: kind, Secure: true, ServiceNames: "other.example"}
		require.NotEmpty(t, checkAnyName(t.Context(), dial, machine, 0, time.Minute).problem, kind)

		machine.ServiceNames += " " + shop
		require.Empty(t, checkAnyName(t.Context(), dial, machine, 0, time.Minute).problem, kind)
	}
}

// Gateways and endpoints have no server name. Their checks follow no redirect, and fail without a client certificate.
func TestChecksWithoutServerName(t *testing.T) {
	optional := newAuthority(t).server(t, shop, time.Hour, 0)
	optional.ClientAuth = tls.RequestClientCert
	required := optional.Clone()
	required.ClientAuth, required.MaxVersion = tls.RequireAnyClientCert, tls.VersionTLS12

	for name, tc := range map[string]struct {
		server func(net.Conn)
		secure bool
		want   State
	}{
		"redirect":             {redirects(301, "https://shop.example/"), false, State{Responds: true}},
		"required certificate": {inTLS(required, replies(200)), true, State{Error: "http: handshake failure"}},
		"400 of nginx":         {inTLS(optional, replies(400)), true, State{Responds: true, Error: "http: status 400"}},
		"optional certificate": {inTLS(optional, replies(200)), true, State{Responds: true}},
	} {
		t.Run(name, func(t *testing.T) {
			dial := ingress(t, map[uint16]func(net.Conn){80: tc.server})
			gateway := Target{Addr: ingressAddr, Port: 80, Host: shop, Check: discovery.CheckHTTP, Secure: tc.secure}
			require.Equal(t, tc.want, stateAfter(t, Config{Dial: dial}, gateway, time.Minute))

			conn, err := dial(t.Context(), netip.AddrPortFrom(ingressAddr, 80))
			require.NoError(t, err)
			err = CheckConnection(t.Context(), conn, discovery.ServerCheck{Check: discovery.CheckHTTP, Secure: tc.secure}, time.Minute)
			if tc.want.Error == "" {
				require.NoError(t, err)
			} else {
				require.EqualError(t, err, tc.want.Error)
			}
		})
	}
}

// TestKeyExchange: a check agrees with usual servers on a cheap key exchange in one round trip, and with others after a second one.
func TestKeyExchange(t *testing.T) {
	type curves = []tls.CurveID
	for name, tt := range map[string]struct {
		godebug   string
		server    curves
		want      tls.CurveID
		isRetried bool
	}{
		"ML-KEM":               {"", nil, tls.X25519MLKEM768, false},
		"OpenSSL before 3.5":   {"", curves{tls.X25519, tls.CurveP256, tls.CurveP384}, tls.X25519, false},
		"X25519 and P-256":     {"", curves{tls.X25519, tls.CurveP256}, tls.X25519, false},
		"only P-384":           {"", curves{tls.CurveP384}, tls.CurveP384, true},
		"only ML-KEM on P-384": {"", curves{tls.SecP384r1MLKEM1024}, tls.SecP384r1MLKEM1024, true},
		"ML-KEM is turned off": {"tlsmlkem=0", curves{tls.X25519MLKEM768, tls.CurveP384}, tls.CurveP384, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("GODEBUG", tt.godebug)
			server := httptest.NewUnstartedServer(http.NotFoundHandler())
			server.TLS = &tls.Config{CurvePreferences: tt.server}
			server.StartTLS()
			defer server.Close()

			conn, err := net.Dial("tcp", server.Listener.Addr().String())
			require.NoError(t, err)
			defer conn.Close()
			client := newTLSClient(conn, Target{})
			require.NoError(t, client.HandshakeContext(t.Context()))

			require.Equal(t, tt.want, client.ConnectionState().CurveID)
			require.Equal(t, tt.isRetried, client.ConnectionState().HelloRetryRequest)
		})
	}
}
