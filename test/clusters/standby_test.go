package clusters

import (
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/status/survival"
)

// A Service with one TCP port for the Pods of orders.
const cart = `{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop,
  annotations: {isthmus.dev/export: "true", isthmus.dev/import: "true", isthmus.dev/check: http}},
  spec: {selector: {app: orders}, ports: [{name: http, port: 80, targetPort: 8080}]}}`

const denyOrders = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, namespace: shop},
  spec: {podSelector: {matchLabels: {app: orders}}, policyTypes: [Ingress]}}`

// testFailoverCheck breaks the standby in several ways. Clients in west notice none of them while its Pods run.
func (s shop) testFailoverCheck(t *testing.T) {
	for _, c := range s.clusters {
		c.apply(t, cart)
		defer c.kubectl(t, "-n shop delete service cart")
	}
	inEast := func(command string) func() { return func() { s.east.kubectl(t, "-n shop "+command) } }
	setPort := func(port string) func() {
		return inEast(`patch service cart --type=merge -p '{"spec": {"ports": [` + port + `]}}'`)
	}
	allowAll, repairPort := inEast("annotate service cart isthmus.dev/clients-"), setPort(`{"name": "http", "port": 80, "targetPort": 8080}`)
	dropPackets, passPackets := func() { s.dropPacketsInEast(t) }, func() { s.unfilter(t, s.east) }
	denyAll, deletePolicy := func() { s.east.apply(t, denyOrders) }, inEast("delete networkpolicy deny")
	const passes = "a server passes its isthmus.dev/check"
	s.awaitCheck(t, "cart.shop", 0, passes)
	for _, defect := range []struct {
		name           string
		inject, repair func()
		want           string
		// inStatus reports that a watcher sees it without a probe.
		inStatus bool
	}{
		{"another namespace", inEast("annotate service cart isthmus.dev/clients=west/bank"), allowAll, "east: its client rules deny west/shop", true},
		{"another account", inEast("annotate service cart isthmus.dev/clients=west/shop/batch"), allowAll, "east: its client rules deny west/shop", true},
		{"a NetworkPolicy", denyAll, deletePolicy, "east: all servers refuse connections", false},
		{"a firewall that drops", dropPackets, passPackets, "east: no server answers connections", false},
		{"wrong targetPort", setPort(`{"name": "http", "port": 80, "targetPort": 8099}`), repairPort, "east: all servers refuse connections", false},
		{"other port", setPort(`{"name": "web", "port": 81, "targetPort": 8080}`), repairPort, "east: its Service lacks the port", false},
		{"west is excluded", inEast("annotate service cart isthmus.dev/clients=east"), allowAll, "check that its isthmus.dev/clients there includes west", true},
	} {
		t.Log(defect.name)
		defect.inject()
		s.awaitCheck(t, "cart.shop.svc", 1, defect.want)
		if defect.inStatus {
			s.awaitStatus(t, "no remote cluster could take over shop/cart")
			require.Contains(t, s.watcherMetrics(t), `isthmus_import_standbys{name="cart.shop"} 0`)
		}
		s.west.awaitCurl(t, "http://cart.shop", "Name: west")
		defect.repair()
		s.awaitCheck(t, "cart.shop", 0, passes)
	}
	require.NotContains(t, s.run(t, "calls --context west"), "cart.shop", "probes are no traffic")
	s.awaitCheck(t, "orders.shop.svc", 3, "not tested: east, port 53/udp")
}

// awaitCheck repeats a failover check in west until it has an exit code and some output.
func (s shop) awaitCheck(t *testing.T, args string, code int, want ...string) {
	t.Helper()
	await(t, waitTimeout, func() error {
		cmd := s.command(t.Context(), strings.Fields("failover check --context west "+args)...)
		out, _ := cmd.CombinedOutput()
		for _, text := range want {
			if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
				time.Sleep(time.Second)
				return fmt.Errorf("want exit code %d and %q, got %d:\n%s", code, text, cmd.ProcessState.ExitCode(), out)
			}
		}
		t.Logf("%s", out)
		return nil
	})
}

func (s shop) awaitStatus(t *testing.T, want string) {
	t.Helper()
	awaitOutput(t, want, func() (string, error) {
		time.Sleep(time.Second)
		out, _ := s.command(t.Context(), "status", "--context", "west").CombinedOutput() // the exit code is 1 with any problem
		return string(out), nil
	})
}

// dropPacketsInEast is a firewall in front of the servers. The kubelet's probes are not forwarded, and so still pass.
func (s shop) dropPacketsInEast(t *testing.T) {
	pods := strings.Fields(s.east.kubectl(t, "-n shop get pods -l app=orders -o jsonpath={.items[*].status.podIP}"))
	const rules = "table inet check { chain forward { type filter hook forward priority -10; ip daddr { %s } drop; }; }"
	s.filter(t, s.east, fmt.Sprintf(rules, strings.Join(pods, ", ")))
}

// filter runs commands of nftables on both nodes of a cluster.
func (s shop) filter(t *testing.T, c *cluster, rules string) {
	for _, node := range []string{"1", "2"} {
		netns := s.rig.mustRun(t, "netns", strconv.Itoa(c.number), node)
		nft := exec.CommandContext(t.Context(), "ip", "netns", "exec", netns, "nft", "-f", "-")
		nft.Stdin = strings.NewReader(rules + "\n")
		out, err := nft.CombinedOutput()
		require.NoError(t, err, string(out))
	}
}

func (s shop) unfilter(t *testing.T, c *cluster) { s.filter(t, c, "delete table inet check") }

// checkThousandServices runs the failover check for the Services of testThousandServices, which only east serves.
func (s shop) checkThousandServices(t *testing.T) {
	began := time.Now()
	var report struct{ Names []survival.Name }
	require.True(t, s.query(t.Context(), "failover check --namespace shop", &report))
	took, connected := time.Since(began), 0
	for _, n := range report.Names {
		if n.Import && strings.HasPrefix(n.Name, "s") && len(n.Backends) == 1 && n.Backends[0].Result == survival.OK {
			connected++
		}
	}
	t.Logf("the failover check has connected to %d services in %s", connected, took)
	require.Equal(t, 1000, connected)
	require.Less(t, took, time.Minute)
}
