package trust_test

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/mldsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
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
	root, _ := pem.Decode(authority(t).CertPEM())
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

// loadWithKey loads a certificate of another CA for a key.
func loadWithKey(t *testing.T, key crypto.Signer) (*trust.Identity, error) {
	t.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	v := issueWith(t, key, "PRIVATE KEY", der)
	return loadTexts(t, v.leaf+v.intermediate, v.key, v.root)
}

// TestKeyKinds: a key is either refused when it is loaded, or it works in handshakes and for heads.
func TestKeyKinds(t *testing.T) {
	onCurve := func(curve elliptic.Curve) func() (crypto.Signer, error) {
		return func() (crypto.Signer, error) { return ecdsa.GenerateKey(curve, rand.Reader) }
	}
	newEd25519 := func() (crypto.Signer, error) {
		_, key, err := ed25519.GenerateKey(rand.Reader)
		return key, err
	}

	for kind, tt := range map[string]struct {
		generate   func() (crypto.Signer, error)
		isAccepted bool
	}{
		"P-224":   {onCurve(elliptic.P224()), false},
		"P-256":   {onCurve(elliptic.P256()), true},
		"P-384":   {onCurve(elliptic.P384()), true},
		"P-521":   {onCurve(elliptic.P521()), true},
		"Ed25519": {newEd25519, true},
		"RSA":     {func() (crypto.Signer, error) { return rsa.GenerateKey(rand.Reader, 2048) }, true},
		"ML-DSA":  {func() (crypto.Signer, error) { return mldsa.GenerateKey(mldsa.MLDSA44()) }, false},
	} {
		t.Run(kind, func(t *testing.T) {
			key, err := tt.generate()
			require.NoError(t, err)

			identity, err := loadWithKey(t, key)
			if !tt.isAccepted {
				require.ErrorContains(t, err, "tls.key: this "+kind+" key cannot sign")
				require.ErrorContains(t, err, "ECDSA (P-384, P-521 or P-256), Ed25519 or RSA")
				return
			}
			require.NoError(t, err)

			_, serverErr, clientErr := handshake(t, identity.Server(nil), identity.Client(nil, "west"))
			require.NoError(t, errors.Join(serverErr, clientErr))
			signature, err := identity.Sign([]byte("head"))
			require.NoError(t, err)
			_, err = identity.Verify([]byte("head"), signature)
			require.NoError(t, err)
		})
	}
}

func TestWeakRoots(t *testing.T) {
	strong := authority(t)
	weak := catest.NewP256(t, "prod")
	plaintext, err := trust.Insecure(trust.ID{Clusterset: "prod", Cluster: "west", Role: trust.Watcher})
	require.NoError(t, err)

	require.Empty(t, catest.Identity(t, strong, "west", trust.Watcher).WeakRoots())
	require.Empty(t, plaintext.WeakRoots())

	inRotation := catest.Identity(t, strong, "west", trust.Watcher, weak).WeakRoots()
	require.Len(t, inRotation, 1)
	require.Equal(t, "P-256", inRotation[0].Kind)
	require.Contains(t, inRotation[0].Subject, "prod root ")
}
