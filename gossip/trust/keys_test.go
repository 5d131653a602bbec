package trust_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/catest"
)

func publicKeyOf(t *testing.T, der []byte) *ecdsa.PublicKey {
	t.Helper()
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return cert.PublicKey.(*ecdsa.PublicKey)
}

func TestNewRootIsP384(t *testing.T) {
	root, _ := pem.Decode(catest.New(t, "prod").CertPEM())
	require.Equal(t, "P-384", publicKeyOf(t, root.Bytes).Params().Name)
}

// TestCertificateHasCurveOfRoot also verifies a signature as the peers of all versions do.
func TestCertificateHasCurveOfRoot(t *testing.T) {
	for _, curve := range []elliptic.Curve{elliptic.P256(), elliptic.P384()} {
		t.Run(curve.Params().Name, func(t *testing.T) {
			created, err := trust.NewAuthorityOn(curve, "prod")
			require.NoError(t, err)
			keyPEM, err := created.KeyPEM()
			require.NoError(t, err)
			loaded, err := trust.LoadAuthority(created.CertPEM(), keyPEM)
			require.NoError(t, err)

			signature, err := catest.Identity(t, loaded, "west", trust.Watcher).Sign([]byte("head"))
			require.NoError(t, err)

			key, digest := publicKeyOf(t, signature.Chain[0]), sha256.Sum256([]byte("head"))
			require.Equal(t, curve, key.Curve)
			require.True(t, ecdsa.VerifyASN1(key, digest[:], signature.Sig))
		})
	}
}
