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
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
)

// Signature is a signature and what is needed to check it. For peers that have
// seen the chain before, the KeyID is enough.
type Signature struct {
	KeyID []byte   // the first 16 bytes of SHA-256 of the leaf's DER
	Sig   []byte   // over SHA-256 of the message; Ed25519: over the message
	Chain [][]byte // DER, leaf first, without the root; may be empty
}

// Bounds on what a peer may send as a signature.
const (
	keyIDLen   = 16
	maxChain   = 4       // leaf and three intermediates
	maxCertLen = 8 << 10 // bytes; an RSA-4096 leaf takes 2 KiB
	maxSigLen  = 1 << 10 // bytes; RSA-4096 takes 512
	// maxSigners bounds the cache of verified keys: two watchers in each of
	// 1,000 clusters, and as many again while keys rotate.
	maxSigners = 4096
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

// Verify checks a signature over a message and returns its signer. It ignores the
// certificate's dates, so that a wrong clock changes no DNS answer. Connections
// check dates, and a compromised key is revoked. Errors:
// ErrUnknownKey, ErrBadSignature, *RefusedError.
func (i *Identity) Verify(message []byte, s Signature) (*Signer, error) {
	if len(s.KeyID) != keyIDLen || len(s.Sig) > maxSigLen {
		return nil, ErrBadSignature
	}
	signer, err := i.current.Load().signers.get(s)
	if err != nil {
		return nil, err
	}
	if !signer.verifyOnce(message, s.Sig) {
		return nil, fmt.Errorf("%s: %w", signer.ID, ErrBadSignature)
	}
	if err := i.checkRevoked(signer.ID, signer.certs); err != nil {
		return nil, err
	}
	if i.id.Role == Watcher { // agents get only what their watcher has accepted
		if err := i.useInvitation(signer.ID, signer.certs); err != nil {
			return nil, err
		}
	}
	return signer, nil
}

// Signer is who made a signature, and the chain of certificates that others
// need to check it. Immutable.
type Signer struct {
	ID    ID
	Chain [][]byte // as in Signature, never empty
	certs []*x509.Certificate
}

// signers remembers keys whose chains were verified under one bundle.
type signers struct {
	bundle *x509bundle.Bundle // nil: accept any chain

	mu    sync.Mutex
	known map[[keyIDLen]byte]*Signer
}

func newSigners(bundle *x509bundle.Bundle) *signers {
	return &signers{bundle: bundle, known: map[[keyIDLen]byte]*Signer{}}
}

// copyTrusted copies the signers that the new CA bundle still trusts. Each missing one costs a pull, for up to a
// thousand clusters.
func (s *signers) copyTrusted(before *signers) {
	before.mu.Lock()
	known := maps.Clone(before.known)
	before.mu.Unlock()
	for key, signer := range known {
		if again, err := s.verifyChain(key, signer.Chain); err == nil {
			s.known[key] = again
		}
	}
}

func (s *signers) get(sig Signature) (*Signer, error) {
	key := [keyIDLen]byte(sig.KeyID)
	s.mu.Lock()
	known := s.known[key]
	s.mu.Unlock()
	if known != nil {
		return known, nil
	}
	if len(sig.Chain) == 0 {
		return nil, ErrUnknownKey
	}
	made, err := s.verifyChain(key, sig.Chain)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for other := range s.known {
		if len(s.known) < maxSigners {
			break
		}
		delete(s.known, other) // any: it comes back with a pull
	}
	s.known[key] = made
	return made, nil
}

func (s *signers) verifyChain(key [keyIDLen]byte, chain [][]byte) (*Signer, error) {
	if len(chain) > maxChain {
		return nil, fmt.Errorf("certificate chain: %d certificates, at most %d are allowed: %w", len(chain), maxChain, ErrBadSignature)
	}
	var certs []*x509.Certificate
	for _, der := range chain {
		if len(der) > maxCertLen {
			return nil, fmt.Errorf("certificate chain: certificate of %d bytes, at most %d are allowed: %w", len(der), maxCertLen, ErrBadSignature)
		}
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("certificate chain: %w: %w", ErrBadSignature, err)
		}
		certs = append(certs, cert)
	}
	if [keyIDLen]byte(keyID(chain[0])) != key {
		return nil, fmt.Errorf("certificate chain: does not match the key ID: %w", ErrBadSignature)
	}
	spiffe, err := x509svid.IDFromCert(certs[0])
	if err != nil {
		return nil, newRefusedError(certs, s.bundle, err)
	}
	if s.bundle != nil {
		if err := verifyUndated(certs, s.bundle); err != nil {
			return nil, newRefusedError(certs, s.bundle, err)
		}
	}
	id, err := parseID(spiffe)
	if err != nil {
		return nil, &RefusedError{Reason: ReasonWrongIdentity, Peer: spiffe.String(), Err: err}
	}
	return &Signer{ID: id, certs: certs, Chain: chain}, nil
}

// verifyUndated checks that a chain was valid at some time, not that it is valid
// now. It tries the time at which the leaf began. A root or an intermediate that
// was renewed with its key began later, so it tries those times, too.
func verifyUndated(certs []*x509.Certificate, bundle *x509bundle.Bundle) error {
	begins := certs[0].NotBefore
	_, _, err := x509svid.Verify(certs, bundle, x509svid.WithTime(begins))
	if err == nil {
		return nil
	}
	for _, above := range slices.Concat(certs[1:], bundle.X509Authorities()) {
		if !above.NotBefore.After(begins) {
			continue
		}
		if _, _, err := x509svid.Verify(certs, bundle, x509svid.WithTime(above.NotBefore)); err == nil {
			return nil
		}
	}
	return err
}

// verified are hashes of the last good signatures, with their keys and messages. A watcher, an agent and a
// tunnel in one process all check the same ones, which takes 0.1 ms each time.
var verified [1 << 12]atomic.Pointer[[sha256.Size]byte]

// verifyOnce is verify, unless this process has just done the same.
func (s *Signer) verifyOnce(message, sig []byte) bool {
	leaf, signed := sha256.Sum256(s.Chain[0]), sha256.Sum256(message)
	sum := sha256.Sum256(slices.Concat(leaf[:], signed[:], sig))
	place := &verified[int(binary.BigEndian.Uint16(sum[:]))%len(verified)]
	if last := place.Load(); last != nil && *last == sum {
		return true
	}
	good := s.verify(message, sig)
	if good {
		place.Store(&sum)
	}
	return good
}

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

// digestFor is what is signed with a key: Ed25519 hashes by itself.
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
