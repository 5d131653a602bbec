package trust

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
)

// This file judges the kinds of keys: whether a process can use its own, and which of the trusted CAs are weak.

// acceptedKeys names the kinds of signatureSchemes, for errors.
const acceptedKeys = "ECDSA (P-384, P-521 or P-256), Ed25519 or RSA"

// signatureSchemes are those of TLS 1.3 for the keys whose messages Signer.verify can check.
var signatureSchemes = []tls.SignatureScheme{
	tls.ECDSAWithP256AndSHA256, tls.ECDSAWithP384AndSHA384, tls.ECDSAWithP521AndSHA512, tls.Ed25519, tls.PSSWithSHA256,
}

// checkKey returns an error unless a certificate's key can sign both handshakes and messages. A process with any other key would
// start, and then reach no peer.
func checkKey(leaf *x509.Certificate, key crypto.Signer) error {
	if err := trySigning(key); err != nil {
		return fmt.Errorf("this %s key cannot sign (%w); reissue the certificate with another key: %s. "+
			"`isthmus pki issue` takes the curve of its CA, which only a rotation changes: see docs/certificates.md#rotate-the-root-ca",
			kindOf(leaf), err, acceptedKeys)
	}
	return nil
}

// trySigning lets the libraries decide, because what they accept also depends on GODEBUG and on FIPS mode.
func trySigning(key crypto.Signer) error {
	request := tls.CertificateRequestInfo{Version: tls.VersionTLS13, SignatureSchemes: signatureSchemes}
	if err := request.SupportsCertificate(&tls.Certificate{PrivateKey: key}); err != nil {
		return err
	}

	digest, opts := digestFor(key.Public(), []byte("isthmus key check"))
	signature, err := key.Sign(rand.Reader, digest, opts)
	if err == nil && len(signature) > maxSigLen {
		return errors.New("its signatures are longer than peers accept")
	}
	return err
}

// kindOf names the algorithm of a certificate's key, or the curve for ECDSA.
func kindOf(cert *x509.Certificate) string {
	if key, ok := cert.PublicKey.(*ecdsa.PublicKey); ok {
		return key.Params().Name
	}
	return cert.PublicKeyAlgorithm.String()
}

// WeakRoot is a trusted CA whose key is of a kind that Go steers away from, and refuses with GODEBUG=tlsauth=no256ecc.
type WeakRoot struct{ Subject, Kind string }

// WeakRoots returns the trusted CAs that have a P-256 or Ed25519 key. Each can vouch for any cluster, even if another CA has issued
// our own certificate.
func (i *Identity) WeakRoots() (weak []WeakRoot) {
	if i.plaintext {
		return nil
	}

	for _, root := range i.current.Load().bundle.X509Authorities() {
		if kind := kindOf(root); kind == "P-256" || kind == "Ed25519" {
			weak = append(weak, WeakRoot{Subject: root.Subject.String(), Kind: kind})
		}
	}
	return weak
}
