package install

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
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
	partner.installed = true
	partner.peers["west"] = member{Address: "192.0.2.9:7946", Callers: []string{"10.1.0.0/16"}}
	require.NoError(t, i.applyTo(&fleet{clusters: []*cluster{partner}}))
	require.Equal(t, map[string]member{"west": {Address: "192.0.2.1:7946", Callers: []string{"10.1.0.0/16"}}}, partner.peers, "the second time, load balancers let in the same")

	later, err := read("addedLater: {a: 1}\n" + string(text))
	require.NoError(t, err)
	require.Equal(t, i, later)

	_, err = ReadInvitation("/dev/zero")
	require.ErrorContains(t, err, "has more than 1 MiB")
	_, err = read(string(text) + string(text))
	require.ErrorContains(t, err, "is already given in line")
	_, err = read(string(text) + "x: &x [*x]\n")
	require.ErrorContains(t, err, "nested deeper")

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
		"invalid callers":    {"callers: {west: [all]}\n" + whole, "an entry of callers is not a CIDR"},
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

// TestInvitationWithoutTunnel: the partner has public load balancers, and west connects from 198.51.100.7.
func TestInvitationWithoutTunnel(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	pkiDir, file := pki.Dir(t.TempDir()), filepath.Join(t.TempDir(), "partner.yaml")
	invite := func() string {
		text, err := Invite(pkiDir, "partner", time.Hour, false)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(file, text, 0o600))
		return string(text)
	}
	join := func(o Options, configMap map[string]string) *cluster {
		invitation, err := ReadInvitation(file)
		require.NoError(t, err)
		c, _ := fakeCluster(t, "partner")
		provideBalancer(t, c, corev1.IPv4Protocol)
		c.installed = configMap != nil
		if c.installed {
			require.NoError(t, c.restore(configMap))
		}

		o.Out, o.Invitation = io.Discard, invitation
		f := &fleet{Options: o, clusters: []*cluster{c}}
		require.NoError(t, f.prepare(true))
		require.NoError(t, f.exposeServices(t.Context(), c))
		return c
	}

	f, err := prepareRun(t, pkiDir, connectRun{noTunnel: new(true)}, nil)
	require.NoError(t, err)
	f.clusters[0].address = "198.51.100.1:7946"
	f.clusters[0].sourceCIDRs = []string{"198.51.100.7/32"}
	require.NoError(t, f.saveMembers())
	invite()

	partner := join(Options{}, nil)
	require.Empty(t, tunnelObjects(t, partner))
	require.Equal(t, []string{"198.51.100.7/32"}, values.ExposeSourceRanges.Get(partner.values))

	earlier := configMapOf(t, partner)
	delete(earlier, "callers.yaml")
	require.Empty(t, join(Options{}, earlier).peers["west"].Callers, "a renewal changes no source ranges")

	require.True(t, join(Options{Values: map[string]any{"expose": tunnel}}, nil).hasTunnel())
	withSecurity := func(name string, value any) Options {
		return Options{Values: map[string]any{"security": map[string]any{name: value}}}
	}
	require.True(t, join(withSecurity("requireTunnel", true), nil).exposesByTunnel())
	require.True(t, join(withSecurity("defaultClients", "none"), nil).exposesByTunnel(), "only the tunnel enforces it")
	require.False(t, join(withSecurity("defaultClients", "all"), nil).hasTunnel())

	partner = join(Options{NoTunnel: new(false)}, nil)
	require.True(t, partner.exposesByTunnel(), "the partner's flag overrides the invitation")
	require.True(t, join(Options{}, configMapOf(t, partner)).exposesByTunnel(), "an invitation removes no tunnel")

	require.NoError(t, updateMembers(pkiDir, func(all map[string]member) { all["east"] = member{Address: "198.51.100.2:7946"} }))
	require.NotRegexp(t, `(?m)^(noTunnel|callers):`, invite(), "the oldest release refuses unknown fields")
	require.True(t, join(Options{}, nil).exposesByTunnel())
}
