package trust

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
)

// This file signs and verifies messages with the keys of the TLS certificates. Peers relay a cluster's updates, so TLS
// alone cannot prove which cluster has published one.

// Signature is a signature with the signer's certificate chain. For peers that have seen the chain before, the KeyID
// is enough.
type Signature struct {
	KeyID []byte   // the first 16 bytes of SHA-256 of the leaf's DER
	Sig   []byte   // over SHA-256 of the message; Ed25519: over the message
	Chain [][]byte // DER, leaf first, without the root; may be empty
}

// Signer is the verified identity behind a signature, with the certificate chain that others need to check it. It is
// immutable.
type Signer struct {
	ID    ID
	Chain [][]byte            // as in Signature, never empty
	certs []*x509.Certificate // Chain, parsed
}

// Bounds on what a peer may send as a signature.
const (
	keyIDLen   = 16
	maxChain   = 4       // leaf and three intermediates
	maxCertLen = 8 << 10 // bytes; an RSA-4096 leaf takes 2 KiB
	maxSigLen  = 1 << 10 // bytes; RSA-4096 takes 512
)

// ErrUnknownKey means that a signature has no chain and its key is not cached. The caller should request the chain.
var ErrUnknownKey = errors.New("signing key is not known yet")

// ErrBadSignature means that a signature does not match its message.
var ErrBadSignature = errors.New("signature does not match")

// Sign signs a message with the current key. The message must begin with a
// string that says what it is, so that no signature serves two purposes.
func (i *Identity) Sign(message []byte) (Signature, error) {
	c := i.certificate()
	digest, opts := digestFor(c.Leaf.PublicKey, message)
	sig, err := c.PrivateKey.(crypto.Signer).Sign(rand.Reader, digest, opts)
	if err != nil {
		return Signature{}, fmt.Errorf("signature: %w", err)
	}
	return Signature{KeyID: keyID(c.Leaf.Raw), Sig: sig, Chain: c.Certificate}, nil
}

// Verify checks a signature over a message and returns its signer. It ignores the certificate's dates, so that a wrong
// clock changes no DNS answer. That is safe because TLS connections check the dates, and a compromised key is revoked.
// A watcher also records an invitation's use. The error is or wraps ErrUnknownKey, ErrBadSignature or a *RefusedError.
func (i *Identity) Verify(message []byte, s Signature) (*Signer, error) {
	if len(s.KeyID) != keyIDLen || len(s.Sig) > maxSigLen {
		return nil, ErrBadSignature
	}

	signer, err := i.current.Load().signers.findOrVerify(s)
	if err != nil {
		return nil, err
	}
	if !signer.verifyCached(message, s.Sig) {
		return nil, fmt.Errorf("%s: %w", signer.ID, ErrBadSignature)
	}

	if err := i.checkRevoked(signer.ID, signer.certs); err != nil {
		return nil, err
	}
	// Only watchers check invitations. The other roles get all messages from a local watcher, which has accepted them.
	if i.id.Role == Watcher {
		if err := i.useInvitation(signer.ID, signer.certs); err != nil {
			return nil, err
		}
	}
	return signer, nil
}

// recentlyVerified caches hashes of valid signatures, each together with its certificate and message. A hash has one
// possible slot, and overwrites what is there. The cache is global, because several roles can run in one process. They
// all check the same signatures, which takes about 1 ms each time with P-384.
var recentlyVerified [1 << 12]atomic.Pointer[[sha256.Size]byte]

// verifyCached is like verify, but skips the work if this process has recently verified the same signature.
func (s *Signer) verifyCached(message, sig []byte) bool {
	leafHash, messageHash := sha256.Sum256(s.Chain[0]), sha256.Sum256(message)
	hash := sha256.Sum256(slices.Concat(leafHash[:], messageHash[:], sig))
	slot := &recentlyVerified[int(binary.BigEndian.Uint16(hash[:]))%len(recentlyVerified)]
	if cached := slot.Load(); cached != nil && *cached == hash {
		return true
	}

	isValid := s.verify(message, sig)
	if isValid {
		slot.Store(&hash)
	}
	return isValid
}

// verify reports whether sig is the signer's signature of a message.
func (s *Signer) verify(message, sig []byte) bool {
	digest, _ := digestFor(s.certs[0].PublicKey, message)
	switch key := s.certs[0].PublicKey.(type) {
	case *ecdsa.PublicKey:
		return ecdsa.VerifyASN1(key, digest, sig)
	case ed25519.PublicKey:
		return ed25519.Verify(key, digest, sig)
	case *rsa.PublicKey:
		return rsa.VerifyPKCS1v15(key, crypto.SHA256, digest, sig) == nil
	}
	return false
}

// digestFor returns what a key of this type signs: the hash of the message or, for Ed25519, the message itself. Peers
// verify with SHA-256 on every curve, so another hash would need a new feature.
func digestFor(public crypto.PublicKey, message []byte) ([]byte, crypto.SignerOpts) {
	if _, ok := public.(ed25519.PublicKey); ok {
		return message, crypto.Hash(0)
	}
	sum := sha256.Sum256(message)
	return sum[:], crypto.SHA256
}

func keyID(leaf []byte) []byte {
	sum := sha256.Sum256(leaf)
	return sum[:keyIDLen]
}
