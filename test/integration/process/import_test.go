package process

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestImport checks that agents resolve only what their watcher's configuration imports, and that remote clusters are unaffected.
func TestImport(t *testing.T) {
	t.Parallel()
	s := cluster.New(t, "west", "east", "south")
	west, east, south := s.Clusters[0], s.Clusters[1], s.Clusters[2]
	east.Export(eastOnly)
	east.Export(cluster.Service{Namespace: "secret", Name: "vault", Ready: 1})
	south.Export(everywhere)
	configure(t, west, `import:
  clusters: {deny: ["sou*"]}
  rules:
    - {clusters: [east], namespaces: [shop, cluster-test], services: 10}
`)
	for _, c := range s.Clusters {
		c.Watcher.Start()
		c.Agent.Start()
	}
	west.Sees(west, east)
	east.Sees(west, east, south)
	west.Answers("stock.shop.global.", "A", east.Gateway)
	west.Answers("vault.secret.global.", "A", "NXDOMAIN")
	west.Answers("user.shop.global.", "A", "NXDOMAIN")
	east.Answers("vault.secret.global.", "A", east.ClusterIP("vault"))
	east.Answers("user.shop.global.", "A", south.Gateway)
	south.Answers("vault.secret.global.", "A", east.Gateway)
	west.Reaches(2, "isthmus_table_clusters")
	west.Reaches(1, "isthmus_replica_refused_total", "reason", "namespace")
	west.Watcher.Logged("cluster is not imported", "south")

	west.Watcher.Stop()
	configure(t, west, "import: {clusters: {allow: [south]}}\n")
	west.Watcher.Start()
	west.Answers("user.shop.global.", "A", south.Gateway)
	west.Answers("stock.shop.global.", "A", "NXDOMAIN")
}

// TestOwners lets a cluster export a name that others already have. Their watchers report it, and import.owners revokes the name.
func TestOwners(t *testing.T) {
	t.Parallel()
	s := clusters(t, "west", "east", "evil")
	west, east, evil := s.Clusters[0], s.Clusters[1], s.Clusters[2]
	const joined = "isthmus_replica_joined_names_total"
	west.Watcher.Stop()
	west.Watcher.Start()
	wait.Within(t, waitTimeout, func(try wait.Try) { require.True(try, west.WatcherReady()) })
	west.Reaches(3, "isthmus_table_clusters")
	require.Zero(t, west.Metric(joined), "exports that existed at startup are not counted")
	evil.Export(eastOnly)
	evil.Export(cluster.Service{Namespace: "own", Name: "thing", Ready: 1})
	west.Answers("evil.stock.shop.global.", "A", evil.Gateway)
	west.Reaches(1, joined, "cluster", "evil")
	west.Watcher.Logged("cluster joins names that other clusters export", "evil", "stock.shop")

	configure(t, west, "import: {owners: {shop: [west, ea*]}}\n")
	west.Answers("evil.stock.shop.global.", "A", "NXDOMAIN")
	west.Answers("stock.shop.global.", "A", east.Gateway)
	west.Answers("thing.own.global.", "A", evil.Gateway)
	west.Reaches(1, "isthmus_replica_refused_total", "reason", "owner")
	west.Watcher.Logged("its namespace belongs to other clusters", "evil", "shop")
	east.Answers("evil.stock.shop.global.", "A", evil.Gateway)
}

// configure replaces the settings that it last appended to the file.
func configure(t *testing.T, c *cluster.Cluster, text string) {
	t.Helper()
	file, err := os.ReadFile(c.ConfigFile())
	require.NoError(t, err)
	before, _, _ := strings.Cut(string(file), "import:")
	require.NoError(t, cluster.Replace(c.ConfigFile(), before+text))
}
