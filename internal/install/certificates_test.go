package install

import (
	"io"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/pki"
)

// TestExpiredCertificates: after new certificates for expired ones, connect waits until a kubelet has brought them to the Pods.
func TestExpiredCertificates(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	authority, err := trust.NewAuthority("prod")
	require.NoError(t, err)
	for lifetime, want := range map[time.Duration]time.Duration{time.Hour: peersTimeout, -time.Hour: secretTimeout} {
		certificate, _, err := authority.Issue(trust.ID{Clusterset: "prod", Cluster: "west", Role: trust.Watcher}, lifetime)
		require.NoError(t, err)
		c, _ := fakeCluster(t, "west")
		c.installed, c.expired = true, certExpired(certificate)
		f := &fleet{Options: Options{Out: io.Discard, PKI: pki.Dir(filepath.Join(t.TempDir(), "pki"))}, clusters: []*cluster{c}}
		require.NoError(t, f.prepare(true))
		got, _ := f.peersLimit()
		require.Equal(t, want, got)
	}
	require.Greater(t, secretTimeout, 2*time.Minute, "a kubelet's round and its cache")
}
