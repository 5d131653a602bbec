//go:build integration

package release

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
)

// TestTunnel: clients of the oldest release's clusters never get the address of a tunnel, which speaks TLS with other tunnels
// only. They get that of the default gateway set for other services, as before.
func TestTunnel(t *testing.T) {
	t.Parallel()
	oldest := cluster.Baseline(t, cluster.Oldest)
	s := cluster.New(t, "west", "east", "south")
	west, east, south := s.Clusters[0], s.Clusters[1], s.Clusters[2]
	const exported = `isthmus.dev/export: "true"`
	for name, annotations := range map[string]string{
		"plain": "", "tunnelled": "\n    isthmus.dev/gateway: tunnel", "secret": "\n    isthmus.dev/gateway: tunnel\n    isthmus.dev/clients: west",
	} {
		service := cluster.Service{Namespace: "shop", Name: name, Ready: 1}
		require.NoError(t, cluster.Replace(east.File(service), strings.Replace(service.YAML(east), exported, exported+annotations, 1)))
	}
	east.Rewrite("\ntls:", "\ntunnel: {listen: '"+freeport.Addr(t)+"'}\ntls:")
	for c, program := range map[*cluster.Cluster]string{west: oldest.Binary(), east: today, south: today} {
		cluster.Program(t, c.Dir, c.Name+"-watcher", program, "watch", "-c", c.ConfigFile()).Start()
		cluster.Program(t, c.Dir, c.Name+"-agent", program, "dns", "--conf", c.Corefile()).Start()
	}
	for _, c := range []*cluster.Cluster{west, south} {
		c.Answers("plain.shop.global.", "A", east.Gateway)
		c.Answers("tunnelled.shop.global.", "A", "NODATA")
	}
	west.Answers("secret.shop.global.", "A", "NODATA")
	south.Answers("secret.shop.global.", "A", "NXDOMAIN")
	east.Answers("secret.shop.global.", "A", east.ClusterIP("secret"))
}

// TestRevocationAmongBaselines: status names the clusters that cannot enforce a revocation, and revoke says why one does not take it.
func TestRevocationAmongBaselines(t *testing.T) {
	t.Parallel()
	oldest, protocol1, previous := cluster.Baseline(t, cluster.Oldest), cluster.Baseline(t, cluster.Protocol1), cluster.Baseline(t, cluster.Previous)
	s := cluster.New(t, "west", "east", "south", "north")
	west, east, north := s.Clusters[0], s.Clusters[1], s.Clusters[3]
	for i, binary := range []string{today, protocol1.Binary(), oldest.Binary(), previous.Binary()} {
		c := s.Clusters[i]
		cluster.Program(t, c.Dir, c.Name+"-watcher", binary, "watch", "-c", c.ConfigFile()).Start()
	}
	west.Agent.Start()
	west.Sees(s.Clusters...)
	key, err := s.Authority.KeyPEM()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(west.Dir, "ca.key"), key, 0o600))
	revoke := func(at *cluster.Cluster) cluster.Result {
		return cluster.Run(t, time.Minute, "revoke", "partner", "--pki", west.Dir, "--watcher", at.Gossip)
	}
	require.Contains(t, revoke(east).Stderr, "its version does not know revocations")
	require.Zero(t, revoke(north).Code)
	require.Zero(t, revoke(west).Code)
	require.Contains(t, cluster.Run(t, time.Minute, "status", "--addr", west.HTTP).Stdout, "revoked certificates still work there: east, south")
}
