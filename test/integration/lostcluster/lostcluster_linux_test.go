// Package lostcluster tests the loss of a cluster on a shared network, with real processes in two network namespaces.
package lostcluster

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/namespace"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

var noNamespace string

func TestMain(m *testing.M) {
	noNamespace = namespace.Enter()
	cluster.Main(m)
}

// West is in the test's namespace, and has the clients. Its copy of each service is the standby.
const (
	westWatcher, westClient, westService = "192.0.2.1", "192.0.2.3", "10.96.0.1"
	eastWatcher, eastPod, eastGateway    = "192.0.2.2", "192.0.2.20", "192.0.2.30"
	currentAgent, previousAgent          = "1053", "1054" // ports
)

const network = `mount -t tmpfs none /run
ip netns add east
ip link add west0 type veth peer name east0 netns east
for host in 1 3; do ip address add 192.0.2.$host/24 dev west0; done
for host in 2 20 30; do ip -n east address add 192.0.2.$host/24 dev east0; done
ip link set west0 up; ip -n east link set east0 up; ip -n east link set lo up
ip netns exec east nft 'add table ip firewall; add chain ip firewall input { type filter hook input priority 0; }'`

const watcherConfig = `clusterset: test
cluster: %[1]s
network: shared
source: {manifests: {dir: %[1]s}}
gossip: {listen: "%[2]s:7946", join: [192.0.2.1, 192.0.2.2]}
tls: {cert: %[1]s-watcher.crt, key: %[1]s-watcher.key, ca: ca.crt}
health: {interval: 500ms, timeout: 400ms}
state: %[1]s-state
http: 127.0.0.1:8100
`

// manifest has a Service that clients reach at its Pod, or at its load balancer if the Pod listens on another port.
const manifest = `apiVersion: v1
kind: Service
metadata: {name: %[1]s, namespace: shop, annotations: {isthmus.dev/export: "true", isthmus.dev/priority: "%[2]d"}}
spec: {type: %[3]s, clusterIP: 10.96.0.1, ports: [{port: 80}]}
status: {loadBalancer: {ingress: [{ip: 192.0.2.3%[2]d}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %[1]s, namespace: shop, labels: {kubernetes.io/service-name: %[1]s}}
addressType: IPv4
ports: [{port: %[4]d}]
endpoints: [{addresses: [192.0.2.2%[2]d], conditions: {ready: true}}]
`

const corefile = `global:%s {
    bind 127.0.0.1
    isthmus {
        watcher 192.0.2.1
        tls %[2]s/west-agent.crt %[2]s/west-agent.key %[2]s/ca.crt
    }
}
`

type sites struct {
	*testing.T
	dir string
}

func (s sites) shell(script string) {
	cluster.Exec(s, "sh", "-ec", script)
}

// connect creates east's network until the test ends, and starts its server.
func (s sites) connect() {
	s.shell(network)
	s.Cleanup(func() { s.shell("ip link delete west0; ip netns delete east") })

	server := s.write("haproxy.cfg", "frontend web\n mode http\n timeout client 5s\n bind :80\n http-request return status 200\n")
	s.start("server", "ip", "netns", "exec", "east", "haproxy", "-n", "100", "-db", "-f", server)
}

// drop replaces east's firewall with one that drops the matching packets.
func (s sites) drop(matches ...string) {
	rules := "flush chain ip firewall input"
	for _, match := range matches {
		rules += "; add rule ip firewall input " + match + " drop"
	}
	s.shell("ip netns exec east nft '" + rules + "'")
}

func (s sites) write(name, format string, args ...any) string {
	return cluster.WriteFile(s, s.dir, name, fmt.Sprintf(format, args...))
}

func (s sites) start(name string, command ...string) *cluster.Process {
	return cluster.Program(s, s.dir, name, command[0], command[1:]...).Launch()
}

// configure writes the files of a cluster, and returns its watcher.yaml.
func (s sites) configure(a *trust.Authority, name, address string, priority int) string {
	cluster.IssueAll(s, a, name, s.dir, name+"-")
	s.write(name+"/direct.yaml", manifest, "direct", priority, "ClusterIP", 80)
	s.write(name+"/balanced.yaml", manifest, "balanced", priority, "LoadBalancer", 8080)
	return s.write(name+".yaml", watcherConfig, name, address)
}

func resolve(agent, service string) string {
	client := dns.Client{Timeout: wait.Timeout}
	reply, _, err := client.Exchange(new(dns.Msg).SetQuestion(service+".shop.global.", dns.TypeA), "127.0.0.1:"+agent)
	if err != nil || len(reply.Answer) != 1 {
		return fmt.Sprint(reply, err)
	}
	return dns.Field(reply.Answer[0], 1)
}

func (s sites) awaitAnswer(agent, service, want string) {
	s.Helper()
	wait.For(s, func(try wait.Try) { require.Equal(try, want, resolve(agent, service)) })
}

// awaitOutput waits until a command prints a text, apart from the spaces of a table.
func (s sites) awaitOutput(command, want string) (result cluster.Result) {
	s.Helper()
	wait.For(s, func(try wait.Try) {
		result = cluster.Run(s, wait.Timeout, strings.Fields(command+" --addr 127.0.0.1:8100")...)
		require.Contains(try, strings.Join(strings.Fields(result.Stdout), " "), want)
	})
	return result
}

// requireServedByEast sends a request to the address that the agent gives a client.
func (s sites) requireServedByEast() {
	s.Helper()
	address := resolve(currentAgent, "direct")
	require.Equal(s, eastPod, address)

	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(westClient)}}
	client := http.Client{Timeout: wait.Timeout, Transport: &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}}
	response, err := client.Get("http://" + address)
	require.NoError(s, err)
	defer response.Body.Close()
	require.Equal(s, http.StatusOK, response.StatusCode)
}

func TestSharedNetwork(t *testing.T) {
	if noNamespace != "" {
		need.Missing(t, noNamespace)
	}
	current, previous := cluster.Binary(t), cluster.Previous(t).Binary()
	authority := cluster.NewCA(t, "test")

	s := sites{t, t.TempDir()}
	s.connect()
	westConfig, eastConfig := s.configure(authority, "west", westWatcher, 1), s.configure(authority, "east", eastWatcher, 0)
	s.start("east", "ip", "netns", "exec", "east", previous, "watch", "-c", eastConfig)
	west := s.start("west", current, "watch", "-c", westConfig)
	s.start("agent", current, "dns", "-conf", s.write("Corefile", corefile, currentAgent, s.dir))
	s.start("previous agent", previous, "dns", "-conf", s.write("Corefile.previous", corefile, previousAgent, s.dir))

	s.awaitAnswer(currentAgent, "direct", eastPod)
	s.awaitAnswer(previousAgent, "balanced", eastGateway)
	s.awaitOutput("gateways", "east endpoints * up")
	s.awaitOutput("failover check direct.shop", "the serving remote cluster is lost yes")

	t.Log("a firewall keeps only the watcher from the endpoints")
	s.drop("ip saddr " + westWatcher + " ip daddr " + eastPod)
	status := s.awaitOutput("status", "the endpoints of east do not reply to this watcher")
	require.Zero(t, status.Code, status.Stdout)
	s.requireServedByEast()
	s.drop()
	s.awaitOutput("gateways", "east endpoints * up")

	t.Log("gossip and the gateway are lost, but the endpoints reply")
	s.drop("ip daddr "+eastWatcher, "ip daddr "+eastGateway)
	s.awaitAnswer(currentAgent, "balanced", westService)
	s.awaitAnswer(previousAgent, "balanced", westService)
	s.requireServedByEast()

	t.Log("the cluster is lost")
	s.drop("iif east0")
	s.awaitAnswer(currentAgent, "direct", westService)
	s.awaitOutput("explain direct.shop", "endpoints and gossip address stopped replying")
	s.awaitOutput("gateways", "east endpoints * down")

	t.Log("it recovers")
	s.drop()
	s.awaitAnswer(currentAgent, "direct", eastPod)
	s.awaitAnswer(currentAgent, "balanced", eastGateway)
	s.awaitAnswer(previousAgent, "balanced", eastGateway)

	t.Log("the watcher is rolled back")
	west.Stop()
	s.start("previous-west", previous, "watch", "-c", westConfig)
	s.drop("ip daddr " + eastGateway)
	s.awaitAnswer(currentAgent, "balanced", westService)
	s.drop()
	s.awaitAnswer(currentAgent, "balanced", eastGateway)
	s.requireServedByEast()
}

// TestFailoverDelayInRollout: while the watchers are upgraded and the agents are not, a failed primary keeps its clients for the delay.
func TestFailoverDelayInRollout(t *testing.T) {
	if noNamespace != "" {
		need.Missing(t, noNamespace)
	}
	current, previous := cluster.Binary(t), cluster.Previous(t).Binary()
	authority := cluster.NewCA(t, "test")

	s := sites{t, t.TempDir()}
	s.connect()
	westConfig, eastConfig := s.configure(authority, "west", westWatcher, 1), s.configure(authority, "east", eastWatcher, 0)
	setDelay := func(delay string) {
		withDelay := strings.Replace(manifest, "annotations: {", "annotations: {isthmus.dev/failover-delay: "+delay+", ", 1)
		s.write("east/writer.yaml", withDelay, "writer", 0, "LoadBalancer", 8080)
		s.write("west/writer.yaml", withDelay, "writer", 1, "LoadBalancer", 8080)
	}
	setDelay("5m")
	s.start("east", "ip", "netns", "exec", "east", current, "watch", "-c", eastConfig)
	s.start("west", current, "watch", "-c", westConfig)
	s.start("previous agent", previous, "dns", "-conf", s.write("Corefile", corefile, previousAgent, s.dir))
	s.awaitAnswer(previousAgent, "writer", eastGateway)
	s.awaitAnswer(previousAgent, "balanced", eastGateway)

	t.Log("east is lost, and only the service without a delay moves")
	s.drop("iif east0")
	s.awaitAnswer(previousAgent, "balanced", westService)
	require.Never(t, func() bool { return resolve(previousAgent, "writer") == westService }, 3*time.Second, 50*time.Millisecond)

	t.Log("the owner shortens the delay at the standby")
	setDelay("1s")
	s.awaitAnswer(previousAgent, "writer", westService)
}
