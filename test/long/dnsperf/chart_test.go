//go:build linux

package dnsperf

import (
	"flag"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
)

var earlierBinary = flag.String("before", "", "another isthmus binary, which BenchmarkChart measures in the same rounds")

// maxAgentRatio is the target for an agent's CPU time per query at saturation, relative to Knot's.
const maxAgentRatio = 1.15

// BenchmarkChart compares an agent that has the chart's Corefile with Knot DNS.
func BenchmarkChart(b *testing.B) {
	dnsperf := tool(b, "dnsperf")
	tool(b, "knotd")
	west := startClusterset(b)

	servers := append(startKnot(b, west.Dir), startChartAgent(b, west, "isthmus", cluster.Binary(b)))
	if *earlierBinary != "" {
		servers = append(servers, startChartAgent(b, west, "before", *earlierBinary))
	}
	for _, s := range servers {
		s.await(b)
	}

	for _, workload := range []struct {
		name  string
		types []string
		rate  int // queries a second; 0: as many as the server answers
	}{
		{"saturated-A", []string{"A"}, 0},
		{"saturated-A-AAAA", []string{"A", "AAAA"}, 0}, // as getaddrinfo queries; AAAA gets NODATA
		{"latency", []string{"A"}, 2000},
	} {
		b.Run(workload.name, func(b *testing.B) {
			input := filepath.Join(b.TempDir(), "queries")
			writeQueries(b, input, workload.types...)
			for _, s := range servers {
				load(b, dnsperf, s, input, warmup, workload.rate)
			}

			var samples [][]sample
			for b.Loop() {
				samples = interleave(b, dnsperf, servers, input, workload.rate)
			}
			show(b, servers, samples)

			if workload.rate == 0 {
				takeProfiles(b, dnsperf, "chart-"+workload.name, servers, input)
				require.LessOrEqual(b, ratioToFirst(samples, 1).median, maxAgentRatio, "CPU time per query, relative to Knot")
			}
		})
	}
}

// startChartAgent starts an agent with the chart's Corefile and environment. Only addresses and files differ.
func startChartAgent(tb testing.TB, c *cluster.Cluster, name, binary string) *server {
	data, err := os.ReadFile("../../../deploy/base/Corefile")
	require.NoError(tb, err)

	text, port, pprof := string(data), freeport.Port(tb), freeport.Addr(tb)
	for from, to := range map[string]string{
		".:53 {":                           ".:" + port + " {\n    bind 127.0.0.1",
		"ready :8181":                      "ready " + freeport.Addr(tb),
		"health :8080":                     "health " + freeport.Addr(tb),
		"prometheus :9153":                 "prometheus " + freeport.Addr(tb),
		"pprof 127.0.0.1:6053":             "pprof " + pprof,
		"isthmus-watcher.isthmus.svc:7946": c.Gossip,
		"/etc/isthmus-tls/tls.crt":         filepath.Join(c.Dir, "agent.crt"),
		"/etc/isthmus-tls/tls.key":         filepath.Join(c.Dir, "agent.key"),
		"/etc/isthmus-tls/ca.crt":          filepath.Join(c.Dir, "ca.crt"),
		"/var/lib/isthmus":                 tb.TempDir(),
		"/etc/resolv.conf":                 freeport.Addr(tb), // no query is forwarded
	} {
		require.Equal(tb, 1, strings.Count(text, from), "%q in deploy/base/Corefile", from)
		text = strings.Replace(text, from, to, 1)
	}
	file := "Corefile-chart-" + name
	require.NoError(tb, os.WriteFile(filepath.Join(c.Dir, file), []byte(text), 0o600))

	s := &server{name: name, addr: net.JoinHostPort("127.0.0.1", port)}
	if *profiles != "" {
		s.profile = pprof
	}
	s.Process = cluster.Program(tb, c.Dir, file, binary, "dns", "--conf", filepath.Join(c.Dir, file), "--quiet")
	s.Env = append(append(s.Env, cluster.DeployedAgent(tb).Env...), "GOMAXPROCS=1") // as in coreDNS
	s.Start()
	return s
}
