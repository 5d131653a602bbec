package trust

import (
	"errors"

	"github.com/isthmus-dns/isthmus/discovery/finding"
)

// This file tells `isthmus status` that a dial has failed in TLS, so that it does not advise opening a port that is open.

// HandshakeError gives the error of a dialer's TLS handshake a code, for [HandshakeRemedy]. It bounds the text, which may
// have names from the certificate of any server.
func HandshakeError(err error) error {
	code := finding.HandshakeFailed
	refused, isRefused := errors.AsType[*RefusedError](err)
	isOtherServer := isRefused && (refused.Reason == ReasonNotSPIFFE || refused.Reason == ReasonWrongIdentity)
	if isRefused && !isOtherServer {
		code = finding.CertificateRefused
	}
	return finding.New(code, "%.1000w", err)
}

// RemedyAlgorithms is the remedy for a handshake that reaches the intended peer, and finds no common algorithm.
const RemedyAlgorithms = "check that both clusters allow the same keys and key exchanges, which GODEBUG and FIPS mode restrict: " +
	"see docs/certificates.md#key-types"

// HandshakeRemedy returns the remedy for a dial that has failed in the TLS handshake, or "" after any other error. There is none
// for a revoked peer either, which new certificates would readmit.
func HandshakeRemedy(err error) string {
	switch code := finding.CodeOf(err); {
	case code == finding.CertificateRefused && !errors.Is(err, ErrRevoked):
		return "both clusters need valid certificates from the same CA, for the same clusterset: " +
			"run `isthmus connect` again if it installed them, or issue new ones with `isthmus pki issue`"
	case code == finding.HandshakeFailed:
		return "TCP connects, but TLS fails. Check that Isthmus runs at that address, and that the load balancers and firewalls on the " +
			"path pass TCP unchanged: no TLS termination, filter or PROXY protocol. Then " + RemedyAlgorithms
	}
	return ""
}
