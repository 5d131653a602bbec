package watcher

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	mdns "github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

const nodeManifest = `apiVersion: v1
kind: Node
metadata: {name: n1}
status: {addresses: [{type: InternalIP, address: %s}]}
`

// address asks for the IPv4 addresses of a name.
func (r *resolver) address(name string) string {
	query := new(mdns.Msg)
	query.SetQuestion(name, mdns.TypeA)
	client := mdns.Client{Timeout: wait.Timeout}
	answer, _, err := client.Exchange(query, r.addr)
	if err != nil {
		return err.Error()
	}
	var out []string
	for _, rr := range answer.Answer {
		if a, ok := rr.(*mdns.A); ok {
			out = append(out, a.A.String())
		}
	}
	return strings.Join(out, " ")
}

// TestGatewayAddressConflict: east names a gateway whose address a node of west has. Clients in west don't get it, and
// the status names both sides, until the node is gone.
func TestGatewayAddressConflict(t *testing.T) {
	t.Parallel()
	const gateway = "10.9.9.9"
	west := live(t, "west", "")
	west.manifest("node.yaml", fmt.Sprintf(nodeManifest, gateway))
	east := live(t, "east", "gateways: [{addresses: ["+gateway+"], check: {type: none}}]\n")
	east.manifest("db.yaml", database("5432", ", isthmus.dev/gateway: \"set:default\"", "10.244.0.9"))
	east.write(east.base + "gateways: [{addresses: [" + gateway + "], check: {type: none}}]\n" + east.gossiping(west.gossip))

	dns := resolve(t, west)
	problem := func() string {
		for _, c := range west.state().Conflicts {
			return fmt.Sprintf("%s %s: %s of %s", c.At.Addr(), c.Holder, c.Service, c.Cluster)
		}
		return ""
	}
	west.until("the conflict is known", func(try wait.Try) { require.Equal(try, gateway+" node n1: db.vms of east", problem()) })
	west.until("the agent knows it, too", func(try wait.Try) { require.Equal(try, gateway+":0", west.agent.View().Taken) })
	wait.For(t, func(try wait.Try) { require.Empty(try, dns.address("db.vms.global.")) })
	west.logged("remote gateway addresses are in use locally", "first="+gateway+":0", `here="node n1"`, "there=east")

	west.manifest("node.yaml", fmt.Sprintf(nodeManifest, "10.9.9.8"))
	wait.For(t, func(try wait.Try) { require.Equal(try, gateway, dns.address("db.vms.global.")) })
	require.Empty(t, problem())
}

// The log says when an overlap begins and when it ends. Meanwhile it is counted.
func TestOverlaps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var text bytes.Buffer
		w := &Watcher{
			config: &config.Config{Cluster: "east"}, table: discovery.NewTable(), metrics: prometheus.NewRegistry(),
			log: slog.New(slog.NewTextHandler(&text, nil)),
		}
		seq := uint64(0)
		step := func(cluster, network, pods string, count float64, lines int) {
			t.Helper()
			seq++
			c := &discovery.Cluster{Name: cluster, UID: cluster, Network: network, PodCIDRs: []netip.Prefix{netip.MustParsePrefix(pods)}}
			w.table.Apply(cluster, discovery.Update{Cluster: c}, discovery.Version{Epoch: 1, Seq: seq})
			time.Sleep(compareEvery)
			synctest.Wait()
			families, err := w.metrics.Gather()
			require.NoError(t, err)
			require.Equal(t, "isthmus_network_overlaps", families[0].GetName())
			require.Equal(t, count, families[0].GetMetric()[0].GetGauge().GetValue())
			require.Equal(t, lines, strings.Count(text.String(), "\n"), text.String())
		}
		go func() { _ = w.watchOverlaps(t.Context()) }()
		step("east", "vpc", "10.1.0.0/16", 0, 0)
		step("west", "vpc", "10.1.4.0/24", 1, 1)
		require.Contains(t, text.String(), `network=vpc clusters=1 others="west (10.1.4.0/24)"`)
		step("west", "vpc", "10.1.5.0/24", 1, 1)
		step("west", "vpc-2", "10.1.5.0/24", 0, 2)
		step("west", "vpc", "10.1.5.0/24", 1, 3)
	})
}
