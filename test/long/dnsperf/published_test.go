//go:build linux

package dnsperf

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// maxKnotRatio is the target for a name server's CPU time per query.
const maxKnotRatio = 1.25

// BenchmarkPublished compares the name server for published hosts with Knot DNS and gdnsd, at saturation. Its CPU time includes the
// health checks.
func BenchmarkPublished(b *testing.B) {
	b.Run("shared check", func(b *testing.B) { compareNameServers(b, "tcp:80") }) // one for each cluster, as gdnsd has
	b.Run("check per host", func(b *testing.B) { compareNameServers(b, "") })
}

func compareNameServers(b *testing.B, check string) {
	dnsperf := tool(b, "dnsperf")
	tool(b, "knotd")
	west := publishHosts(b, services, check)
	input := filepath.Join(west.Dir, "queries")
	writeQueries(b, input, "A")

	servers := append(startKnot(b, west.Dir), startNameServer(b, west, services), startGdnsd(b))
	for _, s := range servers {
		s.await(b)
		load(b, dnsperf, s, input, warmup, 0)
	}
	var samples [][]sample
	for b.Loop() {
		samples = interleave(b, dnsperf, servers, input, 0)
	}
	show(b, servers, samples)
	takeProfiles(b, dnsperf, "published-"+cmp.Or(check, "http"), servers, input)
	require.Equal(b, samples[0][0].response, samples[1][0].response, "size of answers") // truncated ones are smaller
	require.LessOrEqual(b, ratioToFirst(samples, 1).median, maxKnotRatio, "CPU time per query, relative to Knot")
}

const (
	stanzaPublished = `    errors
    isthmus {
        watcher %s
        tls agent.crt agent.key ca.crt
        snapshot snapshot
        published
    }
`
	// The rate limit is on, but too high to be reached.
	publishYAML = `publish:
  rateLimit: 10000000
  zones:
    - {name: global, nameServers: [ns-west.example.com, ns-east.example.com], ttl: 5, hosts: [{match: "*.global", namespaces: ["team-*"]}]}
state:`
	ingressYAML = `---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: team-%d, name: web-%d, annotations: {isthmus.dev/publish: "true", %s}}
spec: {rules: [{host: %s, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: service-%04d, port: {number: 80}}}}]}}]}
status: {loadBalancer: {ingress: [{ip: %s}]}}
`
)

// publishHosts runs the watchers and ingresses of two clusters that both publish n hosts. check is empty for the default.
// It returns west, the standby.
func publishHosts(tb testing.TB, n int, check string) *cluster.Cluster {
	if outsideReason != "" {
		need.Missing(tb, outsideReason) // name servers connect to the ingresses' addresses
	}
	s := cluster.New(tb, "west", "east")
	for i, c := range s.Clusters {
		annotations := fmt.Sprintf(`isthmus.dev/priority: "%d"`, len(s.Clusters)-i)
		if check != "" {
			annotations += fmt.Sprintf(", isthmus.dev/check: %q", check)
		}
		var manifests [teams]strings.Builder
		for team := range teams {
			backend := fmt.Sprintf(serviceYAML, team, team, 0, team+1)
			manifests[team].WriteString(strings.Replace(backend, `isthmus.dev/export: "true"`, "", 1))
		}
		for host := range n {
			team := host % teams
			fmt.Fprintf(&manifests[team], ingressYAML, team, host, annotations, qname(host), team, c.Gateway)
		}
		for team := range manifests {
			name := filepath.Join(c.Dir, "manifests", fmt.Sprintf("team-%d.yaml", team))
			require.NoError(tb, os.WriteFile(name, []byte(manifests[team].String()), 0o600))
		}
		serveIngress(tb, c.Gateway)
		c.Rewrite("state:", publishYAML)
		c.Watcher.Start()
	}
	return s.Clusters[0]
}

// startNameServer returns when each host has had the address of the remote primary.
func startNameServer(tb testing.TB, c *cluster.Cluster, hosts int) *server {
	s := coreDNS(tb, c.Dir, "isthmus", fmt.Sprintf(stanzaPublished, c.Gossip), false, cluster.DeployedNameServer(tb).Env...)
	next := 0
	require.EventuallyWithT(tb, func(c *assert.CollectT) {
		for ; next < hosts; next++ {
			m, err := s.query(qname(next))
			require.NoError(c, err)
			require.True(c, namesPrimary(m), "%s", m)
		}
	}, 3*time.Minute, time.Second)
	return s
}

func namesPrimary(m *dns.Msg) bool {
	return len(m.Answer) == 1 && m.Answer[0].(*dns.A).A.String() == gateway
}

func addLocalRoute(tb testing.TB, prefix string) {
	out, err := exec.Command("ip", "route", "replace", "local", prefix, "dev", "lo").CombinedOutput()
	require.NoError(tb, err, "%s", out)
}

func serveIngress(tb testing.TB, address string) {
	addLocalRoute(tb, address)
	l, err := net.Listen("tcp", address+":80")
	require.NoError(tb, err)
	ingress := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
	go ingress.Serve(l)
	tb.Cleanup(func() { ingress.Close() })
}

// gdnsd fails over between the same addresses, with one check for all hosts.
const gdnsdConfig = `options => {listen => %[1]q, run_dir => %[2]s/run, state_dir => %[2]s/state, udp_threads => 1, tcp_threads => 1}
service_types => {web => {plugin => http_status, interval => 5, timeout => 2}}
plugins => {simplefo => {web => {service_types => web, primary => ` + gateway + `, secondary => 192.0.2.1}}}
`

func startGdnsd(tb testing.TB) *server {
	dir, addr := tb.TempDir(), freeport.Addr(tb)
	var zone strings.Builder
	zone.WriteString("@ 5 SOA ns-west.example.com. hostmaster.example.com. 1 7200 1800 86400 5\n@ NS ns-west.example.com.\n")
	for i := range services {
		fmt.Fprintf(&zone, "%s. 5/5 DYNA simplefo!web\n", qname(i))
	}
	require.NoError(tb, os.Mkdir(filepath.Join(dir, "zones"), 0o700))
	require.NoError(tb, os.WriteFile(filepath.Join(dir, "zones", "global"), []byte(zone.String()), 0o600))
	require.NoError(tb, os.WriteFile(filepath.Join(dir, "config"), fmt.Appendf(nil, gdnsdConfig, addr, dir), 0o600))
	p := cluster.Program(tb, dir, "gdnsd", tool(tb, "gdnsd"), "-c", dir, "start")
	p.Start()
	return &server{name: "gdnsd", addr: addr, Process: p}
}
