package probe

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/fips140"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery/finding"
)

// maxHeader limits what an HTTP server may send in one check. The body is not read, and crypto/tls has limits of its own.
const maxHeader = 64 << 10

// checkHTTP sends a GET request and checks the status. It follows no redirect, uses no proxy and reads no body. It
// returns the problem, or "", and its cause. It also records in r the status, the certificates and any redirect to
// HTTPS, by which a published host is judged.
func checkHTTP(ctx context.Context, conn net.Conn, t Target, r *result) (string, finding.Code) {
	u, err := url.ParseRequestURI(cmp.Or(t.Path, "/"))
	if err != nil {
		return "http: invalid path", ""
	}
	u.Host = netip.AddrPortFrom(t.Addr, t.Port).String()
	request := &http.Request{
		URL:    u,
		Host:   cmp.Or(t.ServerName, t.Host),
		Close:  true,
		Header: http.Header{"User-Agent": {"isthmus-probe"}},
	}

	if t.Secure {
		return checkHTTPS(ctx, newTLSClient(conn, t), request, t, r)
	}

	response, err := fetchHeader(conn, request) //nolint:bodyclose // closing would read the body
	if err != nil {
		return describeFailure(ctx, "http", err)
	}
	r.visit.isSentToHTTPS = redirectsToHTTPS(response, t.ServerName)
	return r.recordStatus(t, response.StatusCode), ""
}

// checkHTTPS sends the request of checkHTTP over TLS. A published host that demands a client certificate passes, because
// the prober has none to offer. The server shows that demand with an HTTP status, or by ending the connection.
func checkHTTPS(ctx context.Context, client *tlsClient, request *http.Request, t Target, r *result) (string, finding.Code) {
	defer client.Close() //nolint:errcheck // the result is known by then

	response, err := fetchHeader(client, request) //nolint:bodyclose // closing would read the body
	mayNeedCertificate := t.ServerName != "" && client.isCertificateRequested
	if err == nil {
		r.chain = client.provenChain()
		r.visit.needsCertificate = mayNeedCertificate && refusesAnonymous(response.StatusCode)
		return r.recordStatus(t, response.StatusCode), ""
	}

	if mayNeedCertificate && ctx.Err() == nil {
		demand := client.classifyDemand(err)
		if demand == demandShown {
			r.chain = client.provenChain()
			r.visit.needsCertificate = true
			return "", ""
		}
		r.visit.needsTLS12Retry = demand == demandUnclear
	}
	return describeFailure(ctx, "http", err)
}

// recordStatus stores the status of an HTTP response. It returns the problem, or "" if the check passes.
func (r *result) recordStatus(t Target, status int) string {
	r.responds = true
	r.visit.status = status
	if t.acceptsStatus(status) || r.visit.needsCertificate {
		return ""
	}
	return fmt.Sprintf("http: status %d", status)
}

func (t Target) acceptsStatus(status int) bool {
	firstFailure := http.StatusBadRequest
	if t.AnyStatus {
		firstFailure = http.StatusInternalServerError
	}
	return status >= http.StatusOK && status < firstFailure
}

// fetchHeader returns the final response to a request, without its body. An http.Transport would add three goroutines and 8 KiB of
// buffers to each check, and a name server can have a thousand under way.
func fetchHeader(conn net.Conn, request *http.Request) (*http.Response, error) {
	var text bytes.Buffer
	if err := request.Write(&text); err != nil {
		return nil, err
	}
	if _, err := text.WriteTo(conn); err != nil {
		return nil, err
	}

	const usualHeader = 512 // bytes
	limited := &io.LimitedReader{R: conn, N: maxHeader}
	reader := bufio.NewReaderSize(limited, usualHeader)
	for {
		response, err := http.ReadResponse(reader, request)
		switch {
		case err != nil && limited.N == 0:
			return nil, errors.New("header too long")
		case err != nil:
			return nil, err
		}

		isInterim := response.StatusCode/100 == 1 && response.StatusCode != http.StatusSwitchingProtocols
		if !isInterim {
			return response, nil
		}
	}
}

// checkTLS performs a TLS handshake. A peer that requests a client certificate counts as healthy, because the prober
// has none to finish the handshake with.
// It returns the problem, or "", and its cause, and stores the server's certificates in r.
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

// namesCluster reports whether a certificate has a SPIFFE ID of a cluster. This detects wrong addresses and load balancers that
// terminate TLS. The tunnel verifies the signature.
func namesCluster(cert *x509.Certificate, cluster string) bool {
	return slices.ContainsFunc(cert.URIs, func(u *url.URL) bool {
		return u.Scheme == "spiffe" && strings.HasPrefix(u.Path, "/cluster/"+cluster+"/")
	})
}

// keyExchanges returns the same ones as the default of crypto/tls. With an explicit list, it sends X25519 as its second key share
// instead of P-384, which doubles the cost of a check, and takes a further round trip with servers that lack that curve.
func keyExchanges() []tls.CurveID {
	// A list would override tlsmlkem=0, which users need behind firewalls that drop a large ClientHello. And where X25519 is
	// forbidden, it would leave no second share.
	settings := os.Getenv("GODEBUG")
	if strings.Contains(settings, "mlkem=") || strings.Contains(settings, "tlskex=") || fips140.Enabled() {
		return nil
	}
	return []tls.CurveID{
		tls.X25519MLKEM768, tls.SecP256r1MLKEM768, tls.SecP384r1MLKEM1024, tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521,
	}
}

// tlsClient is the TLS side of a check. It has no certificate, and accepts any: health checks send no secrets.
type tlsClient struct {
	*tls.Conn
	isCertificateRequested bool
}

func newTLSClient(conn net.Conn, t Target) *tlsClient {
	c := &tlsClient{}
	c.Conn = tls.Client(conn, &tls.Config{
		ServerName:         cmp.Or(t.ServerName, t.Host),
		InsecureSkipVerify: true,
		MinVersion:         tls.VersionTLS10,
		MaxVersion:         t.maxTLSVersion,
		CurvePreferences:   keyExchanges(),
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			c.isCertificateRequested = true
			return &tls.Certificate{}, nil
		},
	})
	return c
}

// provenChain returns the server's certificates if it has shown that it has their key. Anyone can replay the certificates alone.
func (c *tlsClient) provenChain() []*x509.Certificate {
	state := c.ConnectionState()
	// The handshake may have failed only for lack of a client certificate. Then the signed key exchange is the proof.
	// Up to TLS 1.2, a server can skip that and still request a certificate, which leaves CurveID at 0.
	hasSigned := c.isCertificateRequested && state.CurveID != 0
	if !state.HandshakeComplete && !hasSigned {
		return nil
	}
	return state.PeerCertificates
}

// refusalAlerts are the TLS alerts with which servers reject a client that has no certificate: handshake_failure, bad_certificate,
// certificate_unknown, unknown_ca, access_denied and certificate_required (RFC 8446, section 6).
var refusalAlerts = []tls.AlertError{40, 42, 46, 48, 49, 116}

// certificateDemand says whether a server that has requested a client certificate also requires one.
type certificateDemand int

const (
	demandNotShown certificateDemand = iota // the error has another cause
	demandShown                             // the server has rejected the client
	demandUnclear                           // only a second check with TLS 1.2 can tell
)

// classifyDemand interprets an error that has followed the server's request for a client certificate.
func (c *tlsClient) classifyDemand(err error) certificateDemand {
	state := c.ConnectionState()
	opErr, isOpErr := errors.AsType[*net.OpError](err)
	if isOpErr && opErr.Op == "write" && state.HandshakeComplete { // the alert that came before the reset is still unread
		_, err = c.Read(make([]byte, 1))
	}

	switch {
	case state.HandshakeComplete && state.Version < tls.VersionTLS13: // the server has accepted the client
		return demandNotShown
	case isRefusalAlert(err):
		return demandShown
	case !isClosedByPeer(err):
		return demandNotShown
	case state.HandshakeComplete:
		// In TLS 1.3 the client's handshake ends before the server has judged it. So a server that closes without an
		// alert may require a certificate, or just have a dead backend.
		return demandUnclear
	}
	return demandShown // the server has closed the connection during the handshake
}

// isRefusalAlert reports whether err is one of refusalAlerts. It compares texts, because crypto/tls does not export the
// type of the alerts that it receives.
func isRefusalAlert(err error) bool {
	opErr, isOpErr := errors.AsType[*net.OpError](err)
	if !isOpErr || opErr.Op != "remote error" {
		return false
	}
	return slices.ContainsFunc(refusalAlerts, func(a tls.AlertError) bool { return a.Error() == opErr.Err.Error() })
}

// isClosedByPeer reports whether the server has closed or reset the connection.
func isClosedByPeer(err error) bool {
	opErr, isOpErr := errors.AsType[*net.OpError](err)
	isReset := isOpErr && slices.Contains([]string{"read", "write"}, opErr.Op) && !opErr.Timeout()
	return isReset || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// visit is what a check has learned about the experience of a host's visitors.
//
// The targets of a published host have a ServerName, and their checks act like a browser: they can follow a redirect to
// HTTPS, and verify the certificate.
type visit struct {
	accepts          bool // the server accepted the connection
	status           int  // the HTTP status, or 0
	isSentToHTTPS    bool // the response redirects to HTTPS on the same host
	isRedirected     bool // the check has followed that redirect
	needsCertificate bool // the server demands a client certificate
	needsTLS12Retry  bool // the server may demand one; completeVisit retries with TLS 1.2 to find out
}

// completeVisit makes the further connections that the first result, r, calls for, and returns the final result.
func completeVisit(ctx context.Context, dial DialFunc, t Target, r result) result {
	isRedirected := t.FollowsRedirect && r.visit.isSentToHTTPS
	if isRedirected {
		t.Port = 443
		t.Secure = true
		r = checkPort(ctx, dial, t)
	}

	// In TLS 1.2, a server that demands a client certificate fails the handshake itself.
	if r.visit.needsTLS12Retry {
		t.maxTLSVersion = tls.VersionTLS12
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

// refusesAnonymous reports whether an ingress may answer a missing client certificate with a status. nginx completes the handshake,
// and then replies 400, or its own code 496. A rule that requires the certificate for some paths gives 403.
func refusesAnonymous(status int) bool {
	const nginxNoCertificate = 496
	return status == http.StatusBadRequest || status == http.StatusForbidden || status == nginxNoCertificate
}

// redirectsToHTTPS reports whether a response sends a browser to port 443 of a host.
func redirectsToHTTPS(response *http.Response, host string) bool {
	switch response.StatusCode {
	case http.StatusMovedPermanently, http.StatusFound, http.StatusSeeOther, http.StatusTemporaryRedirect, http.StatusPermanentRedirect:
	default:
		return false
	}

	to, err := url.Parse(response.Header.Get("Location"))
	if err != nil || to.Scheme != "https" {
		return false
	}
	return strings.EqualFold(strings.TrimSuffix(to.Hostname(), "."), host) && cmp.Or(to.Port(), "443") == "443"
}
