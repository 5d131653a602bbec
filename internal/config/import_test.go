package config

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

func TestImport(t *testing.T) {
	parse := func(text string) *Config {
		c, err := Parse("watcher.yaml", []byte(strings.Join(base, "\n")+"\n"+text))
		require.NoError(t, err)
		return c
	}
	c := parse("import: {}\n")
	require.Equal(t, part.Import{}, c.Import.Accepted())
	require.Equal(t, discovery.VirtualIPsNeeded, c.Import.VirtualIPs)
	require.Equal(t, 1000, c.Import.MaxVirtualIPs)
	require.Equal(t, discovery.VirtualIPsNever, parse("import: {virtualIPs: never}\n").Import.VirtualIPs)
	require.Equal(t, discovery.VirtualIPsAlways, parse("mcs: true\n").Import.VirtualIPs)
	require.Equal(t, 24*time.Hour, c.Forget)
	c = parse(`forget: 36h30m
import:
  clusters: {allow: ["*"], deny: [test-*]}
  rules:
    - {clusters: ["west*"], namespaces: [payments, "shop-*"], services: 500, bytes: 4MiB, aliases: false}
    - {clusters: [east], bytes: 4096}
  owners: {production: [central, east], shop.example: ["central*"]}
  networks: {vpc-1: [west, east]}
`)
	require.Equal(t, 36*time.Hour+30*time.Minute, c.Forget)
	require.Equal(t, part.Import{
		Allow: []string{"*"}, Deny: []string{"test-*"},
		Rules: []part.ImportRule{
			{Clusters: []string{"west*"}, Namespaces: []string{"payments", "shop-*"}, Services: 500, Bytes: 4 << 20, NoAliases: true},
			{Clusters: []string{"east"}, Bytes: 4096},
		},
		Owners:   map[string][]string{"production": {"central", "east"}, "shop.example": {"central*"}},
		Networks: map[string][]string{"vpc-1": {"west", "east"}},
	}, c.Import.Accepted())
	accepted := c.Import.Accepted()
	require.NoError(t, accepted.Validate())
}

// TestRenamedFields: an old name is the same field.
func TestRenamedFields(t *testing.T) {
	file := strings.Join(base, "\n") + "\nimport:\n  rules:\n    - {clusters: [a]}\n    - "
	c, err := Parse("watcher.yaml", []byte(file+"{clusters: [east], octets: 4MiB}"))
	require.NoError(t, err)
	require.Equal(t, 4<<20, c.Import.Rules[1].Bytes)
	_, err = Parse("watcher.yaml", []byte(file+"{octets: 4, bytes: 5}"))
	require.ErrorContains(t, err, `field "bytes" is already given`)
	_, err = Parse("watcher.yaml", []byte(strings.Join(base, "\n")+"\noctets: 4"))
	require.ErrorContains(t, err, `unknown field "octets"`)
}

func TestPerClusterPatterns(t *testing.T) {
	file := strings.Join(base, "\n") + "\nimport: {perCluster: "
	c, err := Parse("watcher.yaml", []byte(file+`[shop/orders, "monitoring/*"]}`))
	require.NoError(t, err)
	require.Equal(t, []string{"shop/orders", "monitoring/*"}, c.Import.PerCluster)
	_, err = Parse("watcher.yaml", []byte(file+"[orders.shop]}"))
	require.ErrorContains(t, err, `import.perCluster[0]: "orders.shop": want NAMESPACE/NAME`)
}
