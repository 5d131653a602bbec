package clusters

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// nodePortExport is for the Pods of web. Only their nodes open the port.
const nodePortExport = `
apiVersion: v1
kind: Service
metadata: {name: weighted, namespace: demo, annotations: {isthmus.dev/export: "true"}}
spec: {type: NodePort, externalTrafficPolicy: Local, ipFamilies: [IPv4], selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
`

const weightedName = "weighted.demo.global"

// TestNodePorts has three clusters without a tunnel. West has the clients, and only IPv4. East's Services get IPv6 by default.
func TestNodePorts(t *testing.T) {
	if os.Getenv(kubeconfigsEnv) != "" {
		t.Skip("it needs clusters of its own")
	}
	t.Setenv(clustersEnv, "3")
	f := startStacks(t, []stack{"iptables", ipv6FirstStack, defaultStack}, "1.15.0", "1.15.0", "1.15.0")
	m := mixedFleet{shop{newOperator(t, f), f.clusters[0], f.clusters[1]}, f.clusters[2]}
	for _, c := range m.clusters {
		c.kubectl(t, "label nodes --all --overwrite topology.kubernetes.io/region="+c.name)
		c.apply(t, m.renderManifest(c, client+"---"+replace(t, web, "replicas: 2", "replicas: 1")))
	}

	out := m.run(t, "connect --no-tunnel "+allThree+" --image "+m.images.product)
	require.Equal(t, 6, strings.Count(out, "a Pod reached http://"), "also east gets gateways that the others can use")
	require.Contains(t, out, "\nConnected in ")

	m.east.apply(t, nodePortExport)
	m.central.apply(t, nodePortExport)
	m.west.kubectl(t, "create namespace shop")
	m.awaitReport(t, "explain weighted.demo --context west", `(?s)through virtual IP.*through virtual IP`)
	m.west.awaitCurl(t, "http://"+weightedName, "Name: ")

	t.Run("Weights", m.testWeights)
	t.Run("Rollout", m.testNodePortRollout)
	t.Run("StaleAgents", m.testStaleAgents)
	t.Run("LateQuota", m.testLateQuota)
}

// distribute replaces west's rule, and waits until east has its share.
func (m mixedFleet) distribute(t *testing.T, rules string, eastPercent int) {
	m.connect(t, "--context west", "routing: {distribute: ["+rules+"]}")
	m.awaitReport(t, "explain weighted.demo --context west", fmt.Sprintf(`(?m)^east .* %d(\.0)? ?%%`, eastPercent))
}

func split(eastPercent int) string {
	return fmt.Sprintf(`{from: "*", to: {"east/*": %d, "central/*": %d}}`, eastPercent, 100-eastPercent)
}

// requireEastShare counts so many connections that 5 points are four standard deviations.
func (l load) requireEastShare(t *testing.T, wantPercent float64) {
	const connections = 1600
	since := time.Now()
	require.Eventually(t, func() bool { return len(l.replies(t, since)) >= connections }, waitTimeout, 2*time.Second)

	all := l.replies(t, since)
	toEast := slices.DeleteFunc(slices.Clone(all), func(r reply) bool { return !strings.Contains(r.from, "east") })
	t.Log(countReplies(all))
	require.InDelta(t, wantPercent, 100*float64(len(toEast))/float64(len(all)), 5)
}

func (m mixedFleet) testWeights(t *testing.T) {
	began := time.Now()
	resolving := m.startLoad(t, m.west, "load", "http://"+weightedName+".")
	m.distribute(t, split(80), 80)
	resolving.requireEastShare(t, 80)
	require.NotContains(t, m.run(t, "status --context west"), "weights")

	urls := map[string]bool{}
	require.Eventually(t, func() bool {
		urls["http://"+m.west.lookUp(t, weightedName, ipv4)[0]] = true
		return len(urls) == 2
	}, waitTimeout, 10*time.Millisecond)
	caching := m.startLoad(t, m.west, slices.AppendSeq([]string{"load"}, maps.Keys(urls))...)

	m.distribute(t, split(30), 30)
	resolving.requireEastShare(t, 30)
	m.distribute(t, "", 50)

	m.run(t, "drain east --context east")
	caching.awaitOnly(t, "central")
	m.run(t, "undrain east --context east")
	resolving.requireNoErrors(t, began)
	caching.requireNoErrors(t, began)
}

// testNodePortRollout moves the primary's only Pod to its other node.
func (m mixedFleet) testNodePortRollout(t *testing.T) {
	m.central.kubectl(t, "-n demo annotate service weighted isthmus.dev/priority=1")
	l := m.startLoad(t, m.west, "load", "http://"+weightedName+".")
	l.awaitOnly(t, "east")

	began := time.Now()
	m.east.kubectl(t, "cordon "+m.east.kubectl(t, "-n demo get pods -l app=web -o jsonpath={.items[0].spec.nodeName}"))
	m.east.kubectl(t, "-n demo rollout restart deployment web")
	m.east.kubectl(t, "-n demo rollout status deployment web --timeout="+waitTimeout.String())
	for server := range l.requireNoErrors(t, began) {
		require.Contains(t, server, "east")
	}
}
