package trust

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net/url"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
)

// This file is the built-in certificate authority, which the command "isthmus pki" runs. It creates the root CA of a
// clusterset, and issues and revokes its clusters' certificates.

// rootLifetime is long, because replacing a root CA affects every cluster.
const rootLifetime = 10 * 365 * 24 * time.Hour

// Authority is the root CA of a clusterset, with its key. SPIRE or cert-manager can replace it.
type Authority struct {
	clusterset string
	cert       *x509.Certificate
	key        *ecdsa.PrivateKey
}

// NewAuthority creates a root CA for a clusterset (a SPIFFE trust domain name). Its key is on the curve P-384.
func NewAuthority(clusterset string) (*Authority, error) {
	return NewAuthorityOn(elliptic.P384(), clusterset)
}

// NewAuthorityOn is like NewAuthority, with a key on the given curve.
func NewAuthorityOn(curve elliptic.Curve, clusterset string) (*Authority, error) {
	td, err := spiffeid.TrustDomainFromString(clusterset)
	if err != nil {
		return nil, fmt.Errorf("clusterset %q: %w", clusterset, err)
	}

	key, err := ecdsa.GenerateKey(curve, rand.Reader)
	if err != nil {
		return nil, err
	}
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return nil, err
	}

	// The key digest distinguishes two CAs of one clusterset in error messages.
	digest := sha256.Sum256(public)
	commonName := clusterset + " root " + hex.EncodeToString(digest[:4])

	now := time.Now()
	template := &x509.Certificate{
		Subject:               pkix.Name{Organization: []string{"Isthmus"}, CommonName: commonName},
		NotBefore:             now.Add(-Backdate), // tolerates clocks that are behind
		NotAfter:              now.Add(rootLifetime),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
		URIs:                  []*url.URL{td.ID().URL()},
	}
	der, err := signCertificate(template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	return &Authority{clusterset: clusterset, cert: cert, key: key}, nil
}

// LoadAuthority parses the output of CertPEM and KeyPEM.
func LoadAuthority(certPEM, keyPEM []byte) (*Authority, error) {
	certs, err := parseCertificates(certPEM)
	if err != nil {
		return nil, fmt.Errorf("CA certificate: %w", err)
	}
	cert := certs[0]
	if !cert.IsCA || len(cert.URIs) != 1 {
		return nil, errors.New("CA certificate: not a root CA created by `isthmus pki init`")
	}
	td, err := spiffeid.TrustDomainFromURI(cert.URIs[0])
	if err != nil {
		return nil, fmt.Errorf("CA certificate: %w", err)
	}

	parsed, err := parseKey(keyPEM)
	if err != nil {
		return nil, fmt.Errorf("CA key: %w", err)
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok || !key.PublicKey.Equal(cert.PublicKey) {
		return nil, errors.New("CA key: does not belong to the CA certificate")
	}
	return &Authority{clusterset: td.Name(), cert: cert, key: key}, nil
}

// Clusterset returns the CA's trust domain.
func (a *Authority) Clusterset() string { return a.clusterset }

// Issue creates a certificate (PEM, without the root) and its key (PKCS #8 PEM).
// The ID's clusterset must be the authority's.
func (a *Authority) Issue(id ID, lifetime time.Duration) (certPEM, keyPEM []byte, err error) {
	return a.issue(id, lifetime)
}

// Invite is like Issue, but creates an invitation: a certificate that is only accepted if its cluster first connects before
// the deadline.
func (a *Authority) Invite(id ID, lifetime time.Duration, deadline time.Time) (certPEM, keyPEM []byte, err error) {
	return a.issue(id, lifetime, InvitationDeadline(deadline))
}

// Revoke signs a revocation, and returns it as a line of text that gossip/replica distributes to all clusters.
func (a *Authority) Revoke(r Revocation) (record string, err error) { return r.Sign(a.key) }

// issue creates a key and its certificate. markers are texts, such as an invitation's deadline, that go into the organizational
// units of the subject. The Ledger, which checks revocations and invitations, reads the markers and the common name.
func (a *Authority) issue(id ID, lifetime time.Duration, markers ...string) (certPEM, keyPEM []byte, err error) {
	if id.Clusterset != a.clusterset {
		return nil, nil, fmt.Errorf("clusterset %q: this CA is for clusterset %q", id.Clusterset, a.clusterset)
	}
	spiffeID, err := id.spiffeID()
	if err != nil {
		return nil, nil, err
	}

	// A stronger key than the root's would cost more, and protect no better.
	key, err := ecdsa.GenerateKey(a.key.Curve, rand.Reader)
	if err != nil {
		return nil, nil, err
	}

	// Backdating tolerates clocks that are behind. The marker lets revocations by date find the true time of issue. Package
	// ledger trusts that marker only from a CA that NewAuthority has created, so other CAs do not backdate.
	now := time.Now()
	notBefore := now
	if MayBackdate(a.cert.Subject) {
		notBefore = now.Add(-Backdate)
		markers = append(markers, BackdatedUnit)
	}

	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: id.Cluster + " " + string(id.Role), OrganizationalUnit: markers},
		NotBefore:             notBefore,
		NotAfter:              now.Add(lifetime),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
		URIs:                  []*url.URL{spiffeID.URL()},
	}
	der, err := signCertificate(template, a.cert, key.Public(), a.key)
	if err != nil {
		return nil, nil, err
	}

	keyPEM, err = encodeKey(key)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), keyPEM, err
}

// CertPEM returns the CA certificate.
func (a *Authority) CertPEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.cert.Raw})
}

// KeyPEM returns the CA key in PKCS #8. Keep it offline.
func (a *Authority) KeyPEM() ([]byte, error) { return encodeKey(a.key) }

func encodeKey(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}

// signCertificate gives a template a random serial number, and returns the signed certificate in DER.
func signCertificate(template, parent *x509.Certificate, public any, key *ecdsa.PrivateKey) ([]byte, error) {
	// RFC 5280 section 4.1.2.2: positive, at most 20 bytes.
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, err
	}
	template.SerialNumber = serial.Add(serial, big.NewInt(1))
	return x509.CreateCertificate(rand.Reader, template, parent, public, key)
}
