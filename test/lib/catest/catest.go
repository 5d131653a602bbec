// Package catest creates root CAs for tests, and issues identities through files, as a process gets them.
package catest

import (
	"crypto/elliptic"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// New creates the root CA of a clusterset, as the product does. With the race detector, it is on P-256: the detector instruments the
// arithmetic of P-384, which is not assembly, and handshakes would then exceed the product's timeouts.
func New(t testing.TB, clusterset string) *trust.Authority {
	t.Helper()
	if hasRaceDetector {
		return NewP256(t, clusterset)
	}

	ca, err := trust.NewAuthority(clusterset)
	require.NoError(t, err)
	return ca
}

// NewP256 creates a root CA on the curve P-256. Simulations use it, because they make thousands of handshakes, which take less than
// half as long with it.
func NewP256(t testing.TB, clusterset string) *trust.Authority {
	t.Helper()
	ca, err := trust.NewAuthorityOn(elliptic.P256(), clusterset)
	require.NoError(t, err)
	return ca
}

// Identity returns an identity that is valid for an hour. It trusts its issuer, and any further CAs.
func Identity(t testing.TB, ca *trust.Authority, cluster string, role trust.Role, further ...*trust.Authority) *trust.Identity {
	t.Helper()
	roots := append([]*trust.Authority{ca}, further...)
	identity, _ := Cert{CA: ca, Cluster: cluster, Role: role, Lifetime: time.Hour}.Load(t, roots...)
	return identity
}

// Files returns the paths name.crt, name.key and ca.crt in a directory.
func Files(dir, name string) trust.Files {
	return trust.Files{Cert: filepath.Join(dir, name+".crt"), Key: filepath.Join(dir, name+".key"), CA: filepath.Join(dir, "ca.crt")}
}

// Cert describes a certificate in the clusterset of its CA.
type Cert struct {
	CA       *trust.Authority
	Cluster  string
	Role     trust.Role
	Lifetime time.Duration // negative for one that has expired
}

// Write issues the certificate, and writes it with its key and the root CAs that its holder trusts: by default, the issuer.
func (c Cert) Write(t testing.TB, files trust.Files, roots ...*trust.Authority) {
	t.Helper()
	cert, key, err := c.CA.Issue(trust.ID{Clusterset: c.CA.Clusterset(), Cluster: c.Cluster, Role: c.Role}, c.Lifetime)
	require.NoError(t, err)

	if len(roots) == 0 {
		roots = []*trust.Authority{c.CA}
	}
	var bundle []byte
	for _, root := range roots {
		bundle = append(bundle, root.CertPEM()...)
	}

	require.NoError(t, os.WriteFile(files.Cert, cert, 0o600))
	require.NoError(t, os.WriteFile(files.Key, key, 0o600))
	require.NoError(t, os.WriteFile(files.CA, bundle, 0o600))
}

// Load calls Write in a temporary directory, and loads the identity from there.
func (c Cert) Load(t testing.TB, roots ...*trust.Authority) (*trust.Identity, trust.Files) {
	t.Helper()
	files := Files(t.TempDir(), "tls")
	c.Write(t, files, roots...)

	identity, err := trust.Load(files, c.CA.Clusterset())
	require.NoError(t, err)
	return identity, files
}
