package trust

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
)

// Server returns the TLS configuration of a listener: mutual TLS 1.3, verified against the CAs that are trusted at the
// time of each handshake. allow may refuse an authenticated ID; nil allows every ID of the clusterset. Handshake errors
// are *RefusedError. It panics for a plaintext identity.
func (i *Identity) Server(allow func(ID) error, protos ...string) *tls.Config {
	c := i.config(allow, protos)
	c.ClientAuth = tls.RequestClientCert // VerifyConnection refuses those without, with a clearer error
	c.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return i.certificate(), nil }
	return c
}

// Client creates the TLS configuration of a dialer; serverName is sent as SNI
// and not compared with the certificate: the SPIFFE ID is what counts.
func (i *Identity) Client(allow func(ID) error, serverName string, protos ...string) *tls.Config {
	c := i.config(allow, protos)
	c.ServerName = serverName
	c.InsecureSkipVerify = true // the library's host-name check; VerifyConnection does ours
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return i.certificate(), nil }
	return c
}

func (i *Identity) config(allow func(ID) error, protos []string) *tls.Config {
	if i.plaintext {
		panic(errors.New("plaintext identity has no TLS configuration"))
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: protos,
		// A resumed session would outlive the rotation of a root.
		SessionTicketsDisabled: true,
		VerifyConnection:       func(cs tls.ConnectionState) error { return i.verifyPeer(cs, allow) },
	}
}

func (i *Identity) certificate() *tls.Certificate {
	svid := i.current.Load().svid
	c := &tls.Certificate{PrivateKey: svid.PrivateKey, Leaf: svid.Certificates[0]}
	for _, cert := range svid.Certificates {
		c.Certificate = append(c.Certificate, cert.Raw)
	}
	return c
}

// verifyPeer authenticates the other side of a handshake.
func (i *Identity) verifyPeer(cs tls.ConnectionState, allow func(ID) error) error {
	if len(cs.PeerCertificates) == 0 {
		return &RefusedError{Reason: ReasonNoCertificate}
	}
	m := i.current.Load()
	spiffe, _, err := x509svid.Verify(cs.PeerCertificates, m.bundle)
	if at := verifyTime(m.svid.Certificates[0], cs.PeerCertificates[0], time.Now()); err != nil && !at.IsZero() {
		spiffe, _, err = x509svid.Verify(cs.PeerCertificates, m.bundle, x509svid.WithTime(at))
	}
	if err != nil {
		r := newRefusedError(cs.PeerCertificates, m.bundle, err)
		if spiffe, err := x509svid.IDFromCert(cs.PeerCertificates[0]); err == nil && r.Reason == ReasonExpired && verifyUndated(cs.PeerCertificates, m.bundle) == nil {
			r.Vouched, _ = parseID(spiffe)
		}
		return r
	}
	id, err := parseID(spiffe)
	if err == nil && allow != nil {
		err = allow(id)
	}
	if err != nil {
		return &RefusedError{Reason: ReasonWrongIdentity, Peer: spiffe.String(), Issuer: issuerOf(cs.PeerCertificates), Err: err}
	}
	if err := i.checkRevoked(id, cs.PeerCertificates); err != nil {
		return err
	}
	return i.useInvitation(id, cs.PeerCertificates)
}

func (i *Identity) checkRevoked(id ID, chain []*x509.Certificate) error {
	if err := i.ledger.CheckRevoked(id.Cluster, chain); err != nil {
		return &RefusedError{Reason: ReasonRevoked, Peer: id.String(), Issuer: issuerOf(chain), Vouched: id, Err: err}
	}
	return nil
}

func (i *Identity) useInvitation(id ID, chain []*x509.Certificate) error {
	if err := i.ledger.UseInvitation(id.Cluster, chain[0]); err != nil && !i.plaintext {
		return &RefusedError{Reason: ReasonInvitation, Peer: id.String(), Issuer: issuerOf(chain), Vouched: id, Err: err}
	}
	return nil
}

// Trusts returns a *RefusedError if the peer of an open connection is revoked or its CA is no longer trusted. Expiry
// since the handshake is not an error: the peer may present a new certificate on its next connection.
func (i *Identity) Trusts(cs tls.ConnectionState) error {
	if len(cs.PeerCertificates) == 0 {
		return &RefusedError{Reason: ReasonNoCertificate}
	}
	m := i.current.Load()
	if err := verifyUndated(cs.PeerCertificates, m.bundle); err != nil {
		return newRefusedError(cs.PeerCertificates, m.bundle, err)
	}
	id, err := PeerID(cs)
	if err != nil {
		return err
	}
	return i.checkRevoked(id, cs.PeerCertificates)
}

// PeerID is the identity of the other side of an established connection, which
// the handshake has verified.
func PeerID(cs tls.ConnectionState) (ID, error) {
	if len(cs.PeerCertificates) == 0 {
		return ID{}, &RefusedError{Reason: ReasonNoCertificate}
	}
	spiffe, err := x509svid.IDFromCert(cs.PeerCertificates[0])
	if err != nil {
		return ID{}, fmt.Errorf("peer certificate: %w", err)
	}
	return parseID(spiffe)
}

// verifyTime returns another time for which to verify a peer's certificate that
// is out of date now, or zero if there is none. A clock that is earlier than our
// own certificate is certainly behind. Then the peer's is verified for the first
// moment at which both are valid. A clock that is ahead gets no such tolerance: it
// looks the same as a clusterset whose certificates have all expired.
func verifyTime(own, peer *x509.Certificate, now time.Time) time.Time {
	both := own.NotBefore
	if peer.NotBefore.After(both) {
		both = peer.NotBefore
	}
	if !now.Before(own.NotBefore) || !validAt(own, both) || !validAt(peer, both) {
		return time.Time{}
	}
	return both
}

func validAt(c *x509.Certificate, at time.Time) bool {
	return !at.Before(c.NotBefore) && !at.After(c.NotAfter)
}

// ClockDoubt returns an error if our certificate is expired or not yet valid according to the local clock.
func (i *Identity) ClockDoubt() error {
	own, now := i.current.Load().svid.Certificates[0], time.Now()
	if i.plaintext || validAt(own, now) {
		return nil
	}
	return fmt.Errorf("own certificate is valid from %s to %s, but this machine's clock says %s: set the clock, or reissue the certificate",
		own.NotBefore.UTC().Format(time.RFC3339), own.NotAfter.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
}
