//go:build linux

package tunnel

import (
	"fmt"
	"os"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// BenchmarkTunnelRouted measures the path of a routed Service with local Pods: one tunnel between the client and the server. It has no
// kube-proxy, whose translation a direct connection needs too.
func BenchmarkTunnelRouted(b *testing.B) {
	if outsideReason != "" {
		need.Missing(b, outsideReason)
	}
	command(b, "ip addr replace "+here+"/32 dev lo")
	defer command(b, "ip addr del "+here+"/32 dev lo")
	ca, err := trust.NewAuthority("bench")
	require.NoError(b, err)
	dir := b.TempDir()
	startWebServer(b, dir)
	const web = "services: [{name: web.shop, ports: [{name: http, port: 7820}, {name: tcp, port: 7821}], addresses: [" + here + "]}]"
	startSite(b, ca, dir, "east", 7810, web)
	west := startSite(b, ca, dir, "west", 7800, web+"\nrouting: {balance: request}")
	virtual := awaitVirtualIP(b)
	peer := startHTTPProxy(b, dir, "peer", fmt.Sprintf("listen h1\n bind 127.0.0.1:7831\n server s %s:7820\n", here))
	time.Sleep(2 * time.Second) // until both listen
	ways := []way{
		{near: here + ":7820"},
		{near: virtual + ":7821", processes: []process{west}},
		{near: virtual + ":7820", processes: []process{west}},
		{near: "127.0.0.1:7831", processes: []process{peer}},
	}
	const direct, perConnection, perRequest, haproxy = 0, 1, 2, 3

	for b.Loop() {
		var cpu, open, fresh [4][]float64
		for range *rounds {
			for i, w := range ways {
				before, requests := w.cpu(b), 0
				for range 8 { // CPU time is counted in ticks of 10 ms
					requests += len(sendRequests(b, w.near, false, 8, 1))
				}
				cpu[i] = append(cpu[i], float64((w.cpu(b)-before).Microseconds())/float64(requests))
				open[i] = append(open[i], median(sendRequests(b, w.near, false, 1, 1)))
				fresh[i] = append(fresh[i], median(sendOnNewConnections(b, w.near)))
			}
		}
		table := tabwriter.NewWriter(os.Stdout, 0, 8, 2, ' ', 0)
		fmt.Fprint(table, "\nHTTP/1.1 to a local server\tdirect\trouted per connection\trouted per request\tHAProxy\ttarget\t\n")
		printRow := func(name, format string, of [4][]float64, target string, limit float64) {
			fmt.Fprint(table, name)
			for _, values := range of {
				fmt.Fprintf(table, "\t"+format, median(values))
			}
			if max(median(of[perConnection]), median(of[perRequest])) > limit {
				target += "\tMISSED"
			}
			fmt.Fprintf(table, "\t%s\t\n", target)
		}
		printRow("median latency", "%.3f ms", open, "direct + 0.3 ms", median(open[direct])+0.3)
		printRow("on a new connection", "%.3f ms", fresh, "direct + 0.3 ms", median(fresh[direct])+0.3)
		printRow("CPU time of a request", "%.0f µs", cpu, "2 × HAProxy", 2*median(cpu[haproxy]))
		require.NoError(b, table.Flush())
	}
	b.ReportMetric(0, "ns/op")
}

// sendOnNewConnections returns the times of 500 requests with their handshakes, in milliseconds.
func sendOnNewConnections(b *testing.B, address string) []float64 {
	times := make([]float64, 500)
	for i := range times {
		began := time.Now()
		c := dialHTTP(b, address, false)
		require.NoError(b, get(c))
		times[i] = milliseconds(time.Since(began))
		require.NoError(b, c.Close())
	}
	return times
}
