package probe

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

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

// isRefusal reports whether an error, after the request for a client certificate, means that the server requires one.
//
// In TLS 1.3 the client's handshake ends before the server has judged it. So a server that closes without an alert may
// require a certificate, or just have a dead backend. Then needsTLS12Retry is true, and completeVisit repeats the check with
// TLS 1.2, where a refusal fails the handshake itself.
func (c *tlsClient) isRefusal(err error) (isRefused, needsTLS12Retry bool) {
	state := c.ConnectionState()
	opErr, isOpErr := errors.AsType[*net.OpError](err)
	if isOpErr && opErr.Op == "write" && state.HandshakeComplete { // the alert that came before the reset is still unread
		_, err = c.Read(make([]byte, 1))
		opErr, isOpErr = errors.AsType[*net.OpError](err)
	}

	isReset := isOpErr && slices.Contains([]string{"read", "write"}, opErr.Op) && !opErr.Timeout()
	isClosed := isReset || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	switch {
	case state.HandshakeComplete && state.Version < tls.VersionTLS13: // the server has accepted the client
		return false, false
	case isOpErr && opErr.Op == "remote error": // how crypto/tls wraps an alert, whose type it does not export
		return slices.ContainsFunc(refusalAlerts, func(a tls.AlertError) bool { return a.Error() == opErr.Err.Error() }), false
	case state.HandshakeComplete:
		return false, isClosed
	}
	return isClosed, false
}
