package ui

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
)

// tunnelTexts are on the overview only where there is a tunnel.
var tunnelTexts = []string{
	"Tunnel connections", "Tunnel throughput", "Tunnel errors", "Denied by the tunnel", "Busiest services", "Recent clients",
	"Rates cover its own tunnel",
}

// tile waits until a tile shows a number.
func (b *browser) tile(title string, want int) {
	b.t.Helper()
	b.reads(fmt.Sprintf("%s\n%d\n", title, want))
}

// testOverview needs the demo, whose tunnels subscribe to the watchers as agents do.
func testOverview(t *testing.T) {
	b := openBrowser(t)
	do(b, chromedp.Navigate("http://"+demoHost+"/east/ui/")) // west also has a name server
	b.tile("DNS agents", 1)

	do(b, chromedp.Navigate("http://"+watcherHost+"/ui/"))
	b.tile("Names that a cluster serves", 6)
	b.tile("Names that no cluster serves", 0)
	for _, text := range tunnelTexts {
		b.reads(text)
	}
	b.inspect("overview")

	b.click("link", "ledger")
	b.find("heading", "ledger.production.global")
	require.NotContains(t, b.text(), "DNS agents")
}

// removeTunnel leaves a demo's directory with the clusters and services that work through gateways.
func removeTunnel(t *testing.T, dir string) {
	for _, name := range []string{"state", "pki/edge-watcher.crt", "central/ledger.yaml", "east/ledger.yaml"} {
		require.NoError(t, os.RemoveAll(filepath.Join(dir, name)))
	}

	settings := regexp.MustCompile(`(?m)^(tunnel|expose|security|relay): .*\n`)
	for _, cluster := range []string{"west", "central", "east"} {
		file := filepath.Join(dir, cluster+"-watcher.yaml")
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(file, settings.ReplaceAll(text, nil), 0o600))
	}
}

func TestOverviewWithoutTunnel(t *testing.T) {
	dir := t.TempDir()
	require.True(t, t.Run("CreateFiles", func(t *testing.T) { startDemo(t, dir, shift) }))
	removeTunnel(t, dir)
	startDemo(t, dir, shift)

	b := openBrowser(t)
	do(b, chromedp.Navigate("http://"+watcherHost+"/ui/"))
	b.reads("3 clusters, all reachable")
	b.tile("Names that a cluster serves", 4)
	b.tile("Names that no cluster serves", 0)
	b.row("east", "no tunnel")
	for _, text := range tunnelTexts {
		require.NotContains(t, b.text(), text)
	}
	b.inspect("no-tunnel")

	setSwitch(t, demoHost, "cluster=east&what=cluster&on=false") // only east exports apollo-configservice
	b.tile("Names that a cluster serves", 3)
	b.tile("Names that no cluster serves", 1)
	b.inspect("no-tunnel-outage")
	b.requireQuiet(watcherHost)
}

func TestOverviewWithoutAgent(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, isthmus(t, dir, "pki", "init", "--dir", ".", "--clusterset", "prod").Run())
	require.NoError(t, isthmus(t, dir, "pki", "issue", "--dir", ".", "--cluster", "west").Run())
	config := fmt.Sprintf(`clusterset: prod
cluster: west
services: []
gossip: {listen: 127.0.0.1:%[1]d, advertise: 127.0.0.1:%[1]d}
tls: {cert: west-watcher.crt, key: west-watcher.key, ca: ca.crt}
state: state
http: %[2]s
`, 7946+shift, watcherHost)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "watcher.yaml"), []byte(config), 0o600))

	start(t, isthmus(t, dir, "watch", "-c", "watcher.yaml"))
	require.Eventually(t, func() bool {
		conn, err := net.Dial("tcp", watcherHost)
		return err == nil && conn.Close() == nil
	}, waitTimeout, 20*time.Millisecond)

	b := openBrowser(t)
	do(b, chromedp.Navigate("http://"+watcherHost+"/ui/"))
	b.tile("DNS agents", 0)
	b.reads("No DNS server uses this watcher")
	b.reads("They resolve only with an agent")
	b.until(`document.querySelector(".verdict .badge").matches(".warn")`)
	b.inspect("no-agent")
}
