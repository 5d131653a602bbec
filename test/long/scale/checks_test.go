package scale

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// fleet is a clusterset in which each remote cluster has the same services, each behind its own load balancer.
type fleet struct {
	name                          string
	clusters, services, addresses int // addresses of each load balancer
	hasHostNames                  bool
	// isDeployed gives the processes the chart's settings, instead of Go's defaults.
	isDeployed bool
	warmUp     time.Duration
}

// peerFleet is what HAProxy checks beside every fleet. That is about the most that a watcher checks in each interval.
var peerFleet = fleet{name: "4000", clusters: 4, services: 250, addresses: 4, warmUp: 15 * time.Second}

const (
	rounds, roundLasts = 3, 10 * time.Second
	// firstRound is how long it takes until each of 100,000 addresses has been checked.
	firstRound = 130 * time.Second
	// lossPatience is how long a lost cluster is waited for.
	lossPatience = 30 * time.Second
)

// BenchmarkChecks measures a watcher with manifests that checks real sockets, beside HAProxy. Then it loses the nearest cluster's gateways.
func BenchmarkChecks(b *testing.B) {
	if noNamespace != "" {
		need.Missing(b, noNamespace)
	}
	shell(b, "ip address add 192.0.2.1 dev lo; ip route add local 10.0.0.0/8 dev lo src 192.0.2.1")
	startHAProxy(b, "frontend gateways\n bind :80\n mode http\n timeout client 5s\n http-request return status 200\n")

	for _, f := range []fleet{
		peerFleet,
		{name: "100x1000", clusters: 100, services: 1000, addresses: 1, isDeployed: true, warmUp: firstRound},
		{name: "hostnames", clusters: 20, services: 100, addresses: 3, hasHostNames: true, isDeployed: true, warmUp: 25 * time.Second},
		{name: "1000x100", clusters: 999, services: 100, addresses: 1, isDeployed: true, warmUp: firstRound},
	} {
		b.Run(f.name, func(b *testing.B) {
			for b.Loop() {
				f.measure(b)
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

func shell(t testing.TB, script string) {
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	require.NoError(t, err, string(out))
}

func startHAProxy(t testing.TB, config string) *cluster.Process {
	dir := t.TempDir()
	file := filepath.Join(dir, "haproxy.cfg")
	require.NoError(t, os.WriteFile(file, []byte("global\n nbthread 1\n maxconn 1000\n"+config), 0o600))
	p := cluster.Program(t, dir, "haproxy", "haproxy", "-db", "-f", file)
	p.Start()
	return p
}

// lostAddresses are those of the first cluster.
var lostAddresses = netip.MustParsePrefix("10.0.0.0/20")

// addressesOf returns those of a load balancer. Each cluster has a /20.
func (f fleet) addressesOf(index, service int) (all []netip.Addr) {
	for zone := range f.addresses {
		n := index<<12 + 1 + service*f.addresses + zone
		all = append(all, netip.AddrFrom4([4]byte{10, byte(n >> 16), byte(n >> 8), byte(n)}))
	}
	return all
}

const hostNameFormat = "lb%d.c%d.example"

func (f fleet) service(index, i int) *discovery.Service {
	gateway := discovery.Gateway{Kind: discovery.GatewayLoadBalancer, Addresses: f.addressesOf(index, i)}
	if f.hasHostNames {
		gateway = discovery.Gateway{Kind: discovery.GatewayLoadBalancer, Hostname: fmt.Sprintf(hostNameFormat, i, index)}
	}
	return &discovery.Service{
		Namespace: fmt.Sprint("team-", i%teams), Name: fmt.Sprint("service-", i), Kind: discovery.KindClusterIP,
		Ports:      []discovery.Port{{Name: "http", Protocol: discovery.TCP, Port: 80}},
		ClusterIPs: []netip.Addr{netip.AddrFrom4([4]byte{172, 20, byte(i >> 8), byte(i)})},
		Counts:     []discovery.ZoneCount{{Ready: 2, Total: 4}}, Gateways: []discovery.Gateway{gateway},
		Failover: &discovery.Failover{Priority: uint32(min(index, 1))}, // so that each answer has the first cluster
	}
}

// serveHostNames becomes the name server of the namespace, and counts the lookups.
func (f fleet) serveHostNames(t testing.TB) *atomic.Int64 {
	conn, err := net.ListenPacket("udp", "127.0.0.1:53")
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	shell(t, fmt.Sprintf("cd %q; echo nameserver 127.0.0.1 >resolv.conf; mount --bind resolv.conf /etc/resolv.conf", t.TempDir()))
	t.Cleanup(func() { shell(t, "umount /etc/resolv.conf") })

	var lookups atomic.Int64
	answer := func(w dns.ResponseWriter, query *dns.Msg) {
		reply, q := new(dns.Msg).SetReply(query), query.Question[0]
		reply.Authoritative = true
		var service, index int
		if _, err := fmt.Sscanf(q.Name, hostNameFormat, &service, &index); err == nil && q.Qtype == dns.TypeA {
			lookups.Add(1)
			header := dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 60}
			for _, addr := range f.addressesOf(index, service) {
				reply.Answer = append(reply.Answer, &dns.A{Hdr: header, A: addr.AsSlice()})
			}
		}
		_ = w.WriteMsg(reply)
	}
	go func() { _ = dns.ActivateAndServe(nil, conn, dns.HandlerFunc(answer)) }() // until conn is closed
	return &lookups
}

func (f fleet) startPeer(t testing.TB) *cluster.Process {
	var config strings.Builder
	config.WriteString("listen peer\n bind 127.0.0.1:81\n timeout connect 2s\n timeout client 5s\n timeout server 5s\n")
	for index := range f.clusters {
		for service := range f.services {
			for _, addr := range f.addressesOf(index, service) {
				fmt.Fprintf(&config, " server s%[1]s %[1]s:80 check inter 5s\n", addr)
			}
		}
	}
	return startHAProxy(t, config.String())
}

func (f fleet) start(b *testing.B) *world {
	w := &world{t: b, set: cluster.New(b)}
	w.crowd = newCrowd(b, w.set.Authority, crowdSize{clusters: f.clusters, services: f.services, watchers: 1, members: 100}, f.service)
	spec := cluster.Spec{Name: "west", Seeds: w.crowd.seeds()}
	if f.isDeployed {
		spec.WatcherEnv = cluster.DeployedWatcher(b).Env
		spec.AgentEnv = cluster.DeployedAgent(b).Env
	}
	w.west = w.set.Add(spec)

	began := time.Now()
	w.west.Watcher.Start()
	w.wait("the watcher has all", func() bool {
		return w.west.WatcherReady() && w.west.Metric("isthmus_table_services") >= float64(f.clusters*f.services)
	})
	b.ReportMetric(time.Since(began).Seconds(), "sync-s")
	w.west.Agent.Start()
	w.wait("the agent is ready", w.west.AgentReady)
	return w
}

func (f fleet) measure(b *testing.B) {
	lookups := f.serveHostNames(b)
	w := f.start(b)
	peer := peerFleet.startPeer(b)
	time.Sleep(f.warmUp)

	figures := map[string][]float64{}
	for range rounds {
		watcher, agent, haproxy := w.usage(w.west.Watcher), w.usage(w.west.Agent), w.usage(peer)
		lookups.Store(0)
		opened := countConnections(b)
		time.Sleep(roundLasts)

		watcherNow, agentNow := w.usage(w.west.Watcher), w.usage(w.west.Agent)
		ours, theirs := watcherNow.processor-watcher.processor, w.usage(peer).processor-haproxy.processor
		for unit, value := range map[string]float64{
			"watcher-%":        percent(ours, roundLasts),
			"haproxy-%":        percent(theirs, roundLasts),
			"x-haproxy":        ours.Seconds() / theirs.Seconds(),
			"agent-%":          percent(agentNow.processor-agent.processor, roundLasts),
			"watcher-MiB":      float64(watcherNow.resident-watcherNow.file) / (1 << 20),
			"agent-MiB":        float64(agentNow.resident-agentNow.file) / (1 << 20),
			"checks-of-both/s": (countConnections(b) - opened) / roundLasts.Seconds(),
			"lookups/s":        float64(lookups.Load()) / roundLasts.Seconds(),
		} {
			figures[unit] = append(figures[unit], value)
		}
	}
	peer.Kill()

	var slowest time.Duration
	for range rounds {
		took, kept := f.loseCluster(w)
		if kept > 0 {
			b.Fatalf("%d names still have the lost cluster after %s. The figures so far: %v", kept, took, figures)
		}
		slowest = max(slowest, took)
	}
	b.ReportMetric(slowest.Seconds(), "slowest-loss-s")
	for unit, values := range figures {
		slices.Sort(values)
		b.ReportMetric(values[len(values)/2], unit)
	}
	b.ReportMetric(float64(w.usage(w.west.Watcher).peak)/(1<<20), "watcher-peak-MiB")
}

// countConnections returns how many have been opened in the namespace.
func countConnections(t testing.TB) float64 {
	text, err := os.ReadFile("/proc/net/snmp")
	require.NoError(t, err)
	lines := strings.Split(string(text), "\nTcp:")
	names, values := strings.Fields(lines[1]), strings.Fields(lines[2])
	count, err := strconv.ParseFloat(values[slices.Index(names, "ActiveOpens")], 64)
	require.NoError(t, err)
	return count
}

// loseCluster drops the packets to the first cluster's gateways until no answer has them. kept counts the names that never left.
func (f fleet) loseCluster(w *world) (took time.Duration, kept int) {
	w.wait("the first cluster serves all names", func() bool {
		time.Sleep(time.Second)
		return f.countServedByFirst(w) == f.services
	})

	shell(w.t, "nft 'table ip lost { chain input { type filter hook input priority 0; ip daddr "+lostAddresses.String()+" drop; }; }'")
	defer shell(w.t, "nft delete table ip lost")
	began := time.Now()
	for kept = f.services; kept > 0 && time.Since(began) < lossPatience; kept = f.countServedByFirst(w) {
		time.Sleep(500 * time.Millisecond)
	}
	return time.Since(began), kept
}

func (f fleet) countServedByFirst(w *world) (served int) {
	for i := range f.services {
		answer, err := w.west.Ask(cluster.Query{Name: string(f.service(0, i).Key()) + ".global.", Type: "A"})
		require.NoError(w.t, err)
		require.NotEmpty(w.t, answer.Data)
		if lostAddresses.Contains(netip.MustParseAddr(answer.Data[0])) {
			served++
		}
	}
	return served
}
