package watcher

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
)

// TestAdvertise: it is the address that is listened on, unless that is every
// address.
func TestAdvertise(t *testing.T) {
	parse := func(listen string) *config.Config {
		dir := t.TempDir()
		c, err := config.Parse(filepath.Join(dir, "watcher.yaml"), fmt.Appendf(nil,
			"clusterset: prod\ncluster: west\ninsecure: true\nsource: {manifests: {dir: %s}}\nstate: state\nhttp: %s\ngossip: {listen: \"%s\"}\n",
			dir, freeport.Addr(t), listen))
		require.NoError(t, err)
		return c
	}
	own := freeport.Addr(t)
	c := parse(own)
	require.Equal(t, own, c.Gossip.Advertise)
	require.NoError(t, Check(c, io.Discard))
	w, err := New(c, Options{Logger: slog.New(slog.DiscardHandler), Watcher: "w0"})
	require.NoError(t, err)
	w.Close()

	c = parse("0.0.0.0:7946")
	const want = "watcher.yaml:7: gossip.advertise: is missing: add advertise: HOST:PORT, the address at which remote clusters reach this one"
	require.ErrorContains(t, Check(c, io.Discard), want)
	_, err = New(c, Options{Logger: slog.New(slog.DiscardHandler), Watcher: "w0"})
	require.ErrorContains(t, err, want)
}

func TestCheckManifestsEncryption(t *testing.T) {
	dir := t.TempDir()
	for name, gateway := range map[string]string{"ledger": "tunnel", "web": "192.0.2.1"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name+".yaml"), fmt.Appendf(nil, `apiVersion: v1
kind: Service
metadata: {name: %[1]s, namespace: shop, annotations: {isthmus.dev/export: "true", isthmus.dev/gateway: %[2]s}}
spec: {clusterIP: 10.96.0.7, ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %[1]s, namespace: shop, labels: {kubernetes.io/service-name: %[1]s}}
addressType: IPv4
ports: [{port: 80}]
endpoints: [{addresses: [10.1.0.1]}]
`, name, gateway), 0o600))
	}
	var out strings.Builder
	require.NoError(t, CheckManifests(dir, &out))
	require.Contains(t, out.String(), dir+": encrypted: shop/ledger\n"+dir+": not encrypted, unless watcher.yaml selects the tunnel: shop/web\n")
}

func TestCheckEncryptionPolicy(t *testing.T) {
	var c config.Config
	require.Contains(t, encryptionPolicy(&c), "only exports that select the tunnel")
	c.Expose.Type = config.ExposeTunnel
	require.Contains(t, encryptionPolicy(&c), "only exports without a gateway")
	c.Security.RequireTunnel, c.Network = true, "vpc-1"
	require.Regexp(t, "^encrypted: all exports.*; not encrypted: traffic within network vpc-1$", encryptionPolicy(&c))
}
