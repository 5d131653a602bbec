package trust

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/internal/model/ledger"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Identity is this process's certificate and key, and the roots it trusts. It
// is safe for concurrent use. Run replaces them when the files change.
type Identity struct {
	id          ID
	files       Files
	fingerprint string // of the files before they were loaded
	plaintext   bool
	current     atomic.Pointer[material]
	ledger      *ledger.Ledger

	changed discovery.Signal
}

// material is one consistent state of the three files.
type material struct {
	svid     *x509svid.SVID
	bundle   *x509bundle.Bundle // nil when plaintext
	signers  *signers           // verified under this bundle
	expiring *x509.Certificate  // determines when the chain expires; usually the leaf
}

// Load reads an identity from PEM files. The certificate must name the given
// clusterset as its trust domain (any, if that is empty) and chain to the CA
// file; errors name the file and what to do.
func Load(files Files, clusterset string) (*Identity, error) {
	i := &Identity{files: files, fingerprint: files.fingerprint()}
	m, err := files.load(clusterset)
	if err != nil {
		return nil, err
	}
	if i.id, err = parseID(m.svid.ID); err != nil {
		return nil, fmt.Errorf("%s: %w", files.Cert, err)
	}
	i.ledger = ledger.New(i.changed.Notify)
	i.setMaterial(m)
	return i, nil
}

// Insecure returns an identity for plaintext connections. Heads are signed with a throwaway key, and any
// self-consistent signature is accepted: any client that reaches the port can publish for any cluster.
func Insecure(id ID) (*Identity, error) {
	authority, err := NewAuthority(id.Clusterset)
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
	i.ledger = ledger.New(i.changed.Notify)
	i.current.Store(&material{svid: svid, signers: newSigners(nil), expiring: svid.Certificates[0]})
	return i, nil
}

// ID returns this process's identity. It never changes: a new certificate with
// another identity is refused.
func (i *Identity) ID() ID { return i.id }

// Plaintext reports whether connections carry no TLS (insecure: true).
func (i *Identity) Plaintext() bool { return i.plaintext }

// Roots is a value that is the same, by ==, for as long as the trusted CAs and the revocations are.
func (i *Identity) Roots() any { return [2]any{i.current.Load().signers, i.ledger.Generation()} }

// Ledger returns the revocations and used invitations that apply to peers and signatures.
func (i *Identity) Ledger() *ledger.Ledger { return i.ledger }

// NotAfter is when the current certificate expires, or its root if that is earlier.
func (i *Identity) NotAfter() time.Time { return i.current.Load().expiring.NotAfter }

const (
	// renewAhead gives an operator time to reissue certificates.
	renewAhead = 30 * 24 * time.Hour
	// renewFraction is for automatic renewal: cert-manager renews with a third of the lifetime left, SPIRE with half.
	// With a quarter left, renewal has failed.
	renewFraction = 4
)

// RenewBy returns when renewal is overdue: 30 days before expiry, or with a quarter of the lifetime left if that is
// later.
func (i *Identity) RenewBy() time.Time {
	c := i.current.Load().expiring
	return c.NotAfter.Add(-min(renewAhead, c.NotAfter.Sub(c.NotBefore)/renewFraction))
}

// Changed returns a channel that is closed when changed files have been loaded, or the revocations change.
// Call it before you look at what may change.
func (i *Identity) Changed() <-chan struct{} { return i.changed.Changed() }

// setMaterial replaces the files' content and closes the channel of Changed.
func (i *Identity) setMaterial(m *material) {
	i.ledger.SetIdentity(m.bundle.X509Authorities(), m.svid.Certificates)
	i.current.Store(m)
	i.changed.Notify()
}

// Role is what a certificate's holder may do.
type Role string

// The roles. A watcher publishes its cluster's part and gossips. An agent only reads from the local cluster's watchers.
// A tunnel may also connect to Services of remote clusters. Unknown roles have an agent's permissions.
const (
	Watcher Role = "watcher"
	Agent   Role = "agent"
	Tunnel  Role = "tunnel"
)

// Roles returns the roles for which each cluster has a certificate. The last one exists in all versions, so that any
// reader detects a truncated list of certificates.
func Roles() []Role { return []Role{Watcher, Tunnel, Agent} }

// ID is a parsed SPIFFE ID of a clusterset.
type ID struct {
	Clusterset, Cluster string
	Role                Role
}

// String is the SPIFFE ID's URI.
func (id ID) String() string {
	return "spiffe://" + id.Clusterset + "/cluster/" + id.Cluster + "/" + string(id.Role)
}

// errIDFormat is wrapped by errors about SPIFFE IDs with an unexpected path.
var errIDFormat = errors.New("want spiffe://<clusterset>/cluster/<name>/watcher or …/agent")

// parseID takes a SPIFFE ID apart.
func parseID(s spiffeid.ID) (ID, error) {
	parts := strings.Split(s.Path(), "/")
	if len(parts) != 4 || parts[0] != "" || parts[1] != "cluster" {
		return ID{}, fmt.Errorf("spiffe id %s: %w", s, errIDFormat)
	}
	return ID{Clusterset: s.TrustDomain().Name(), Cluster: parts[2], Role: Role(parts[3])}, nil
}

// uri creates the SPIFFE ID; the error says which part it does not allow.
func (id ID) uri() (spiffeid.ID, error) {
	td, err := spiffeid.TrustDomainFromString(id.Clusterset)
	if err != nil {
		return spiffeid.ID{}, fmt.Errorf("clusterset %q: %w", id.Clusterset, err)
	}
	s, err := spiffeid.FromSegments(td, "cluster", id.Cluster, string(id.Role))
	if err != nil {
		return spiffeid.ID{}, fmt.Errorf("cluster %q: %w", id.Cluster, err)
	}
	return s, nil
}

// rotateInterval is how soon new files are seen. Kubernetes itself takes up to
// a minute to bring a Secret's change to a Pod, and certificates are renewed
// hours before they expire, so polling is soon enough and, unlike inotify,
// works on every mount.
const rotateInterval = 5 * time.Second

// Run reloads the files when they change, until ctx ends. If they are invalid (half written, or for another cluster),
// the old ones stay active and Run retries: a file may become readable without a change of size or time.
func (i *Identity) Run(ctx context.Context, log *slog.Logger) error {
	if i.plaintext {
		<-ctx.Done()
		return nil
	}
	tick := time.Tick(rotateInterval)
	dedupLog := lognews.Logger(log)
	for last := i.fingerprint; wake.Wait(ctx, tick); {
		now := i.files.fingerprint()
		if now == last {
			continue
		}
		if err := i.Reload(); err != nil {
			dedupLog.Error("certificate files not reloaded", "error", err)
			last = "" // no fingerprint is empty, so this forces a retry
			continue
		}
		last = now
		log.Info("certificate files reloaded", "id", i.id.String(), "expires", i.NotAfter())
	}
	return nil
}

// Reload reads the files now. On an error the old certificate stays active. A certificate that is not valid yet does not
// replace a valid one, but the CA file beside it is used.
func (i *Identity) Reload() error {
	m, err := i.files.load(i.id.Clusterset)
	if err != nil {
		return err
	}
	id, err := parseID(m.svid.ID)
	if err != nil {
		return fmt.Errorf("%s: %w", i.files.Cert, err)
	}
	if id != i.id {
		return fmt.Errorf("%s: names %s, but this process is %s", i.files.Cert, id, i.id)
	}
	before := i.current.Load()
	sameRoots := m.bundle.Equal(before.bundle)
	if begins, now := m.svid.Certificates[0].NotBefore, time.Now(); now.Before(begins) && validAt(before.svid.Certificates[0], now) && verifyUndated(before.svid.Certificates, m.bundle) == nil {
		err = fmt.Errorf("%s: is not valid before %s, so the previous certificate stays active until then; check the clocks of this machine and the issuer",
			i.files.Cert, begins.UTC().Format(time.RFC3339))
		if m.svid, m.expiring = before.svid, expiringCertificate(before.svid.Certificates, m.bundle); sameRoots {
			return err
		}
	}
	if sameRoots {
		m.signers = before.signers
	} else {
		m.signers.copyTrusted(before.signers)
	}
	i.setMaterial(m)
	return err
}
