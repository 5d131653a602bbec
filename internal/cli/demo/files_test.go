package demo

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/manifest"
	"github.com/isthmus-dns/isthmus/internal/agent"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/watcher"
	"github.com/isthmus-dns/isthmus/test/lib/logbuffer"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
	"github.com/isthmus-dns/isthmus/test/lib/watchertest"
)

var clusters = newClusters(0)

func TestFilesAreSound(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, prepare(dir, clusters))
	t.Chdir(dir)
	for _, c := range clusters {
		conf, err := config.Load(configFile(".", c))
		require.NoError(t, err)
		require.Equal(t, c.name, conf.Cluster)
		var out strings.Builder
		require.NoError(t, watcher.Check(conf, &out))
		for _, plaintext := range regexp.MustCompile(`not encrypted: (.*)`).FindAllStringSubmatch(out.String(), -1) {
			require.Equal(t, "production/payment-service", plaintext[1])
		}
	}
	require.NoError(t, agent.Check("Corefile"))
}

func TestPrepareKeepsExistingFiles(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, prepare(dir, clusters))
	changed, removed := filepath.Join(dir, "east", "payment-service.yaml"), filepath.Join(dir, "west", "orders.yaml")
	require.NoError(t, os.WriteFile(changed, []byte("# mine\n"), 0o600))
	require.NoError(t, os.Remove(removed))
	root, err := os.ReadFile(filepath.Join(dir, "pki", "ca.crt"))
	require.NoError(t, err)
	require.NoError(t, prepare(dir, clusters))
	text, err := os.ReadFile(changed)
	require.NoError(t, err)
	require.Equal(t, "# mine\n", string(text))
	require.NoFileExists(t, removed)
	again, err := os.ReadFile(filepath.Join(dir, "pki", "ca.crt"))
	require.NoError(t, err)
	require.Equal(t, root, again)
}

// part is what a cluster's manifests say, as its watcher would publish it.
func part(t *testing.T, dir string) discovery.Update {
	t.Helper()
	s, err := manifest.New(dir, "", kube.Config{
		Options:  export.Options{AllowLoopback: true},
		Settings: kube.Settings{Cluster: &discovery.Cluster{Name: "any"}},
	})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	var whole discovery.Update
	require.NoError(t, s.Run(ctx, func(u discovery.Update) {
		whole = u
		cancel()
	}))
	require.True(t, whole.Whole)
	return whole
}

// TestEveryAnswerHasAServer: a curl to whatever DNS answers must work.
func TestEveryAnswerHasAServer(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, prepare(dir, clusters))
	services := map[string][]string{}
	localities := map[string]string{}
	for _, c := range clusters {
		u := part(t, filepath.Join(dir, c.name))
		localities[c.name] = u.Cluster.Locality.String()
		for _, s := range u.Services {
			services[string(s.Key())] = append(services[string(s.Key())], c.name)
			require.Contains(t, exportedNames, s.Key())
			for _, p := range s.Ports {
				require.Equal(t, uint16(8080), p.Port)
			}
			for _, a := range s.ClusterIPs {
				require.Contains(t, c.addresses(), a.String()+":8080")
			}
			for _, e := range s.Endpoints {
				require.Contains(t, c.addresses(), e.Addr.String()+":8080")
			}
			require.Empty(t, s.Gateways)
		}
		require.Contains(t, c.addresses(), c.gateway()+":8080")
	}
	require.Equal(t, map[string][]string{
		"user-service.production":     {"west", "central", "east"},
		"payment-service.production":  {"central", "east"},
		"ledger.production":           {"central", "east"},
		"apollo-configservice.apollo": {"east"},
		"orders.production":           {"west"},
		"sensors.production":          {"edge"},
	}, services)
	require.Equal(t, map[string]string{
		"west": "us-west1/us-west1-a", "central": "us-central1/us-central1-a", "east": "us-east1/us-east1-b", "edge": "factory/hall-1",
	}, localities)
}

func TestAddressesAreEachClustersOwn(t *testing.T) {
	seen := map[string]string{}
	for _, c := range clusters {
		addresses := c.addresses()
		require.Len(t, slices.Compact(slices.Sorted(slices.Values(addresses))), len(addresses))
		for _, a := range addresses {
			require.Empty(t, seen[a])
			seen[a] = c.name
		}
	}
}

// TestDirectoryWithoutTunnel: a directory of commit 335541a serves what it has, and the demo says at once what is missing.
func TestDirectoryWithoutTunnel(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	const shift = 200
	t.Chdir(t.TempDir())
	shifted := newClusters(shift)[:3]
	for _, c := range shifted {
		c.relay = false
	}
	require.NoError(t, prepare("old", shifted))
	for _, c := range shifted {
		text, err := os.ReadFile(configFile("old", c))
		require.NoError(t, err)
		text = regexp.MustCompile(`(?m)^(tunnel|expose|security): .*\n`).ReplaceAll(text, nil)
		require.NoError(t, os.WriteFile(configFile("old", c), text, 0o600))
		require.NoError(t, os.RemoveAll(filepath.Join("old", c.name, "ledger.yaml")))
	}
	out := runUntilReady(t, "old", shift)
	require.Contains(t, out, "old was created by a release without the tunnel")
	require.NotContains(t, out, "Not all of the demo's services resolve")
}

func TestNewDemoIsComplete(t *testing.T) {
	t.Chdir(t.TempDir())
	watchertest.WritePKI(t, "new/pki", clusterset, "west", "central", "east", "edge") // cheap with the race detector
	out := runUntilReady(t, "new", 210)
	require.NotContains(t, out, "Not all of the demo's services resolve")
	require.Contains(t, out, "curl --interface 127.211.2.61 ")
	require.Contains(t, out, " status --addr 127.0.0.1:8291\n", "a shifted demo does not take the default address")
}

// runUntilReady runs a demo, and returns what it has printed.
func runUntilReady(t *testing.T, dir string, shift int) string {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var out logbuffer.Buffer
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, Options{Dir: dir, Out: &out, Shift: shift}) }()
	wait.For(t, func(try wait.Try) { require.Contains(try, out.String(), "Ready after") })
	cancel()
	require.NoError(t, <-ended)
	return out.String()
}
