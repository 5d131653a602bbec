package clusters

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
)

// TestNodesAndControlPlane follows docs/outages.md.
// The game day measures how long real node failures last.
func TestNodesAndControlPlane(t *testing.T) {
	o := startTwo(t)
	s := shop{o, o.clusters[0], o.clusters[1]}
	s.west.kubectl(t, "cordon "+serverNode)
	s.west.kubectl(t, "-n kube-system delete pods -l k8s-app=kube-dns --field-selector spec.nodeName="+serverNode+" --wait=false")
	s.connect(t, "--context west --context east", "tunnel: {graceSeconds: 2}")
	s.west.kubectl(t, "uncordon "+serverNode)
	s.startFaultyServers(t)
	t.Run("Placement", s.testPlacement)
	t.Run("InternalTrafficPolicy", s.testInternalTrafficPolicy)
	t.Run("FalseAlarms", s.testFalseAlarms)
	t.Run("NodeReturns", s.testNodeReturns)
	t.Run("APIServerDown", s.testAPIServerDown)
	t.Run("SlowAPIServer", s.testSlowAPIServer)
}

// isthmusPods returns the Pods of a workload in west.
func (s shop) isthmusPods(t *testing.T, name string) []corev1.Pod {
	pods, err := s.west.pods(t.Context(), "isthmus", "app.kubernetes.io/name="+name)
	require.NoError(t, err)
	return pods
}

// isthmusPodOn returns the Pod of a workload on a node of west.
func (s shop) isthmusPodOn(t *testing.T, name, node string) corev1.Pod {
	for _, pod := range s.isthmusPods(t, name) {
		if pod.Spec.NodeName == node {
			return pod
		}
	}
	require.FailNow(t, "no Pod", "%s on %s", name, node)
	return corev1.Pod{}
}

// testPlacement begins with all replicas on one node, because the other one was cordoned.
func (s shop) testPlacement(t *testing.T) {
	const warning = "all replicas of isthmus-tunnel run on the node " + clientNode
	s.awaitStatus(t, warning)
	for i := range 10 {
		if i == 5 { // the scheduler treats nodes without zones differently
			s.west.kubectl(t, "label nodes --all topology.kubernetes.io/zone=a")
		}
		s.west.kubectl(t, "-n isthmus rollout restart deployment isthmus-watcher isthmus-tunnel")
		s.awaitIsthmus(t)
		for _, name := range []string{"isthmus-watcher", "isthmus-tunnel"} {
			pods := s.isthmusPods(t, name)
			require.Len(t, pods, 2)
			require.NotEqual(t, pods[0].Spec.NodeName, pods[1].Spec.NodeName, "%s after rollout %d", name, i+1)
		}
	}
	s.west.kubectl(t, "label nodes --all topology.kubernetes.io/zone-")
	require.NotContains(t, s.run(t, "status --context west"), "all replicas")
}

// nodeLocalExport selects the servers, which all run on serverNode.
const nodeLocalExport = `
apiVersion: v1
kind: Service
metadata: {name: node-local, namespace: shop, annotations: {isthmus.dev/export: "true"}}
spec: {internalTrafficPolicy: Local, selector: {app: orders}, ports: [{name: http, port: 80, targetPort: 8080}]}
`

// testInternalTrafficPolicy has clients in east, and moves west's tunnel. It ends with a tunnel Pod on each node, as later tests need.
func (s shop) testInternalTrafficPolicy(t *testing.T) {
	s.west.apply(t, nodeLocalExport)
	t.Cleanup(func() { s.west.kubectl(t, "-n shop delete service node-local") })
	defer s.drainService(t, s.west, "shop", "node-local")
	clients := s.startLoad(t, s.east, "load", "http://node-local.shop.global.")

	t.Run("ClusterIPWorksOnlyBesideServers", func(t *testing.T) {
		url := "http://" + s.west.service(t, "shop", "node-local").Spec.ClusterIP
		s.startLoadOn(t, s.west, serverNode, "clients", url).awaitOnly(t, "west")
		s.startLoadOn(t, s.west, clientNode, "clients", url).awaitOnly(t, "error")
	})
	clients.awaitOnly(t, "west")

	for _, tt := range []struct {
		name, cordoned string
		nodes          []string
	}{
		{name: "TunnelAwayFromServers", cordoned: serverNode, nodes: []string{clientNode, clientNode}},
		{name: "TunnelBesideServers", cordoned: clientNode, nodes: []string{serverNode, serverNode}},
		{name: "TunnelOnBothNodes", nodes: []string{clientNode, serverNode}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s.restartTunnel(t, tt.cordoned, tt.nodes)

			began := time.Now()
			clients.awaitOnly(t, "west")
			clients.requireNoErrors(t, began)
		})
	}
}

// restartTunnel replaces the Pods of west's tunnel while a node, or none, is cordoned. It waits until they run on the wanted nodes,
// which are sorted, and the old Pods are gone, because those still serve their links.
func (s shop) restartTunnel(t *testing.T, cordoned string, want []string) {
	if cordoned != "" {
		s.west.kubectl(t, "cordon "+cordoned)
		defer s.west.kubectl(t, "uncordon "+cordoned)
	}
	s.west.kubectl(t, "-n isthmus rollout restart deployment isthmus-tunnel")
	s.west.awaitRollout(t, "isthmus", "deployment/isthmus-tunnel")

	const listNodes = "-n isthmus get pods -l app.kubernetes.io/name=isthmus-tunnel -o jsonpath={.items[*].spec.nodeName}"
	await(t, waitTimeout, func() error {
		got := slices.Sorted(strings.FieldsSeq(s.west.kubectl(t, listNodes)))
		if !slices.Equal(got, want) {
			return fmt.Errorf("the tunnel runs on %v, want %v", got, want)
		}
		return nil
	})
}

// dropOn drops the packets that reach a node of west and match a rule, until the test ends or undo is called.
func (s shop) dropOn(t *testing.T, node, match string) (undo func()) {
	netns := s.rig.mustRun(t, "netns", "1", strings.TrimPrefix(node, "c1-n"))
	nft := func(rules string) {
		out, err := exec.Command("ip", "netns", "exec", netns, "nft", rules).CombinedOutput()
		require.NoError(t, err, string(out))
	}
	nft("table inet cut { chain arriving { type filter hook prerouting priority -300; " + match + " drop; }; }")
	undo = sync.OnceFunc(func() { nft("delete table inet cut") })
	t.Cleanup(undo)
	return undo
}

// watcherLogs returns those of west since a time.
func (s shop) watcherLogs(t *testing.T, since time.Time) (all string) {
	for _, pod := range s.isthmusPods(t, "isthmus-watcher") {
		text, err := s.west.log(t.Context(), "isthmus", pod.Name, since)
		require.NoError(t, err)
		all += string(text)
	}
	return all
}

// awaitProbedNodes waits until the leader would notice the death of so many nodes.
func (s shop) awaitProbedNodes(t *testing.T, n int) {
	awaitOutput(t, fmt.Sprintf(`isthmus_kube_nodes{state="alive"} %d`, n), func() (string, error) { return s.watcherMetrics(t), nil })
}

func (s shop) testFalseAlarms(t *testing.T) {
	const lasts = 20 * time.Second // a node is found dead in 8
	clients := s.startLoadOn(t, s.west, clientNode, "clients", "http://plain.shop.global.")
	watcherOn := func(node string) string { return s.isthmusPodOn(t, "isthmus-watcher", node).Status.PodIP }
	for _, tt := range []struct {
		name    string
		disturb func(*testing.T)
		logs    string
	}{
		{name: "AgentRollout", disturb: func(t *testing.T) {
			s.west.kubectl(t, "-n isthmus rollout restart daemonset")
			s.awaitIsthmus(t)
		}},
		{name: "AgentCrashLoop", disturb: func(t *testing.T) {
			agent := s.isthmusPodOn(t, "isthmus-agent", serverNode).Name
			s.west.kubectl(t, "-n isthmus set image pod/"+agent+" agent="+s.images.pod)
			t.Cleanup(func() { s.west.kubectl(t, "-n isthmus delete pod "+agent) })
			awaitOutput(t, "CrashLoopBackOff", func() (string, error) { return s.west.kubectl(t, "-n isthmus get pod "+agent), nil })
		}},
		{name: "NoAgent", disturb: func(t *testing.T) {
			s.west.kubectl(t, `-n isthmus patch daemonset isthmus-agent -p '{"spec":{"template":{"spec":{"nodeSelector":{"kubernetes.io/hostname":"`+clientNode+`"}}}}}'`)
			s.awaitProbedNodes(t, 1)
			t.Cleanup(func() { s.west.kubectl(t, "-n isthmus rollout undo daemonset isthmus-agent") })
		}},
		{name: "WatchersCutOffFromOtherNode", logs: "the API server reaches", disturb: func(t *testing.T) {
			for node, other := range map[string]string{clientNode: serverNode, serverNode: clientNode} {
				addresses := s.west.kubectl(t, "get node "+other+" -o jsonpath='{.spec.podCIDR}, {.status.addresses[0].address}'")
				s.dropOn(t, node, "ip saddr "+watcherOn(node)+" ip daddr { "+addresses+" }")
			}
		}},
		{name: "WatchersCutOffFromAllNodes", logs: "cut off from nodes", disturb: func(t *testing.T) {
			probes := fmt.Sprintf("ip saddr { %s, %s } meta l4proto { tcp, udp } th dport { 53, 10250 }", watcherOn(clientNode), watcherOn(serverNode))
			s.dropOn(t, serverNode, probes)
			s.dropOn(t, clientNode, probes)
		}},
		{name: "BusyMachine", disturb: func(t *testing.T) {
			for range 2 {
				go func() { _ = exec.CommandContext(t.Context(), "sh", "-c", "while :; do :; done").Run() }()
			}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s.awaitIsthmus(t)
			s.awaitProbedNodes(t, 2)
			clients.awaitOnly(t, "west")
			began := time.Now()
			tt.disturb(t)
			time.Sleep(lasts)
			counts := countReplies(clients.replies(t, began))
			t.Log(counts)
			require.Greater(t, counts["0/new west"], 100)
			require.NotContains(t, fmt.Sprint(counts), "east")
			logs := s.watcherLogs(t, began)
			require.NotContains(t, logs, "node does not reply")
			require.Contains(t, logs, tt.logs)
		})
	}
}

// testNodeReturns cuts off the leader's node for less time than Kubernetes takes to notice. To a watcher, that is a false alarm.
func (s shop) testNodeReturns(t *testing.T) {
	for range 10 { // the replacement of a deleted leader can win the election too
		onClientNode := s.isthmusPodOn(t, "isthmus-watcher", clientNode).Name
		if s.west.leader(t) != onClientNode {
			break
		}
		s.west.kubectl(t, "-n isthmus delete pod "+onClientNode)
		s.awaitIsthmus(t)
		time.Sleep(5 * time.Second) // until the new watcher has reached both nodes
	}
	require.Equal(t, s.isthmusPodOn(t, "isthmus-watcher", serverNode).Name, s.west.leader(t))
	s.awaitProbedNodes(t, 2)
	clients := s.startLoadOn(t, s.west, clientNode, "clients", "http://plain.shop.global.")
	conditions := func() (string, error) {
		return s.west.kubectl(t, `-n isthmus get pods --field-selector spec.nodeName=`+serverNode+
			` -o jsonpath='{range .items[*].status.conditions[?(@.type=="Ready")]}{.status}{.reason} {end}'`), nil
	}

	began := time.Now()
	reconnect := s.dropOn(t, serverNode, `iifname "eth0"`)
	require.Contains(t, s.run(t, "list --context west"), "plain", "the CLI skips the leader")
	awaitOutput(t, strings.Repeat("FalseNodeUnreachable ", 3), conditions)
	t.Logf("the tunnel, the watcher and the agent were withdrawn after %v", time.Since(began))
	s.awaitStatus(t, "nodes do not reply")
	clients.awaitOnly(t, "east")

	began = time.Now()
	reconnect()
	awaitOutput(t, strings.Repeat("True ", 3), conditions)
	t.Logf("the kubelet restored them after %v", time.Since(began))
	awaitOutput(t, "0/new west", func() (string, error) { return fmt.Sprint(countReplies(clients.replies(t, began))), nil })
}

func (s shop) testAPIServerDown(t *testing.T) {
	const problem = "the API server of west has been unreachable"
	eastStatus := func() (string, error) {
		out, _ := s.command(t.Context(), "status", "--context", "east").CombinedOutput() // it exits with 1
		return string(out), nil
	}
	began := time.Now()
	s.rig.mustRun(t, "stop-api", "1")
	s.runExpectingError(t, "status --context west", "API server unreachable", "Remote clusters still know its state")
	awaitOutput(t, problem, eastStatus)
	t.Logf("east reported it after %v", time.Since(began))
	s.rig.mustRun(t, "start-api", "1")
	awaitOutput(t, "2 clusters, all reachable", eastStatus)
}

// testSlowAPIServer lets the watchers reach the API server through a proxy, which then adds 3 s to each request and 1.5 s to each event.
func (s shop) testSlowAPIServer(t *testing.T) {
	s.west.apply(t, fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: delay, namespace: shop},
  spec: {nodeName: %s, containers: [{name: delay, image: %q, args: [delay, "10.96.0.1:443"]}]}}`, serverNode, s.images.pod))
	s.west.kubectl(t, "-n shop wait --for=condition=Ready pod/delay --timeout="+waitTimeout.String())
	proxy := s.west.kubectl(t, "-n shop get pod delay -o jsonpath={.status.podIP}")
	s.west.kubectl(t, `-n isthmus patch deployment isthmus-watcher -p '{"spec": {"template": {"spec": {
  "hostAliases": [{"ip": "`+proxy+`", "hostnames": ["kubernetes"]}],
  "containers": [{"name": "watcher", "env": [{"name": "KUBERNETES_SERVICE_HOST", "value": "kubernetes"}, {"name": "KUBERNETES_SERVICE_PORT", "value": "8443"}]}]}}}}'`)
	s.awaitIsthmus(t)
	s.awaitCheck(t, "orders.shop.svc", 0, "east")
	clients := s.startLoadOn(t, s.west, clientNode, "clients", ordersURL)
	clients.awaitOnly(t, "west")
	term := func() string {
		return s.west.kubectl(t, "-n isthmus get lease isthmus-watcher -o jsonpath='{.spec.holderIdentity} {.spec.acquireTime}'")
	}

	before, slowed := term(), time.Now()
	s.setFault(t, s.west, "3s", []string{proxy})
	time.Sleep(30 * time.Second)
	began := time.Now()
	failServers("crash")(t, s)
	clients.awaitOnly(t, "east")
	var replies []reply
	for _, r := range clients.replies(t, began) {
		if result, isNew := strings.CutPrefix(r.from, "0/new "); isNew {
			replies = append(replies, reply{r.sent, r.done, result})
		}
	}
	got := measureErrors(replies, began, time.Now().Add(settledFor))
	t.Log("the ordinary name has failed over after", got)
	require.NotZero(t, got.errors, "the proxy has had no effect")
	require.True(t, within(10).allows(got))
	require.Equal(t, before, term())
	require.NotContains(t, s.watcherLogs(t, slowed), "stops leading")
}
