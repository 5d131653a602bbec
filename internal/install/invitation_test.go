package install

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/pki"
)

// TestInvitation: a whole one is taken. Wherever a copy was cut off, it is refused, and the error says why.
func TestInvitation(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	pkiDir := pki.Dir(filepath.Join(t.TempDir(), "pki"))
	require.NoError(t, pkiDir.Init("prod", false))
	require.NoError(t, updateMembers(pkiDir, func(noted map[string]member) {
		noted["west"] = member{Address: "192.0.2.1:7946", Context: "west", Zone: "corp.example"}
	}))
	text, err := Invite(pkiDir, "partner", time.Hour, false)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "partner.yaml")
	read := func(text string) (*Invitation, error) {
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		return ReadInvitation(file)
	}
	i, err := read(string(text))
	require.NoError(t, err)
	require.Equal(t, "corp.example", i.Zone)
	require.Equal(t, map[string]string{"west": "192.0.2.1:7946"}, i.Peers)

	partner, _ := fakeCluster(t, "partner")
	partner.peers["west"] = member{Address: "192.0.2.9:7946", Callers: []string{"10.1.0.0/16"}}
	require.NoError(t, i.applyTo(&fleet{clusters: []*cluster{partner}}))
	require.Equal(t, map[string]member{"west": {Address: "192.0.2.1:7946", Callers: []string{"10.1.0.0/16"}}}, partner.peers, "the second time, load balancers let in the same")

	later, err := read("addedLater: {a: 1}\n" + string(text))
	require.NoError(t, err)
	require.Equal(t, i, later)

	whole := strings.TrimSpace(string(text))
	for end := 0; end < len(whole); end += 37 {
		_, err := read(whole[:end])
		require.Error(t, err, "after %d of %d bytes", end, len(whole))
		require.NotContains(t, err.Error(), "expired on")
		require.NotRegexp(t, `[A-Za-z0-9+]{40}`, strings.ReplaceAll(err.Error(), file, ""), "a part of a Secret")
	}
	_, err = ReadInvitation(whole)
	require.EqualError(t, err, "--invitation: want the name of a file, got its content")
	_, err = read(whole[:len(whole)-1])
	require.Error(t, err)
	_, certificates, _ := strings.Cut(whole, "secrets:")
	for name, tt := range map[string]struct{ text, want string }{
		"empty":              {"", "there is no invitation in this file"},
		"without its begin":  {"secrets:" + certificates, "the beginning of the invitation is missing"},
		"for another":        {strings.Replace(whole, "cluster: partner", "cluster: other", 1), "the certificate of the watcher is missing"},
		"another file":       {"apiVersion: v1\nkind: Secret\n", "there is no invitation"},
		"without one Secret": {whole[:strings.LastIndex(whole, "---")], "the certificate of the agent is missing"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := read(tt.text)
			require.ErrorContains(t, err, tt.want)
		})
	}
}

// TestIssueCertificatesWithoutCA: an upgrade goes on, and a user who wanted to renew the certificates learns how.
func TestIssueCertificatesWithoutCA(t *testing.T) {
	var out strings.Builder
	f := &fleet{Options: Options{Out: &out, PKI: pki.Dir(t.TempDir())}, clusters: []*cluster{{caPEM: []byte("another CA")}}}

	require.NoError(t, f.issueCertificates())
	require.Contains(t, out.String(), "certificates are not renewed. To renew them, set --pki")
}
