package pki

import (
	"crypto/x509"
	"encoding/pem"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/fixture"
)

// TestStoredCA opens the CA directory of two connected clusters and an invited one. That of 335541a has no certificates for
// tunnels, and its certificates do not say that they are backdated. That of 4ac721a3 has P-384 keys.
func TestStoredCA(t *testing.T) {
	roles := map[string][]trust.Role{
		"335541a":  {trust.Watcher, trust.Agent},
		"c04442a2": {trust.Watcher, trust.Tunnel, trust.Agent},
		"4da71871": {trust.Watcher, trust.Tunnel, trust.Agent},
		"4ac721a3": {trust.Watcher, trust.Tunnel, trust.Agent},
	}
	fixture.Each(t, []string{"335541a", "c04442a2", "4da71871", "4ac721a3"}, func(t *testing.T, f fixture.Fixture) {
		dir := Dir(f.Dir)
		clusterset, err := dir.Clusterset()
		require.NoError(t, err)
		require.Equal(t, "prod", clusterset)

		// The stored key still issues certificates, and the new cluster accepts the stored ones.
		_, err = dir.Issue("south", time.Hour)
		require.NoError(t, err)

		checked := 0
		for _, cluster := range []string{"east", "partner", "west"} {
			want := map[string]map[string][]byte{}
			for _, role := range roles[f.Commit] {
				name := cluster + "-" + string(role)
				require.Equal(t, trust.ID{Clusterset: "prod", Cluster: cluster, Role: role}, f.Identity(name).ID())
				requireIssueTime(t, f, cluster, name)
				want["isthmus-"+string(role)+"-tls"] = map[string][]byte{
					"ca.crt": f.Read("ca.crt"), "tls.crt": f.Read(name + ".crt"), "tls.key": f.Read(name + ".key"),
				}
				checked++
			}
			require.Equal(t, want, secretsOf(t, dir, cluster))

			signature, err := f.Identity(cluster + "-watcher").Sign([]byte("head"))
			require.NoError(t, err)
			_, err = f.Identity("south-watcher").Verify([]byte("head"), signature)
			require.NoError(t, err)
		}

		stored, err := filepath.Glob(filepath.Join("testdata", "stored", f.Commit, "*-*.crt"))
		require.NoError(t, err)
		require.Len(t, stored, checked)
	})
}

// requireIssueTime checks that a revocation covers a certificate only if that was issued before it, although the certificate is
// valid from an hour earlier. Otherwise a cluster that was readmitted within that hour would be refused.
func requireIssueTime(t *testing.T, f fixture.Fixture, cluster, name string) {
	t.Helper()
	block, _ := pem.Decode(f.Read(name + ".crt"))
	certificate, err := x509.ParseCertificate(block.Bytes)
	require.NoError(t, err)
	issued := certificate.NotBefore.Add(time.Hour)

	revocations := f.Identity("south-watcher").Ledger()
	for _, step := range []struct {
		issuedBefore time.Time
		want         error
	}{{issued, nil}, {issued.Add(time.Second), trust.ErrRevoked}} {
		record, _, err := Dir(f.Dir).Revoke(trust.Revocation{Cluster: cluster, IssuedBefore: step.issuedBefore})
		require.NoError(t, err)
		_, err = revocations.Add(record)
		require.NoError(t, err)
		require.ErrorIs(t, revocations.CheckRevoked(cluster, []*x509.Certificate{certificate}), step.want, name)
	}
}

// secretsOf returns the data of a cluster's Secrets, by their names.
func secretsOf(t *testing.T, dir Dir, cluster string) map[string]map[string][]byte {
	t.Helper()
	text, err := dir.Secrets(cluster, "isthmus")
	require.NoError(t, err)

	all := map[string]map[string][]byte{}
	for _, document := range strings.Split(string(text), "---\n")[1:] {
		var secret corev1.Secret
		require.NoError(t, yaml.Unmarshal([]byte(document), &secret))
		all[secret.Name] = secret.Data
	}
	return all
}
