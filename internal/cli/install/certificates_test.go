package install

import (
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/test/lib/catest"
)

// TestExpiredCertificates: after new certificates for expired ones, connect waits until a kubelet has brought them to the Pods.
func TestExpiredCertificates(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	authority := catest.New(t, "prod")
	for lifetime, want := range map[time.Duration]time.Duration{time.Hour: peersTimeout, -time.Hour: secretTimeout} {
		certificate, _, err := authority.Issue(trust.ID{Clusterset: "prod", Cluster: "west", Role: trust.Watcher}, lifetime)
		require.NoError(t, err)
		c, _ := fakeCluster(t, "west")
		c.installed = true
		c.expired = certExpired(certificate)
		f := &fleet{Options: Options{Out: io.Discard, PKI: pki.Dir(filepath.Join(t.TempDir(), "pki"))}, clusters: []*cluster{c}}
		require.NoError(t, f.prepare(true))
		got, _ := f.peersLimit()
		require.Equal(t, want, got)
	}
	require.Greater(t, secretTimeout, 2*time.Minute, "a kubelet's round and its cache")
}

// TestRevokedCertificates: connect waits as long to readmit west, whether or not that knows of its revocation.
func TestRevokedCertificates(t *testing.T) {
	revoked := []string{"west issuedBefore=2026-01-31T12:00:00Z"}
	both := []api.Cluster{{Name: "west", AgeSeconds: new(int64(1))}, {Name: "east", AgeSeconds: new(int64(1))}}
	connected, cutOff := api.Status{Ready: true, Clusters: both}, api.Status{Ready: true}
	type contexts map[string]api.Status
	for name, tt := range map[string]struct {
		contexts contexts
		secrets  string
		want     time.Duration
	}{
		"upgrade":             {contexts{"west": connected, "east": connected}, "new", peersTimeout},
		"upgrade of one":      {contexts{"west": connected}, "new", peersTimeout},
		"firewall":            {contexts{"west": cutOff, "east": cutOff}, "new", peersTimeout},
		"just revoked":        {contexts{"west": connected, "east": {Ready: true, Clusters: both, Revoked: revoked}}, "new", secretTimeout},
		"only east knows":     {contexts{"west": cutOff, "east": {Revoked: revoked}}, "new", secretTimeout},
		"new invitation":      {contexts{"west": cutOff}, "new", secretTimeout},
		"no new certificates": {contexts{"west": cutOff, "east": {Revoked: revoked}}, "", peersTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fleet{}
			for name, status := range tt.contexts {
				c, _ := fakeCluster(t, name)
				c.installed = true
				c.secrets = []byte(tt.secrets)
				other := map[string]string{"west": "east", "east": "west"}[name]
				c.peers = map[string]member{other: {Address: other + ".example.net:7946"}}
				c.learnStatus(&status)
				f.clusters = append(f.clusters, c)
			}

			got, _ := f.peersLimit()
			require.Equal(t, tt.want, got)
		})
	}
}

// TestFirstCertificates: an invited cluster's first Pods start with their certificates, so connect need not wait for the kubelets.
func TestFirstCertificates(t *testing.T) {
	c, _ := fakeCluster(t, "west")
	c.installed = false
	c.secrets = []byte("new")
	c.peers = map[string]member{"east": {Address: "east.example.net:7946"}}
	f := &fleet{clusters: []*cluster{c}}

	got, _ := f.peersLimit()
	require.Equal(t, peersTimeout, got)
}

// TestConnectDuringRotation: connect neither starts a rotation of the CA, nor undoes or skips one of its steps.
func TestConnectDuringRotation(t *testing.T) {
	old, next := catest.New(t, "prod"), catest.New(t, "prod")
	type cas []*trust.Authority
	bundle := func(all cas) (text []byte) {
		for _, ca := range all {
			text = append(text, ca.CertPEM()...)
		}
		return text
	}

	const unfinished = "finish the rotation first"
	for _, tt := range []struct {
		name               string
		directory, trusted cas
		issuer             *trust.Authority
		want               string
	}{
		{"no rotation", cas{old}, cas{old}, old, ""},
		{"unknown CA", cas{next}, cas{old}, old, pki.LostCAHint},
		{"new CA not trusted yet", cas{next, old}, cas{old}, old, pki.LostCAHint},
		{"would remove the new CA", cas{old}, cas{next, old}, old, unfinished},
		{"would remove the new issuer", cas{old}, cas{next, old}, next, unfinished},
		{"would remove the old issuer", cas{next}, cas{next, old}, old, unfinished},
		{"keeps both", cas{old, next}, cas{old, next}, old, ""},
		{"ends the rotation", cas{next}, cas{next, old}, next, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := pki.Dir(t.TempDir())
			key, err := tt.directory[0].KeyPEM()
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(dir.CAKey(), key, 0o600))
			require.NoError(t, os.WriteFile(dir.CA(), bundle(tt.directory), 0o600))
			c, _ := fakeCluster(t, "west")
			c.caPEM = bundle(tt.trusted)
			c.certPEM, _, err = tt.issuer.Issue(trust.ID{Clusterset: "prod", Cluster: "west", Role: trust.Watcher}, time.Hour)
			require.NoError(t, err)

			f := &fleet{Options: Options{Out: io.Discard, PKI: dir}, clusters: []*cluster{c}}
			err = f.issueCertificates()
			if tt.want == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, tt.want)
			}
		})
	}
}
