package trust

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
)

// Reason is why a peer was refused, in one word. It is a metric's label.
type Reason string

// The reasons.
const (
	ReasonNoCertificate Reason = "no_certificate"
	ReasonWrongRoot     Reason = "wrong_root"
	ReasonExpired       Reason = "expired"
	ReasonNotSPIFFE     Reason = "not_spiffe"
	ReasonWrongIdentity Reason = "wrong_identity"
	ReasonRevoked       Reason = "revoked"
	ReasonInvitation    Reason = "invitation"
)

// RefusedError says which peer was refused and why.
type RefusedError struct {
	Reason  Reason
	Peer    string   // the SPIFFE ID it claims, "" when it claims none
	Issuer  string   // who issued its certificate
	Trusted []string // the roots that we trust
	// Vouched is whose certificate it is if a trusted CA has signed it and it is out of date, revoked or from an expired invitation.
	Vouched ID
	Err     error

	// ourClusterset and peerClusterset are set if they differ. No root is trusted for another clusterset, not even our own.
	ourClusterset, peerClusterset string
}

func (e *RefusedError) Error() string {
	peer := cmp.Or(e.Peer, "peer")
	switch e.Reason {
	case ReasonNoCertificate:
		return fmt.Sprintf("%s refused: it presented no certificate", peer)
	case ReasonWrongRoot:
		if e.peerClusterset != "" {
			return fmt.Sprintf("%s refused: its certificate is for clusterset %q, and ours for %q: correct the address, or issue both for the same clusterset",
				peer, e.peerClusterset, e.ourClusterset)
		}
		return fmt.Sprintf("%s refused: its certificate was issued by %q, which does not chain to a trusted root CA (%s)",
			peer, e.Issuer, strings.Join(e.Trusted, ", "))
	case ReasonExpired:
		// Without the present time, which x509 adds: repeated lines of a log must be equal.
		what := "has expired or is not yet valid"
		if invalid := (x509.CertificateInvalidError{}); errors.As(e.Err, &invalid) && invalid.Cert != nil {
			what += fmt.Sprintf(": it is for %s to %s", invalid.Cert.NotBefore.UTC().Format(time.RFC3339), invalid.Cert.NotAfter.UTC().Format(time.RFC3339))
		}
		return fmt.Sprintf("%s refused: its certificate, issued by %q, %s (the clock is this machine's)", peer, e.Issuer, what)
	}
	return fmt.Sprintf("%s refused: %v", peer, e.Err)
}

func (e *RefusedError) Unwrap() error { return e.Err }

// newRefusedError classifies a verification error of package x509svid.
func newRefusedError(certs []*x509.Certificate, bundle *x509bundle.Bundle, err error) *RefusedError {
	claimed, _ := x509svid.IDFromCert(certs[0]) // zero if it has none
	r := &RefusedError{Reason: ReasonWrongRoot, Peer: claimed.String(), Issuer: issuerOf(certs), Trusted: rootsOf(bundle), Err: err}
	var invalid x509.CertificateInvalidError
	switch {
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		r.Reason, r.Err = ReasonExpired, invalid // without the prefixes of two libraries
	case claimed.IsZero():
		r.Reason = ReasonNotSPIFFE
	case bundle != nil && claimed.TrustDomain() != bundle.TrustDomain():
		r.ourClusterset = bundle.TrustDomain().Name()
		r.peerClusterset = claimed.TrustDomain().Name()
	}
	return r
}

// issuerOf returns the last issuer of a chain, which must not be empty.
func issuerOf(certs []*x509.Certificate) string {
	return certs[len(certs)-1].Issuer.String()
}

func rootsOf(bundle *x509bundle.Bundle) []string {
	if bundle == nil {
		return nil
	}
	var names []string
	for _, root := range bundle.X509Authorities() {
		names = append(names, fmt.Sprintf("%q", root.Subject.String()))
	}
	return names
}
