package trust

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
)

// This file parses the PEM files of certificates and keys. Operators make them with many tools, so it accepts any order
// of blocks and any unencrypted key format, and each error says how to repair the file.

// pemNormalizer undoes what editors, Windows and `cat` do to a file, so that encoding/pem can read it.
var pemNormalizer = strings.NewReplacer(
	"\ufeff", "", "\xff\xfe", "", "\xfe\xff", "", // byte order marks
	"\x00", "", // PEM is ASCII, so UTF-16 without its zeros is the same text
	"\r\n", "\n", "\r", "\n",
	"-----END ", "\n-----END ", // the end marker must start a line
)

const pemBegin = "-----BEGIN "

// parsePEM returns the blocks of a file, which may have text around them.
func parsePEM(data []byte) ([]*pem.Block, error) {
	// Decode each block separately, because pem.Decode would silently skip a damaged one.
	pieces := strings.Split(pemNormalizer.Replace(string(data)), pemBegin)[1:]

	var all []*pem.Block
	for i, piece := range pieces {
		block, _ := pem.Decode([]byte(pemBegin + piece))
		if block == nil {
			return nil, fmt.Errorf("PEM block %d is damaged or has lost its line breaks; copy the file again", i+1)
		}
		all = append(all, block)
	}

	if len(all) == 0 {
		return nil, explainNotPEM(data)
	}
	return all, nil
}

// explainNotPEM returns the error for a file without PEM blocks. It recognizes the other common formats.
func explainNotPEM(data []byte) error {
	switch {
	case len(bytes.TrimSpace(data)) == 0:
		return errors.New("file is empty, want PEM")
	case bytes.HasPrefix(data, []byte("LS0tLS1CRUdJTi")): // "-----BEGIN"
		return errors.New("file is PEM in base64, as in a Secret's data; decode it with `base64 -d`")
	case data[0] == 0x30: // an ASN.1 sequence
		return errors.New("file is DER or PKCS #12, want PEM; convert it with `openssl x509`, `openssl pkey` or `openssl pkcs12 -nodes`")
	}
	return errors.New("file is not PEM; want what `isthmus pki issue`, cert-manager, openssl or Vault write")
}

// parseCertificates returns all certificates of a file, at least one.
func parseCertificates(data []byte) ([]*x509.Certificate, error) {
	blocks, err := parsePEM(data)
	if err != nil {
		return nil, err
	}

	var certs []*x509.Certificate
	for i, block := range blocks {
		if block.Type != "CERTIFICATE" && block.Type != "X509 CERTIFICATE" {
			continue
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("certificate in PEM block %d: %w", i+1, err)
		}
		certs = append(certs, cert)
	}

	if len(certs) == 0 {
		return nil, fmt.Errorf("file has no certificate but %s; specify the right file, or create one with `isthmus pki issue`",
			typesOf(blocks))
	}
	return certs, nil
}

// parseKey returns the first private key of a file: in PKCS #8, PKCS #1 (RSA) or SEC 1 (ECDSA).
func parseKey(data []byte) (crypto.Signer, error) {
	blocks, err := parsePEM(data)
	if err != nil {
		return nil, err
	}

	index := slices.IndexFunc(blocks, func(b *pem.Block) bool { return strings.HasSuffix(b.Type, "PRIVATE KEY") })
	if index < 0 {
		return nil, fmt.Errorf("file has no private key but %s; specify the right file, or create one with `isthmus pki issue`",
			typesOf(blocks))
	}
	block := blocks[index]
	if block.Type == "ENCRYPTED PRIVATE KEY" || block.Headers["DEK-Info"] != "" {
		return nil, errors.New("key is encrypted; decrypt it with `openssl pkey -in OLD -out NEW`")
	}

	// Try each format, because the block's type may name the wrong one.
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
	}
	if err != nil {
		key, err = x509.ParseECPrivateKey(block.Bytes)
	}
	signer, ok := key.(crypto.Signer)
	if err != nil || !ok {
		return nil, fmt.Errorf("%q is damaged or of a kind that is not supported; want an %s key as openssl writes it",
			block.Type, acceptedKeys)
	}
	return signer, nil
}

// typesOf lists the types of PEM blocks, for an error message.
func typesOf(blocks []*pem.Block) string {
	var types []string
	for _, block := range blocks {
		types = append(types, fmt.Sprintf("%q", block.Type))
	}
	return strings.Join(slices.Compact(types), ", ")
}

// newSVID returns a key with its certificate chain, which SPIFFE calls an SVID. certs may have the leaf and its CAs in
// any order, and may contain unrelated certificates. Of several certificates for the key, the first is the leaf.
func newSVID(certs []*x509.Certificate, key crypto.Signer) (*x509svid.SVID, error) {
	public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
	leaf := slices.IndexFunc(certs, func(c *x509.Certificate) bool { return ok && public.Equal(c.PublicKey) })
	if leaf < 0 {
		return nil, errors.New("key does not belong to the certificate")
	}

	var chainDER []byte
	for _, c := range buildChain(certs[leaf], certs) {
		chainDER = append(chainDER, c.Raw...)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return x509svid.ParseRaw(chainDER, keyDER)
}

// buildChain returns a leaf, followed by the intermediate CAs above it among certs. Peers have the root, so it is left out.
// It takes every CA that has an issuer's name, because a renewed or cross-signed CA has several certificates. The peer's
// verification picks those that chain to a root that it trusts.
func buildChain(leaf *x509.Certificate, certs []*x509.Certificate) []*x509.Certificate {
	chain := []*x509.Certificate{leaf}
	for i := 0; i < len(chain); i++ { // the chain grows during the loop
		for _, c := range certs {
			isIssuer := bytes.Equal(c.RawSubject, chain[i].RawIssuer)
			if isIssuer && !slices.ContainsFunc(chain, c.Equal) && !isSelfSigned(c) {
				chain = append(chain, c)
			}
		}
	}
	return chain
}

// isSelfSigned reports whether a certificate is a root. It checks the signature, because an intermediate CA may have the
// same name as its root.
func isSelfSigned(c *x509.Certificate) bool {
	return bytes.Equal(c.RawSubject, c.RawIssuer) && c.CheckSignature(c.SignatureAlgorithm, c.RawTBSCertificate, c.Signature) == nil
}
