package install

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/test/lib/fixture"
)

// restoreWest returns the cluster west with the fixture's ConfigMap isthmus-values.
func restoreWest(t *testing.T, f fixture.Fixture) *cluster {
	t.Helper()
	var configMap corev1.ConfigMap
	f.Decode("isthmus-values.yaml", &configMap)
	require.Equal(t, stateConfigMap, configMap.Name)

	c, _ := fakeCluster(t, "west")
	c.installed = true
	require.NoError(t, c.restore(configMap.Data))
	return c
}

// TestStoredValues opens the ConfigMap isthmus-values, and the files that connect keeps beside the CA. 335541a has found no load balancer
// and chosen node ports, without a chosen.yaml to say so. With c04442a2, the user has withheld a permission and restricted a partner.
// The chosen.yaml of 4da71871 has no section `security`, and connect has chosen the tunnel and both permissions. 4ac721a3 has
// those in values.yaml.
func TestStoredValues(t *testing.T) {
	fixture.Each(t, []string{"335541a", "c04442a2", "4da71871", "4ac721a3"}, func(t *testing.T, f fixture.Fixture) {
		c := restoreWest(t, f)
		members, err := readMembers(pki.Dir(f.Dir))
		require.NoError(t, err)
		restricted, err := readPartners(pki.Dir(f.Dir))
		require.NoError(t, err)
		forSuccessor, err := readSecurityFile((&fleet{Options: Options{PKI: pki.Dir(f.Dir)}}).securityPath(c))
		if f.Commit != "335541a" { // which has no such file
			require.NoError(t, err)
		}

		f.RequireContent("isthmus-values", map[string]any{
			"Values": c.values, "Chosen": c.chosen, "Version": c.cliVersion, "Address": c.address, "Peers": c.peers,
			"NoTunnel": c.noTunnel, "Members": members, "Partners": restricted, "ForSuccessor": forSuccessor,
		})
	})
}

// TestStoredChartValues renders today's chart with stored values, down to the watchers' configuration. Those of aef98fb5 have
// `octets` for `bytes`.
func TestStoredChartValues(t *testing.T) {
	fixture.Each(t, []string{"335541a", "aef98fb5", "c04442a2", "4da71871", "4ac721a3"}, func(t *testing.T, f fixture.Fixture) {
		c := restoreWest(t, f)
		dropped, err := values.DropUnknown(c.values)
		require.NoError(t, err)
		require.Empty(t, dropped)

		objects, err := c.render()
		require.NoError(t, err)
		got := watcherConfigOf(t, objects)
		f.RequireContent("watcher", map[string]any{
			"Clusterset": got.Clusterset, "Cluster": got.Cluster, "Join": got.Gossip.Join, "Expose": got.Expose.Wanted(), "MCS": got.MCS,
			"Forget": got.Forget.String(), "Import": got.Import.Accepted(), "Routing": got.Routing, "Security": got.Security,
		})
	})
}

// TestStoredInvitation prepares a new cluster from an invitation. That of 335541a has no certificate for a tunnel.
func TestStoredInvitation(t *testing.T) {
	fixture.Each(t, []string{"335541a", "c04442a2", "4da71871", "4ac721a3"}, func(t *testing.T, f fixture.Fixture) {
		invitation, err := ReadInvitation(f.Path("invitation.yaml")) // it verifies the name and the key of each certificate
		require.NoError(t, err)

		c, _ := fakeCluster(t, "unnamed")
		o := Options{Out: io.Discard, PKI: pki.Dir(t.TempDir()), Image: "example.com/isthmus:v1", Invitation: invitation}
		if !strings.Contains(invitation.Secrets, "isthmus-tunnel-tls") { // connect asks for this flag
			o.NoTunnel = new(true)
		}
		require.NoError(t, (&fleet{Options: o, clusters: []*cluster{c}}).prepare(true))

		var file struct{ Secrets string }
		f.Decode("invitation.yaml", &file)
		require.Equal(t, file.Secrets, string(c.secrets))
		secrets, err := kubeclient.DecodeObjects(c.secrets)
		require.NoError(t, err)
		var names []string
		for _, secret := range secrets {
			names = append(names, secret.GetName())
		}

		f.RequireContent("invitation", map[string]any{
			"Clusterset": values.Clusterset.Get(c.values), "Cluster": c.Name, "Zone": c.zone(), "Expires": invitation.Expires,
			"Peers": c.peers, "Secrets": names, "HasTunnel": c.hasTunnel(),
		})
	})
}
