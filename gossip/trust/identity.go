package trust

import (
	"crypto/elliptic"
	"crypto/x509"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"

	"github.com/isthmus-dns/isthmus/discovery"
)

// Identity is this process's certificate and key, and the root CAs that it trusts. It is safe for concurrent use. Run
// replaces the certificates when their files change.
type Identity struct {
	id                 ID
	files              Files
	initialFingerprint string // taken before the files were first read, so that Run misses no change
	plaintext          bool   // made by Insecure, and so without files

	current atomic.Pointer[material]
	ledger  *Ledger          // revocations and used invitations
	changed discovery.Signal // see Changed
}

// material is one consistent state of the certificate, key and CA files. A reload replaces it as a whole.
type material struct {
	svid     *x509svid.SVID     // SPIFFE's term for our certificate chain with its key
	bundle   *x509bundle.Bundle // the trusted root CAs; nil when plaintext
	signers  *signerCache       // the peers' signing keys that were verified against bundle
	expiring *x509.Certificate  // the certificate whose expiry ends our chain: the leaf, or a CA that expires earlier
}

// Load reads an identity from PEM files. The certificate must chain to the CA file, and its SPIFFE trust domain must be
// the given clusterset, unless that is empty. Errors name the file and the remedy.
func Load(files Files, clusterset string) (*Identity, error) {
	i := &Identity{files: files, initialFingerprint: files.fingerprint()}
	m, err := files.load(clusterset)
	if err != nil {
		return nil, err
	}
	if i.id, err = parseID(m.svid.ID); err != nil {
		return nil, fmt.Errorf("%s: %w", files.Cert, err)
	}

	i.ledger = NewLedger(i.changed.Notify)
	i.setMaterial(m)
	return i, nil
}

// Insecure returns an identity for plaintext connections. Messages are signed with a throwaway key, and any
// self-consistent signature is accepted: any client that reaches the port can publish for any cluster.
func Insecure(id ID) (*Identity, error) {
	authority, err := NewAuthorityOn(elliptic.P256(), id.Clusterset) // the signatures prove nothing, so they may as well be cheap
	if err != nil {
		return nil, err
	}
	cert, key, err := authority.Issue(id, 100*365*24*time.Hour)
	if err != nil {
		return nil, err
	}
	svid, err := x509svid.Parse(cert, key)
	if err != nil {
		return nil, err
	}

	i := &Identity{id: id, plaintext: true}
	i.ledger = NewLedger(i.changed.Notify)
	i.current.Store(&material{svid: svid, signers: newSignerCache(nil), expiring: svid.Certificates[0]})
	return i, nil
}

// ID returns this process's identity. It never changes: a new certificate with
// another identity is refused.
func (i *Identity) ID() ID { return i.id }

// Plaintext reports whether connections carry no TLS (insecure: true).
func (i *Identity) Plaintext() bool { return i.plaintext }

// Roots returns an opaque value that changes whenever the trusted CAs or the revocations do. Compare two with ==.
func (i *Identity) Roots() any {
	// Each reload makes a new bundle, even of the same CAs, so bundles cannot be compared with ==. The cache of signers can:
	// replaceMaterial keeps it until the CAs change.
	return [2]any{i.current.Load().signers, i.ledger.Generation()}
}

// Ledger returns the list of revoked certificates and used invitations (see Authority.Invite), against which peers and
// signatures are checked.
func (i *Identity) Ledger() *Ledger { return i.ledger }

// NotAfter returns when the current certificate expires, or its CA if that is earlier.
func (i *Identity) NotAfter() time.Time { return i.current.Load().expiring.NotAfter }

const (
	// renewAhead gives an operator time to reissue certificates.
	renewAhead = 30 * 24 * time.Hour

	// renewFraction is for short-lived certificates, which are renewed automatically: by cert-manager with a third of the
	// lifetime left, by SPIRE with half. With a quarter left, renewal has failed.
	renewFraction = 4
)

// RenewBy returns when renewal is overdue: 30 days before expiry, or with a quarter of the lifetime left if that is
// later.
func (i *Identity) RenewBy() time.Time {
	c := i.current.Load().expiring
	return c.NotAfter.Add(-min(renewAhead, c.NotAfter.Sub(c.NotBefore)/renewFraction))
}

// Changed returns a channel that is closed when changed files have been loaded, or the revocations change.
// Call it before reading what may change, so that no change is missed.
func (i *Identity) Changed() <-chan struct{} { return i.changed.Changed() }

// setMaterial activates newly loaded files, and closes the channel of Changed.
func (i *Identity) setMaterial(m *material) {
	i.ledger.SetIdentity(m.bundle.X509Authorities(), m.svid.Certificates)
	i.current.Store(m)
	i.changed.Notify()
}
