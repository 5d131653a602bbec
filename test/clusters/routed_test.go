package clusters

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
)

const (
	enableRouted  = "failover enable orders.shop --routed --context west"
	disableRouted = "failover disable orders.shop --context west"
	// shortGrace lets the tunnel's rollouts end soon. The load keeps no connection open.
	shortGrace = "tunnel: {graceSeconds: 10}"
)

// TestRoutedServices follows docs/failover.md and docs/stateful-services.md. East begins with the previous release.
func TestRoutedServices(t *testing.T) {
	s := startShop(t)
	previous := *s.operator
	previous.program = testcluster.Previous(t).Binary()
	previous.run(t, "connect --context west --context east --image "+s.load(t, "rig.local/isthmus:previous", previous.program))
	s.connect(t, "--context west", shortGrace)

	t.Run("Enable", s.testEnable)
	t.Run("BugReport", s.testBugReport)
	t.Run("PreviousRelease", s.testPreviousRelease)
	t.Run("Rollouts", s.testRoutedRollouts)
	t.Run("Edits", s.testHarmlessEdits)
	t.Run("Tenant", s.testRoutedTenant)
	t.Run("Disable", s.testDisable)
	t.Run("Manifests", s.testManifests)
	t.Run("SelectorRemoved", s.testSelectorRemoved)
	s.connect(t, "--context east", shortGrace)
	t.Run("Redis", s.testRedis)
	t.Run("PostgreSQL", s.testActivePostgreSQL)
	t.Run("LastRemoteClusterLeaves", s.testLastRemoteClusterLeaves)
	t.Run("HelmUninstall", s.testHelmUninstall)
	t.Run("EmergencyExit", s.testEmergencyExit)
}

// withoutErrors makes a change while west gets 50 new connections a second, and returns the replies by cluster.
func (s shop) withoutErrors(t *testing.T, change func(load)) map[string]int {
	t.Helper()
	l := s.startLoad(t, s.west, "load", "POST:"+ordersURL)
	l.awaitOnly(t, "west")
	began := time.Now()
	change(l)
	return l.requireNoErrors(t, began)
}

// lookUpOrders returns the ClusterIP and the SRV records that clients get.
func (s shop) lookUpOrders(t *testing.T) string {
	out, err := s.west.exec("dig +short orders.shop.svc.cluster.local A _http._tcp.orders.shop.svc.cluster.local SRV _udp._udp.orders.shop.svc.cluster.local SRV")
	require.NoError(t, err)
	require.Len(t, strings.Split(strings.TrimSpace(out), "\n"), 3, out)
	return out
}

// awaitEndpoints waits until the ready endpoints of a Service in west are those of some Pods.
func (s shop) awaitEndpoints(t *testing.T, service, pods string) {
	t.Helper()
	await(t, waitTimeout, func() error {
		want := strings.Fields(s.west.kubectl(t, "get pods "+pods+" -o jsonpath={.items[*].status.podIP}"))
		all, err := s.west.client.DiscoveryV1().EndpointSlices("shop").List(t.Context(), metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=" + service})
		require.NoError(t, err)
		var got []string
		for _, slice := range all.Items {
			for _, e := range slice.Endpoints {
				if *e.Conditions.Ready {
					got = append(got, e.Addresses...)
				}
			}
		}
		slices.Sort(want)
		slices.Sort(got)
		if !slices.Equal(want, got) {
			return fmt.Errorf("want the endpoints %v, got %v", want, got)
		}
		return nil
	})
}

const tunnelPods, serverPods = "-n isthmus -l app.kubernetes.io/name=isthmus-tunnel", "-n shop -l app=orders"

func (s shop) testEnable(t *testing.T) {
	before := s.lookUpOrders(t)
	require.Contains(t, s.run(t, enableRouted+" --dry-run"), `+ spec.selector: isthmus.dev/routed: "orders-pods"`)
	require.Empty(t, s.west.service(t, "shop", "orders").Spec.Selector["isthmus.dev/routed"])
	counts := s.withoutErrors(t, func(load) {
		s.interruptAfter(t, enableRouted, "waiting until the tunnel is an endpoint")
		out := s.run(t, enableRouted)
		t.Log(out)
		require.Contains(t, out, "DOES orders.shop.svc SURVIVE?")
		require.NotContains(t, out, "run `isthmus failover enable --routed`", "the closing check has the new level")
		require.NotContains(t, out, "shop/orders: warning", "an ordinary Service passes the preflight")
	})
	require.Len(t, counts, 1, "no request went to east")
	require.Equal(t, before, s.lookUpOrders(t))
	require.Equal(t, "request", s.west.service(t, "shop", "orders").Annotations["isthmus.dev/balance"], "its ports speak HTTP")
	s.awaitEndpoints(t, "orders", tunnelPods)
	require.NotContains(t, s.run(t, enableRouted), "+ ", "there is nothing left to change")
	s.west.awaitEvent(t, "orders", "Routed")
	s.requireAllPorts(t, "west")
	s.run(t, "status --context west")
}

// interruptAfter runs a command until it has printed a text.
func (s shop) interruptAfter(t *testing.T, line, text string) {
	cmd := s.command(t.Context(), strings.Fields(line)...)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	for lines := bufio.NewScanner(out); lines.Scan(); {
		t.Log(lines.Text())
		if strings.Contains(lines.Text(), text) {
			require.NoError(t, cmd.Process.Kill())
		}
	}
	require.ErrorContains(t, cmd.Wait(), "killed")
}

// requireAllPorts checks a port that is balanced per request, one that is routed per connection, and one for UDP.
func (s shop) requireAllPorts(t *testing.T, cluster string) {
	s.west.awaitCurl(t, "http://orders.shop", "Name: "+cluster)
	s.west.awaitCurl(t, "http://orders.shop:81", "Name: "+cluster)
	require.Contains(t, s.west.kubectl(t, "-n shop exec deployment/orders -- /pod udp orders:53"), "Name: "+cluster)
}

func (s shop) testPreviousRelease(t *testing.T) {
	s.east.kubectl(t, "-n shop annotate service orders isthmus.dev/import=true")
	s.withoutErrors(t, func(l load) {
		require.NotContains(t, s.run(t, "drain west"), "warning")
		l.awaitOnly(t, "east")
		s.requireAllPorts(t, "east")
		s.run(t, "undrain west")
		l.awaitOnly(t, "west")

		s.east.scaleOrders(t, 0)
		s.east.awaitCurl(t, "http://orders.shop", "Name: west")
		s.east.awaitCurl(t, "http://orders.shop.global:81", "Name: west")
		s.east.scaleOrders(t, 2)

		s.west.kubectl(t, "-n shop annotate service orders isthmus.dev/priority=1")
		l.awaitOnly(t, "east")
		s.west.kubectl(t, "-n shop annotate service orders isthmus.dev/priority-")
		l.awaitOnly(t, "west")
	})
}

func (s shop) testRoutedRollouts(t *testing.T) {
	s.withoutErrors(t, func(load) {
		s.west.rollOrders(t)
		s.west.kubectl(t, "-n isthmus rollout restart deployment/isthmus-watcher daemonset/isthmus-agent")
		s.west.replaceTunnel(t)
		s.awaitIsthmus(t)
	})
}

// testHarmlessEdits makes those that end an import on standby, and takes away the backend.
func (s shop) testHarmlessEdits(t *testing.T) {
	counts := s.withoutErrors(t, func(load) {
		s.west.kubectl(t, `-n shop patch service orders -p '{"spec": {"type": "NodePort"}}'`)
		s.west.awaitEvent(t, "orders", "import.externalServices")
		s.awaitEndpoints(t, "orders", serverPods)
		s.requireAllPorts(t, "west")
		s.runExpectingError(t, "status --context west", "the import of shop/orders has a problem")
		s.west.kubectl(t, `-n shop patch service orders -p '{"spec": {"type": "ClusterIP"}}'`)
		s.awaitEndpoints(t, "orders", tunnelPods)

		s.west.kubectl(t, "-n shop annotate service orders isthmus.dev/backend- isthmus.dev/import- isthmus.dev/export-")
		s.west.awaitEvent(t, "orders", "it has lost the annotation")
		s.awaitEndpoints(t, "orders", tunnelPods)
		s.west.kubectl(t, "-n shop annotate service orders isthmus.dev/backend=orders-typo")
		s.west.awaitEvent(t, "orders", "its backend orders-typo does not exist")
		s.west.kubectl(t, "-n shop annotate --overwrite service orders isthmus.dev/backend=orders-pods")

		s.west.kubectl(t, "-n shop delete service orders-pods")
		s.west.awaitEvent(t, "orders", "its backend orders-pods does not exist")
		s.requireAllPorts(t, "west")
		require.Contains(t, s.run(t, enableRouted), "creating the Service orders-pods")
	})
	require.Len(t, counts, 1, "no request went to east")
}

// testRoutedTenant has a user with the role edit name a backend in another namespace, and another Service's.
func (s shop) testRoutedTenant(t *testing.T) {
	s.west.kubectl(t, "-n demo create rolebinding tenant --clusterrole=edit --user=tenant")
	backends := map[string]string{"thief-0": "orders-pods.shop", "thief-1": "shop/orders-pods", "thief-2": "../shop/orders-pods", "orders": "orders-pods"}
	for name, backend := range backends {
		_, err := s.west.shell("", "kubectl --as=tenant apply -f -", fmt.Sprintf(`{apiVersion: v1, kind: Service,
  metadata: {name: %s, namespace: demo, annotations: {isthmus.dev/backend: %q}},
  spec: {selector: {app: orders, isthmus.dev/routed: orders-pods}, ports: [{name: http, port: 80, targetPort: 8080}]}}`, name, backend))
		require.NoError(t, err)
	}
	for name := range backends {
		awaitOutput(t, "its backend", func() (string, error) { return s.west.shell("", "kubectl -n demo events --for service/"+name, "") })
		out, err := s.west.exec("curl -fsS -m 2 http://" + name + ".demo")
		require.Error(t, err, out)
		s.west.kubectl(t, "-n demo delete service "+name)
	}
}

func (s shop) testDisable(t *testing.T) {
	before := s.lookUpOrders(t)
	counts := s.withoutErrors(t, func(load) { t.Log(s.run(t, disableRouted)) })
	require.Len(t, counts, 1, "no request went to east")
	require.Equal(t, before, s.lookUpOrders(t))
	s.awaitEndpoints(t, "orders", serverPods)
	require.Equal(t, "service/orders\n", s.west.kubectl(t, "-n shop get services -o name"))
	require.Equal(t, "true", s.west.service(t, "shop", "orders").Annotations["isthmus.dev/export"])
}

// testManifests converts the Service as a user of Git does, in two steps and at once.
func (s shop) testManifests(t *testing.T) {
	const enable, disable = "enable orders.shop --routed --context west", "disable orders.shop"
	next := func(command, manifests string) string {
		cmd := s.command(t.Context(), strings.Fields("failover "+command+" -f -")...)
		cmd.Stdin = strings.NewReader(manifests)
		out, err := cmd.Output()
		require.NoError(t, err)
		return string(out)
	}
	s.west.kubectl(t, "-n shop delete events --all")
	first := next(enable, s.renderManifest(s.west, orders))
	second := next(enable, first)
	counts := s.withoutErrors(t, func(load) {
		s.west.apply(t, first)
		s.west.awaitEvent(t, "orders", "Routed")
		s.west.apply(t, second)
		s.awaitEndpoints(t, "orders", tunnelPods)

		back := next(disable, second)
		s.west.apply(t, back)
		s.west.awaitEvent(t, "orders", "served by local Pods")
		s.west.apply(t, next(disable, back))
		s.west.awaitNone(t, "-n shop get endpointslices -l endpointslice.kubernetes.io/managed-by=import.isthmus.dev")
		s.west.kubectl(t, "-n shop delete service orders-pods")
	})
	require.Len(t, counts, 1, "no request went to east")

	l := s.startLoad(t, s.west, "load", "POST:"+ordersURL)
	l.awaitOnly(t, "west")
	began := time.Now()
	s.west.apply(t, second)
	s.awaitEndpoints(t, "orders", tunnelPods)
	l.awaitOnly(t, "west")
	replies := l.replies(t, began)
	lost := len(replies) - countReplies(replies)["west"]
	t.Logf("both steps at once: %d of %d requests were not served by west", lost, len(replies))
	require.LessOrEqual(t, time.Duration(lost)*time.Second/50, time.Second+busyMachine)
}

func (s shop) testSelectorRemoved(t *testing.T) {
	s.west.apply(t, `{apiVersion: v1, kind: Service, metadata: {name: stale, namespace: shop}, spec: {selector: {app: orders}, ports: [{name: http, port: 80, targetPort: 8080}]}}`)
	s.awaitEndpoints(t, "stale", serverPods)
	s.west.kubectl(t, `-n shop patch service stale --type merge -p '{"metadata": {"annotations": {"isthmus.dev/import": "orders"}}, "spec": {"selector": null}}'`)
	s.west.awaitEvent(t, "stale", "its selector was removed")
	for _, remedy := range regexp.MustCompile("`kubectl ([^`]+)`").FindAllStringSubmatch(s.west.kubectl(t, "-n shop events --for service/stale"), 2) {
		s.west.kubectl(t, remedy[1])
	}
	s.awaitEndpoints(t, "stale", tunnelPods)
	s.west.awaitCurl(t, "http://stale.shop", "Name: west")
	s.west.kubectl(t, "-n shop delete service stale")
}

func (s shop) testLastRemoteClusterLeaves(t *testing.T) {
	const remedy = "isthmus failover disable --all-routed --context west"
	s.runExpectingError(t, "disconnect --context west", "orders.shop", remedy)
	s.runExpectingError(t, "connect --context west --downgrade --image rig.local/isthmus:previous", "a rollback", remedy)
	s.withoutErrors(t, func(load) {
		s.run(t, "failover disable --all-routed --context east")
		s.run(t, "disconnect --context east")
		s.awaitStatus(t, "no remote cluster could take over shop/orders")
		s.west.awaitEvent(t, "orders", "NoStandby")
	})
	s.awaitEndpoints(t, "orders", tunnelPods)
}

// testHelmUninstall needs only the hook's Pod, so the others get no certificates.
func (s shop) testHelmUninstall(t *testing.T) {
	helm := func(args string) (string, error) {
		return s.east.shell("", filepath.Join(os.Getenv("ISTHMUS_DEPLOY_TOOLS"), "helm")+" -n isthmus "+args+" 2>&1", "")
	}
	repository, tag, _ := strings.Cut(s.images.product, ":")
	release := fmt.Sprintf("isthmus %s --set clusterset=prod,cluster=east,image.repository=%s --set-string image.tag=%s", deployDir, repository, tag)
	_, err := helm("install --create-namespace " + release)
	require.NoError(t, err)
	s.east.kubectl(t, "-n shop annotate service orders isthmus.dev/backend=orders-pods")
	var refusal string
	for _, args := range []string{"upgrade " + release + " --set importServices=false", "uninstall isthmus"} {
		refusal, err = helm(args)
		require.Error(t, err, refusal)
		require.Contains(t, refusal, "isthmus failover disable --all-routed", args)
	}
	for _, args := range []string{strings.TrimPrefix(findRepairCommand(t, refusal), "helm "), "upgrade " + release} {
		out, err := helm(args)
		require.NoError(t, err, out)
	}
	s.east.kubectl(t, "get clusterrole isthmus-import")
	s.run(t, "failover disable --all-routed --context east")
	_, err = helm("uninstall isthmus")
	require.NoError(t, err)
	s.east.awaitNone(t, "-n isthmus get jobs,deployments,networkpolicies")
}

// testEmergencyExit also checks the two ways in which a routed Service survives the loss of only one of them.
func (s shop) testEmergencyExit(t *testing.T) {
	scale := func(deployment string, replicas int) {
		s.west.kubectl(t, fmt.Sprintf("-n isthmus scale deployment %s --replicas=%d", deployment, replicas))
		s.west.awaitRollout(t, "isthmus", "deployment/"+deployment)
		if replicas == 0 {
			s.west.awaitNone(t, "-n isthmus get pods -l app.kubernetes.io/name="+deployment)
		}
	}
	s.withoutErrors(t, func(load) {
		scale("isthmus-tunnel", 0)
		s.awaitEndpoints(t, "orders", serverPods)
		scale("isthmus-tunnel", 2)
		s.awaitEndpoints(t, "orders", tunnelPods)
	})
	scale("isthmus-watcher", 0)
	s.west.rollOrders(t)
	s.awaitEndpoints(t, "orders-pods", serverPods)
	s.west.awaitCurl(t, "http://orders.shop", "Name: west")

	s.west.kubectl(t, "-n isthmus scale deployment isthmus-tunnel --replicas=0")
	s.west.kubectl(t, "delete pods --now "+tunnelPods)
	l := s.startLoad(t, s.west, "load", "POST:"+ordersURL)
	l.awaitOnly(t, "error")
	require.Contains(t, s.run(t, disableRouted), "because no watcher has done so")
	time.Sleep(2 * time.Second) // for kube-proxy
	l.requireNoErrors(t, time.Now())
}
