//go:build linux

package private

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/httpproxy"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestAllDirections has a relay, another reachable cluster, a private one that knows only a seed, and one behind a proxy.
func TestAllDirections(t *testing.T) {
	cs, binary := newClusterset(t), cluster.Binary(t)
	hub, cloud, edge, shop := cs.add("hub"), cs.add("cloud"), cs.add("edge"), cs.add("shop")
	proxy := httpproxy.Start(t, shop.ip+":3128", "shop:secret")
	shop.write("password", "secret\n")
	hub.start(binary, hub.gossip()+"relay: true\n")
	cloud.start(binary, cloud.gossip(hub), "HTTPS_PROXY=http://shop:secret@"+proxy.Addr)
	large := ""
	for i := range 300 { // too much for a message, so the relay must pull
		large += fmt.Sprintf("  - {name: filler-%d.bulk, port: 9000, addresses: [%s], clients: [edge]}\n", i, edge.ip)
	}
	edge.start(binary, large+"  - {name: secret.demo, port: 9000, addresses: ["+edge.ip+"], clients: [shop]}\n"+edge.gossip(hub)+"via: [hub]\n")
	shop.start(binary, shop.gossip()+"via: ["+hub.relayEntry()+"]\nproxy: {url: 'http://shop@"+proxy.Addr+"', passwordFile: password}\n")
	allReach(hub, cloud, edge, shop)
	require.Equal(t, []string{hub.tunnel}, proxy.Targets(), "one port suffices, and only the private cluster uses a proxy")

	shop.reaches("tcp", "secret", edge)
	for _, other := range []*site{hub, cloud} {
		_, err := other.resolve("secret")
		require.ErrorContains(t, err, "NXDOMAIN")
	}

	require.Equal(t, "edge", cloud.bypassDNS(hub, "edge", "edge.demo"))
	require.Empty(t, cloud.bypassDNS(hub, "edge", "secret.demo"), "edge sees the caller's certificate, whatever the relay has admitted")
	edge.Logged("connection refused", `"cluster":"cloud"`, "no rule matches cloud")

	cloud.prints(`(?m)^edge .*\ds .* via hub$`, "status")
	shop.prints(`(?m)^cloud +via hub .* up .*\ds`, "gateways")
	shop.prints(`(?m)^edge +in .* tunnel via hub`, "explain", "edge.demo")
	for _, s := range []*site{hub, cloud, edge, shop} {
		s.prints("^4 clusters, all reachable", "status")
	}

	shop.hasMetrics(`isthmus_relay_attached{relay="hub"} 1`, `isthmus_replica_relay_attached{relay="hub"} 1`)
	hub.hasMetrics(`isthmus_relay_requests_total{request="connect",result="ok"}`, `isthmus_relay_links{peer="shop"}`)

	hub.Kill()
	shop.prints("relay hub is unreachable: proxy "+proxy.Addr+" cannot reach "+hub.ip, "status")
	hub.Start()
	allReach(hub, cloud, edge, shop)
}

// TestRelayFails stops the preferred one of two relays under load. A frozen one swallows all bytes, as a lost machine does.
func TestRelayFails(t *testing.T) {
	t.Parallel()
	for name, stop := range map[string]func(*cluster.Process){"killed": (*cluster.Process).Kill, "frozen": (*cluster.Process).Freeze} {
		t.Run(name, func(t *testing.T) {
			cs, binary := newClusterset(t), cluster.Binary(t)
			first, second, edge, shop := cs.add("first"), cs.add("second"), cs.add("edge"), cs.add("shop")
			first.start(binary, first.gossip()+"relay: true\n")
			second.start(binary, second.gossip(first)+"relay: true\n")
			via := "via: [" + first.relayEntry() + ", " + second.relayEntry() + "]\n"
			edge.start(binary, edge.gossip()+via)
			shop.start(binary, shop.gossip()+via)
			allReach(edge, shop)
			shop.prints(`(?s)edge +via first[^\n]* up .*edge +via second[^\n]* up `, "gateways")
			address, err := shop.resolve("edge")
			require.NoError(t, err)

			stop(first.Process)
			stopped, failures, lastFailure := time.Now(), 0, time.Duration(0)
			for time.Since(stopped) < 35*time.Second { // until first counts as unreachable
				began := time.Now()
				got, err := shop.resolve("edge")
				if !errors.Is(err, os.ErrDeadlineExceeded) { // a busy machine
					require.NoError(t, err)
					require.Equal(t, address, got)
				}
				if _, err := shop.call("tcp", "edge"); err != nil {
					failures, lastFailure = failures+1, began.Sub(stopped)
				}
				time.Sleep(20 * time.Millisecond)
			}
			t.Logf("%d connections failed, the last one began %s after the relay stopped", failures, lastFailure)
			shop.reaches("tcp", "edge", edge)
			if os.Getenv("ISTHMUS_SOAK") != "" { // it needs a quiet machine
				require.Less(t, lastFailure, 5*time.Second)
			}
			shop.prints(`(?m)^edge .* via second$`, "status")
		})
	}
}

func TestRevocationAtRelay(t *testing.T) {
	cs, binary := newClusterset(t), cluster.Binary(t)
	hub, edge, shop := cs.add("hub"), cs.add("edge"), cs.add("shop")
	hub.start(binary, hub.gossip()+"relay: true\n")
	for _, s := range []*site{edge, shop} {
		s.start(binary, s.gossip()+"via: ["+hub.relayEntry()+"]\n")
	}
	allReach(edge, shop)
	conn, err := edge.dial("tcp", "shop")
	require.NoError(t, err)
	defer conn.Close()
	_, err = ask(conn)
	require.NoError(t, err)

	cs.writeCAKey(hub.dir)
	time.Sleep(time.Second) // a revocation covers the certificates of earlier seconds
	result := cluster.Run(t, patience, "revoke", "edge", "--pki", hub.dir, "--watcher", hub.ip+":7946")
	require.Zero(t, result.Code, result.Stderr)
	wait.Within(t, patience, func(try wait.Try) { _, err := ask(conn); require.Error(try, err) })
	hub.Logged("relayed connection cut", "edge")
	shop.Logged("certificates revoked", "edge")
	edge.prints("relay hub is unreachable", "status")
	shop.reaches("tcp", "hub", hub)
}

func TestRetirePrivateCluster(t *testing.T) {
	cs, binary := newClusterset(t), cluster.Binary(t)
	hub, edge, shop := cs.add("hub"), cs.add("edge"), cs.add("shop")
	hub.start(binary, hub.gossip()+"relay: true\n")
	for _, s := range []*site{edge, shop} {
		s.start(binary, s.gossip()+"via: ["+hub.relayEntry()+"]\n")
	}
	allReach(edge, shop)
	result := cluster.Run(t, patience, "retire", "edge", "--force", "-c", edge.dir+"/watcher.yaml", "--watcher", edge.ip+":7946")
	require.Zero(t, result.Code, result.Stderr)
	wait.Within(t, patience, func(try wait.Try) {
		_, err := shop.resolve("edge")
		require.ErrorContains(try, err, "NXDOMAIN")
	})
}

func TestStatusNamesTheCause(t *testing.T) {
	cs, binary := newClusterset(t), cluster.Binary(t)
	hub, edge, hidden := cs.add("hub"), cs.add("edge"), cs.add("hidden")
	hub.start(binary, hub.gossip())
	edge.start(binary, edge.gossip()+"via: ["+hub.relayEntry()+"]\n")
	hidden.start(binary, strings.Replace(hidden.gossip(hub), "{", "{advertise: '"+hidden.ip+":7000', ", 1))
	edge.prints("relay hub is unreachable: .*hub is not a relay: set `relay: true` there", "status")
	hidden.prints("remote clusters can't connect to hidden, so its exports are unreachable: hub reports that no watcher answers at "+hidden.ip+":7000", "status")
}

// TestPreviousRelease runs it as the relay, as the private cluster, and as a cluster that they reach.
func TestPreviousRelease(t *testing.T) {
	released := cluster.Previous(t).Binary()
	for _, old := range []string{"hub", "edge", "cloud"} {
		t.Run(old, func(t *testing.T) {
			cs := newClusterset(t)
			hub, edge, cloud := cs.add("hub"), cs.add("edge"), cs.add("cloud")
			binaries := map[string]string{"hub": cluster.Binary(t), "edge": cluster.Binary(t), "cloud": cluster.Binary(t)}
			binaries[old] = released
			hub.start(binaries["hub"], hub.gossip()+"relay: true\n")
			edge.start(binaries["edge"], edge.gossip()+"via: ["+hub.relayEntry()+"]\n")
			cloud.start(binaries["cloud"], cloud.gossip(hub))
			allReach(hub, edge, cloud)
		})
	}
}

// TestFIPSOnly runs gossip, the tunnel and a relay in the mode in which an algorithm that is not approved fails or panics.
func TestFIPSOnly(t *testing.T) {
	const only = "GODEBUG=fips140=only"
	cs, binary := newClusterset(t), cluster.Binary(t)
	hub, edge, plain := cs.add("hub"), cs.add("edge"), cs.add("plain")
	hub.start(binary, hub.gossip()+"relay: true\n", only)
	edge.start(binary, edge.gossip(hub)+"via: [hub]\n", only)
	plain.start(binary, plain.gossip(hub))
	allReach(hub, edge, plain)

	version := exec.CommandContext(t.Context(), binary, "version")
	version.Env = []string{only}
	out, err := version.Output()
	require.NoError(t, err)
	require.Contains(t, string(out), "FIPS 140-3 mode")
}
