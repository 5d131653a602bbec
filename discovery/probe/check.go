package probe

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/model/ipfamily"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
)

// result is what one check found.
type result struct {
	problem    string              // why it failed, without anything that differs each time; "" if the target is up
	cause      finding.Code        // see State
	rtt        time.Duration       // how long connecting took; 0 if it didn't connect
	connected  bool                // something has accepted the connection
	silent     bool                // no response, not even a reset
	isRelayed  bool                // it failed on a path through a relay
	localError bool                // the failure is local and says nothing about the target
	noRoute    bool                // that failure is ErrNoRoute
	responds   bool                // with any HTTP status
	chain      []*x509.Certificate // that the server has shown
	// See State.Certified.
	certified          bool
	certificateProblem string
	visit              visit
}

// mayBeSlow reports whether a failed check might pass with more time. One that cannot even connect directly would not.
func (r result) mayBeSlow() bool { return r.isRelayed || r.rtt > 0 }

// visit is how far a check has got on the path of a host's visitors. See State.
type visit struct {
	accepts          bool
	status           int
	isSentToHTTPS    bool // of the same host
	isRedirected     bool // and has followed
	needsCertificate bool
	isInDoubt        bool // see tlsClient.isRefusal
}

// DialFunc opens a TCP connection. It must give up when ctx ends, and returns ErrImpossible if this machine can't connect.
type DialFunc func(ctx context.Context, addr netip.AddrPort) (net.Conn, error)

// ErrImpossible is a local failure, such as a missing route or no free file descriptor. It says nothing about the
// target.
var ErrImpossible = errors.New("not possible from here")

// ErrNoRoute is the ErrImpossible of an IP family that this machine lacks, or of a network that it has no route to.
var ErrNoRoute = fmt.Errorf("%w: no local address or route in this IP family", ErrImpossible)

// dialerFor returns how a check connects. One that reads nothing leaves the handshake unfinished.
func (p *Prober) dialerFor(check discovery.Check) DialFunc {
	switch {
	case p.cfg.Dial != nil:
		return p.cfg.Dial
	case readsReply(check):
		return dialTCP
	}
	return dialHalfOpen
}

func readsReply(check discovery.Check) bool {
	return check == discovery.CheckTLS || check == discovery.CheckHTTP
}

func dialTCP(ctx context.Context, addr netip.AddrPort) (net.Conn, error) {
	dialer := net.Dialer{KeepAlive: -1} // it would take four system calls, and a check ends long before the first probe
	conn, err := dialer.DialContext(ctx, "tcp", addr.String())
	if err != nil {
		return nil, cmp.Or(checkRoute(addr), err)
	}
	return conn, nil
}

func dialHalfOpen(ctx context.Context, addr netip.AddrPort) (net.Conn, error) {
	conn, err := dial.HalfOpen(ctx, addr)
	if err != nil {
		return nil, cmp.Or(checkRoute(addr), err)
	}
	return conn, nil
}

// checkRoute returns an ErrImpossible if this machine cannot send to an address. A failed dial does not tell, because routers on the
// way cause the same errors. Connecting a UDP socket looks up the route and the source address, and sends nothing.
func checkRoute(addr netip.AddrPort) error {
	udp, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(addr))
	if errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.EADDRNOTAVAIL) || errors.Is(err, syscall.EAFNOSUPPORT) {
		return ErrNoRoute
	}
	if errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.EINVAL) { // routes of the types unreachable and blackhole
		return ErrNoRoute
	}
	if err != nil {
		return ErrImpossible
	}
	defer func() { _ = udp.Close() }()

	// A single-stack Pod or host may still have a default route in the other family.
	source := udp.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
	if addr.Addr().IsGlobalUnicast() && !ipfamily.ReachesOthers(source) {
		return ErrNoRoute
	}
	return nil
}

// ErrDirect says that no relay is on the path to a target.
var ErrDirect = errors.New("not relayed")

// checkAnyPath checks a target through its relay, or else directly.
func (p *Prober) checkAnyPath(ctx context.Context, t Target, timeout time.Duration) result {
	if !t.Tunnel || p.cfg.Relayed == nil {
		r := check(ctx, p.dialerFor(t.Check), t, timeout)
		if t.ServerName != "" && len(r.chain) > 0 {
			r.certificateProblem = verifyChain(r.chain, t.ServerName, p.cfg.Roots)
			r.certified = r.certificateProblem == ""
		}
		return r
	}
	relayed, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	switch rtt, err := p.cfg.Relayed(relayed, t); {
	case errors.Is(err, ErrDirect):
		return check(ctx, p.dialerFor(t.Check), t, timeout)
	case err != nil:
		return result{problem: err.Error(), silent: true, isRelayed: true}
	default:
		return result{rtt: rtt}
	}
}

// check tests a target that has an address. It returns within timeout.
func check(ctx context.Context, dial DialFunc, t Target, timeout time.Duration) result {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	r := checkPort(ctx, dial, t)
	isRedirected := t.FollowsRedirect && r.visit.isSentToHTTPS
	if isRedirected {
		t.Port, t.Secure = 443, true
		r = checkPort(ctx, dial, t)
	}

	if r.visit.isInDoubt {
		t.maxVersion = tls.VersionTLS12
		second := checkPort(ctx, dial, t)
		if second.visit.needsCertificate {
			r = second
		}
	}
	r.visit.isRedirected = isRedirected

	if t.ServerName == "" { // a change of a gateway's state is sent to all agents, which need none of this
		r.visit = visit{}
	}
	return r
}

// checkPort tests the port of a target on a connection of its own, until ctx ends.
func checkPort(ctx context.Context, dial DialFunc, t Target) result {
	start := time.Now()
	conn, err := dial(ctx, netip.AddrPortFrom(t.Addr, t.Port))
	if err != nil {
		refused := errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET)
		problem, cause := describeFailure(ctx, "connect", err)
		return result{
			problem: problem, cause: cause, silent: !refused,
			localError: errors.Is(err, ErrImpossible), noRoute: errors.Is(err, ErrNoRoute),
		}
	}
	defer conn.Close()
	r := result{rtt: cmp.Or(handshakeRTT(conn), time.Since(start)), connected: true, visit: visit{accepts: true}}
	if !readsReply(t.Check) {
		return r
	}

	// One deadline for all that follows. When the prober stops, it is now.
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	switch t.Check {
	case discovery.CheckTLS:
		r.problem, r.cause = checkTLS(ctx, conn, t, &r)
	case discovery.CheckHTTP:
		r.problem, r.cause = checkHTTP(ctx, conn, t, &r)
	}
	return r
}

// CheckConnection runs one health check on an open connection to a server, and closes that. It returns within timeout.
func CheckConnection(ctx context.Context, conn net.Conn, c discovery.ServerCheck, timeout time.Duration) error {
	at, _ := netip.ParseAddrPort(conn.RemoteAddr().String())
	target := Target{Addr: at.Addr(), Port: at.Port(), Check: c.Check, Secure: c.Secure, Path: c.Path}
	if r := check(ctx, func(context.Context, netip.AddrPort) (net.Conn, error) { return conn, nil }, target, timeout); r.problem != "" {
		return errors.New(r.problem)
	}
	return nil
}

// checkTLS performs a TLS handshake. A peer that requests a client certificate counts as healthy, because the prober
// has none to finish the handshake with.
func checkTLS(ctx context.Context, conn net.Conn, t Target, r *result) (string, finding.Code) {
	client := newTLSClient(conn, t)
	err := client.HandshakeContext(ctx)
	if err != nil && !client.isCertificateRequested {
		return describeFailure(ctx, "tls", err)
	}

	r.chain = client.provenChain()
	if t.Tunnel && !namesCluster(client.ConnectionState().PeerCertificates[0], t.Cluster) {
		return "tls: certificate of another server", finding.HandshakeFailed
	}
	return "", ""
}

// CertificateUntrusted is the [State.CertificateError] of a certificate that has no other fault.
const CertificateUntrusted = "is not signed by a CA that this process trusts"

// verifyChain says why a browser would refuse a certificate for a name, or returns "". It repeats no text from the peer.
func verifyChain(chain []*x509.Certificate, name string, roots *x509.CertPool) string {
	intermediates := x509.NewCertPool()
	for _, cert := range chain[1:] {
		intermediates.AddCert(cert)
	}
	_, err := chain[0].Verify(x509.VerifyOptions{DNSName: name, Roots: roots, Intermediates: intermediates})
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	switch {
	case err == nil:
		return ""
	case chain[0].VerifyHostname(name) != nil:
		return "is for another name"
	case isInvalid && invalid.Reason == x509.Expired:
		return "has expired, or is not valid yet"
	}
	return CertificateUntrusted
}

// namesCluster reports whether a certificate has a SPIFFE ID of a cluster. This detects wrong addresses and load balancers that
// terminate TLS. The tunnel verifies the signature.
func namesCluster(cert *x509.Certificate, cluster string) bool {
	return slices.ContainsFunc(cert.URIs, func(u *url.URL) bool {
		return u.Scheme == "spiffe" && strings.HasPrefix(u.Path, "/cluster/"+cluster+"/")
	})
}

// describeFailure says why a step of a check failed. It omits addresses and ports, which vary, and any text from the
// peer.
func describeFailure(ctx context.Context, step string, err error) (string, finding.Code) {
	var errno syscall.Errno
	var alert *net.OpError
	var timeout net.Error
	text, cause, timeoutCause := "no valid answer", finding.Code(""), finding.ConnectTimeout
	if step == "tls" {
		cause, timeoutCause = finding.HandshakeFailed, finding.HandshakeTimeout
	}
	switch {
	case errors.Is(err, ErrNoRoute): // also after a timeout
		text = ErrNoRoute.Error()
		cause = finding.NoRoute
	case ctx.Err() != nil || errors.As(err, &timeout) && timeout.Timeout():
		text, cause = "timed out", timeoutCause
	case errors.Is(err, ErrImpossible):
		text, cause = ErrImpossible.Error(), finding.NoRoute
	case errors.As(err, &errno):
		text = errno.Error()
	case errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
		text = "connection closed"
	case errors.As(err, &alert) && alert.Op == "remote error": // how crypto/tls wraps an alert
		text = strings.TrimPrefix(alert.Err.Error(), "tls: ")
	}
	return step + ": " + text, cause
}
