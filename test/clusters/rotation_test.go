package clusters

import (
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/pem"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// TestRotationToP384 upgrades a clusterset of the previous release, which renews its certificates. It then rotates the CA, and rolls
// each cluster back. The clients lose no request.
func TestRotationToP384(t *testing.T) {
	r := startRecovery(t)
	previous := *r.operator
	previous.program = testcluster.Previous(t).Binary()
	previousImage := r.load(t, "rig.local/isthmus:previous", previous.program)
	r.install(t, &previous, previousImage)

	began := time.Now()
	for _, c := range r.clusters {
		before := c.watcherCertificate(t)
		r.run(t, "connect --image "+r.images.product+" --context "+c.name)

		renewed := c.watcherCertificate(t)
		require.True(t, renewed.NotAfter.After(before.NotAfter))
		require.Equal(t, "P-256", curveOf(renewed))
		require.Contains(t, r.run(t, "status --wait 2m --context "+c.name), "#rotate-the-root-ca")
	}
	r.requireNoLoss(t, began)
	r.logDuration(t, "upgraded")

	began = time.Now()
	steps := rotationSteps(t)
	steps[0].follow(t, r.shell)
	r.changeSecrets(t, steps[1])
	r.changeSecrets(t, steps[2])
	time.Sleep(30 * time.Second) // of the two minutes: until requests have left the streams of the old links
	r.changeSecrets(t, steps[3])
	steps[4].follow(t, r.shell)
	r.requireNoLoss(t, began)
	for _, c := range r.clusters {
		require.Equal(t, "P-384", curveOf(c.watcherCertificate(t)))
		require.NotContains(t, r.run(t, "status --context "+c.name), "#rotate-the-root-ca")
	}
	r.logDuration(t, "rotated")

	for _, c := range r.clusters {
		began = time.Now()
		previous.run(t, "connect --downgrade --image "+previousImage+" --context "+c.name)
		r.requireNoLoss(t, began)
	}
	r.logDuration(t, "rolled back")
}

// watcherCertificate returns the certificate in the Secret of a cluster's watchers.
func (c *cluster) watcherCertificate(t *testing.T) *x509.Certificate {
	text := c.kubectl(t, `-n isthmus get secret isthmus-watcher-tls -o go-template='{{index .data "tls.crt" | base64decode}}'`)
	block, _ := pem.Decode([]byte(text))
	require.NotNil(t, block, text)
	certificate, err := x509.ParseCertificate(block.Bytes)
	require.NoError(t, err)
	return certificate
}

func curveOf(c *x509.Certificate) string { return c.PublicKey.(*ecdsa.PublicKey).Params().Name }
