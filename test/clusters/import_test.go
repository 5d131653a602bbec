package clusters

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

const ordersURL = "http://orders.shop.svc.cluster.local."

// shop is two clusters that both run and export the Service orders.
type shop struct {
	*operator
	west, east *cluster
}

func startShop(t *testing.T, stacks ...stack) shop {
	o := startTwo(t, stacks...)
	for _, c := range o.clusters {
		c.apply(t, o.renderManifest(c, orders))
	}
	return shop{o, o.clusters[0], o.clusters[1]}
}

func (s shop) connect(t *testing.T, contexts, values string) {
	file := filepath.Join(s.dir, "values.yaml")
	require.NoError(t, os.WriteFile(file, []byte(values), 0o600))
	s.run(t, "connect "+contexts+" --values "+file+" --image "+s.images.product)
}

// TestOrdinaryNames follows docs/failover.md.
func TestOrdinaryNames(t *testing.T) {
	s := startShop(t, defaultStack, defaultStack+",policies")
	s.connect(t, "--context west --context east", "import: {cilium: true, maxVirtualIPs: 1100}")
	t.Run("GlobalName", func(t *testing.T) { s.cycle(t, "http://orders.shop.global.", 2) })
	t.Run("OnlyPodIsReplaced", s.testOnlyPodIsReplaced)
	for _, c := range s.clusters {
		c.kubectl(t, "-n shop annotate service orders isthmus.dev/import=true")
	}
	s.west.awaitEvent(t, "orders", "east on standby")
	t.Run("FailoverCheck", s.testFailoverCheck)
	t.Run("Graceful", func(t *testing.T) { s.cycle(t, ordersURL, 2) })
	t.Run("GlobalNameOfImporter", func(t *testing.T) { s.cycle(t, "http://orders.shop.global.", 1) })
	t.Run("BothAtZero", s.testBothAtZero)
	t.Run("Crash", s.testCrash)
	t.Run("Access", s.testAccess)
	t.Run("Cilium", s.testCilium)
	t.Run("Gateway", s.testGateway)
	t.Run("ControlPlaneDown", s.testControlPlaneDown)
	t.Run("ThousandServices", s.testThousandServices)
	t.Run("Permission", s.testPermission)
}

func (c *cluster) scaleOrders(t *testing.T, replicas int) {
	t.Helper()
	c.kubectl(t, fmt.Sprint("-n shop scale deployment orders --replicas=", replicas))
	if c.awaitRollout(t, "shop", "deployment/orders"); replicas == 0 {
		c.awaitNone(t, "-n shop get pods -l app=orders")
	}
}

// awaitNone waits until a kubectl command lists no object.
func (c *cluster) awaitNone(t *testing.T, get string) {
	t.Helper()
	awaitOutput(t, "<>", func() (string, error) { return "<" + c.kubectl(t, get+" -o name") + ">", nil })
}

func (c *cluster) awaitEvent(t *testing.T, service, want string) {
	t.Helper()
	awaitOutput(t, want, func() (string, error) { return c.shell("", "kubectl -n shop events --for service/"+service, "") })
}

// cycle scales west to zero and back, which must lose no request.
func (s shop) cycle(t *testing.T, url string, times int) {
	l := s.startLoad(t, s.west, "load", url)
	l.awaitOnly(t, "west")
	began := time.Now()
	for range times {
		s.west.scaleOrders(t, 0)
		l.awaitOnly(t, "east")
		s.west.scaleOrders(t, 2)
		l.awaitOnly(t, "west")
	}
	l.requireNoErrors(t, began)
}

// testCrash checks the time from the last ready endpoint to the first reply from east.
func (s shop) testCrash(t *testing.T) {
	l := s.startLoad(t, s.west, "load", ordersURL)
	var written, served []time.Duration
	for range 10 {
		l.awaitOnly(t, "west")
		began := time.Now()
		unready, added := s.crashOrders(t)
		l.awaitOnly(t, "east")
		all := l.replies(t, began)
		first := all[slices.IndexFunc(all, func(r reply) bool { return r.from == "east" })]
		written, served = append(written, added.Sub(unready).Round(time.Millisecond)), append(served, first.done.Sub(unready).Round(time.Millisecond))
		s.west.kubectl(t, "-n shop delete pods -l app=orders --now")
		s.west.awaitRollout(t, "shop", "deployment/orders")
	}
	slices.Sort(written)
	slices.Sort(served)
	median := (served[4] + served[5]) / 2
	t.Logf("slice written after %v; first reply after %v, median %v", written, served, median)
	require.Less(t, median, 3*time.Second)
	require.Less(t, slices.Max(served), 3*time.Second+busyMachine)
}

// crashOrders ends all servers in west. It returns when the last endpoint became unready, and when the tunnel was added.
func (s shop) crashOrders(t *testing.T) (unready, added time.Time) {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	changes, err := s.west.client.DiscoveryV1().EndpointSlices("shop").Watch(ctx, metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=orders"})
	require.NoError(t, err)
	defer changes.Stop()
	urls := s.west.kubectl(t, "-n shop get pods -l app=orders -o jsonpath='{range .items[*]}http://{.status.podIP}:8080/crash {end}'")
	go func() { _, _ = s.west.exec("curl -s " + urls) }() // they do not reply
	for change := range changes.ResultChan() {
		slice, ok := change.Object.(*discoveryv1.EndpointSlice)
		require.True(t, ok, "%v", change.Object)
		ready := slices.ContainsFunc(slice.Endpoints, func(e discoveryv1.Endpoint) bool { return *e.Conditions.Ready })
		if ours := slice.Name == "orders-isthmus-ipv4"; ours && ready {
			return unready, time.Now()
		} else if !ours && !ready && len(slice.Endpoints) > 0 && unready.IsZero() {
			unready = time.Now()
		}
	}
	require.Fail(t, "the tunnel was not added")
	return unready, added
}

// testBothAtZero also checks all ports, what operators see, and that a connection survives the failback.
func (s shop) testBothAtZero(t *testing.T) {
	inWest, inEast := s.startLoad(t, s.west, "load", ordersURL), s.startLoad(t, s.east, "load", ordersURL)
	s.east.kubectl(t, "-n shop scale deployment orders --replicas=0")
	s.west.scaleOrders(t, 0)
	for _, c := range s.clusters { // the kernel limits the rate of the ICMP errors with which kube-proxy refuses the load
		awaitOutput(t, "Couldn't connect", func() (string, error) { return c.exec("sh -c 'curl -sS -m 1 " + ordersURL + " 2>&1; true'") })
		c.awaitEvent(t, "orders", "no remote cluster serves it")
		require.NotContains(t, c.kubectl(t, "-n isthmus logs -l app.kubernetes.io/name=isthmus-tunnel --tail=-1"), "the client is a Pod of the tunnel")
		require.NotContains(t, c.kubectl(t, "-n shop get endpointslice orders-isthmus-ipv4 -o yaml"), "ready: true")
	}
	s.runExpectingError(t, "status --context west", "shop/orders (ordinary name)")
	s.east.scaleOrders(t, 2)
	inEast.awaitOnly(t, "east")
	inWest.awaitOnly(t, "east")
	s.west.awaitCurl(t, "http://orders.shop:81", "Name: east")
	require.Contains(t, s.west.kubectl(t, "-n shop exec "+inWest.pod+" -- /pod udp orders:53"), "Name: east")
	require.Contains(t, s.run(t, "status --context west"), "served remotely: shop/orders (by east)")
	require.Contains(t, s.run(t, "explain orders.shop.svc.cluster.local --context west"), "Service orders.shop is served remotely by east")
	require.Contains(t, s.watcherMetrics(t), `isthmus_import_state{name="orders.shop",state="remote"} 1`)
	s.west.awaitEvent(t, "orders", "FailedOver")

	const request = `printf "GET / HTTP/1.1\r\nHost: orders\r\n\r\n"`
	_, err := s.west.exec(`sh -c '(` + request + `; while [ ! -e /tmp/back ]; do sleep 0.2; done; ` + request + `; sleep 2) 2>&- | nc orders.shop.svc.cluster.local 80 >/tmp/held 2>&1 &'`)
	require.NoError(t, err)
	s.west.scaleOrders(t, 2)
	inWest.awaitOnly(t, "west")
	s.west.awaitEvent(t, "orders", "FailedBack")
	s.awaitStatus(t, "open connections remain in clusters that get no new ones: shop/orders (1 in east)")
	awaitOutput(t, "2", func() (string, error) { return s.west.exec(`sh -c 'touch /tmp/back; grep -c "Name: east" /tmp/held'`) })
}

func (s shop) watcherMetrics(t *testing.T) string {
	out, err := s.west.exec("curl -sS http://" + s.west.kubectl(t, "-n isthmus get pod "+s.west.leader(t)+" -o jsonpath={.status.podIP}") + ":8080/metrics")
	require.NoError(t, err)
	return out
}

func (s shop) testAccess(t *testing.T) {
	s.east.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	s.east.kubectl(t, "-n shop annotate service orders isthmus.dev/clients=west/shop")
	s.west.scaleOrders(t, 0)
	s.startLoad(t, s.west, "load", ordersURL).awaitOnly(t, "east")
	_, err := s.west.exec("curl -sS -m 5 " + ordersURL)
	require.Error(t, err, "this client is in the namespace demo")
	awaitOutput(t, "denied", func() (string, error) {
		return s.east.shell("", "kubectl -n isthmus logs -l app.kubernetes.io/name=isthmus-tunnel --tail=2000 | grep demo", "")
	})
	s.east.kubectl(t, "-n shop annotate service orders isthmus.dev/clients-")
	s.west.scaleOrders(t, 2)

	s.west.kubectl(t, "-n shop create rolebinding tenant --clusterrole=edit --user=tenant")
	for i, value := range []string{"web.demo", "east.web.demo", "demo/web", "web"} {
		s.west.kubectl(t, fmt.Sprintf("--as=tenant -n shop create service clusterip thief-%d --tcp=80", i))
		s.west.kubectl(t, fmt.Sprintf("--as=tenant -n shop annotate service thief-%d isthmus.dev/import=%s", i, value))
	}
	for i := range 4 {
		s.west.awaitEvent(t, fmt.Sprint("thief-", i), "in namespace shop")
		_, err := s.west.exec(fmt.Sprintf("curl -sS -m 2 http://thief-%d.shop", i))
		require.Error(t, err)
		s.west.kubectl(t, fmt.Sprint("-n shop delete service thief-", i))
	}
	_, err = s.west.shell("", "kubectl --as=tenant -n shop label endpointslice orders-isthmus-ipv4 a=b", "")
	require.ErrorContains(t, err, "forbidden")
}

func (s shop) testCilium(t *testing.T) {
	for _, c := range s.clusters {
		c.apply(t, `{apiVersion: v1, kind: Service, metadata: {name: merged, namespace: shop, annotations: {service.cilium.io/global: "true"}},
  spec: {selector: {app: orders}, ports: [{port: 80, targetPort: 8080}]}}`)
	}
	for _, c := range s.clusters {
		c.awaitEvent(t, "merged", "and through the tunnel")
	}
	counts := s.startLoad(t, s.west, "load", "http://merged").requireNoErrors(t, time.Now())
	require.InDelta(t, 0.5, float64(counts["east"])/float64(counts["east"]+counts["west"]), 0.1)
	require.Contains(t, s.run(t, "explain merged.shop --context west"), "the tunnel gets 50%")
	s.west.kubectl(t, "-n shop annotate service merged service.cilium.io/global-")
	s.east.kubectl(t, "-n shop delete service merged")
	for _, c := range s.clusters {
		c.awaitNone(t, "-n shop get endpointslices --field-selector metadata.name=merged-isthmus-ipv4")
	}
}

func (s shop) testGateway(t *testing.T) {
	s.traefik(t, s.west)
	defer s.west.kubectl(t, "-n traefik scale deployment traefik --replicas=0")
	s.west.apply(t, `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: orders, namespace: shop},
  spec: {parentRefs: [{name: edge, namespace: traefik}], rules: [{backendRefs: [{name: orders, port: 80}]}]}}`)
	const url = "http://traefik.traefik.svc.cluster.local."
	l := s.startLoad(t, s.west, "load", url)
	l.awaitOnly(t, "west")
	began := time.Now()
	s.west.scaleOrders(t, 0)
	l.awaitOnly(t, "east")
	failedOver := time.Now()
	s.west.scaleOrders(t, 2)
	l.awaitOnly(t, "west")
	l.requireNoErrors(t, failedOver)
	requireAtMostOneReload(t, l.replies(t, began))

	s.west.kubectl(t, "apply -f "+filepath.Join(deployDir, "examples", "canary.yaml"))
	s.west.awaitEvent(t, "orders-west", "served by the local cluster")
	s.west.awaitCurl(t, url, "Name: east")
	counts := l.requireNoErrors(t, time.Now())
	require.InDelta(t, 0.1, float64(counts["east"])/float64(counts["east"]+counts["west"]), 0.02)

	s.west.kubectl(t, "-n shop annotate --overwrite service orders-east isthmus.dev/import=orders")
	began = time.Now()
	l.awaitOnly(t, "west") // the usual routing prefers the local cluster
	l.requireNoErrors(t, began)
}

// requireAtMostOneReload asserts the limit in docs/failover-reference.md. Traefik and the watcher react to the same change of an
// EndpointSlice. If Traefik is first, it has no server until its next reload, which it delays by providersThrottleDuration.
func requireAtMostOneReload(t *testing.T, all []reply) {
	t.Helper()
	const throttle = 2 * time.Second // Traefik's default
	var failed []time.Time
	for _, r := range all {
		if r.failed() {
			require.Contains(t, r.from, "no available server")
			failed = append(failed, r.sent)
		}
	}
	if len(failed) == 0 {
		return
	}

	outage := slices.MaxFunc(failed, time.Time.Compare).Sub(slices.MinFunc(failed, time.Time.Compare))
	t.Logf("Traefik had no server for %s, and %d requests", outage, len(failed))
	require.Less(t, outage, throttle*3/2, "a second reload would take twice the throttle")
}

// testControlPlaneDown checks that a Service stays failed over.
func (s shop) testControlPlaneDown(t *testing.T) {
	l := s.startLoad(t, s.west, "load", ordersURL)
	s.west.scaleOrders(t, 0)
	l.awaitOnly(t, "east")
	began := time.Now()
	s.west.kubectl(t, "-n isthmus scale deployment isthmus-watcher --replicas=0")
	s.west.awaitNone(t, "-n isthmus get pods -l app.kubernetes.io/name=isthmus-watcher")
	l.awaitOnly(t, "east")
	s.west.kubectl(t, "-n isthmus scale deployment isthmus-watcher --replicas=2")
	s.west.awaitRollout(t, "isthmus", "deployment/isthmus-watcher")
	l.awaitOnly(t, "east")
	s.rig.mustRun(t, "stop-api", "1")
	time.Sleep(15 * time.Second) // the Lease expires
	s.rig.mustRun(t, "start-api", "1")
	l.awaitOnly(t, "east")
	s.west.scaleOrders(t, 2)
	l.awaitOnly(t, "west")
	l.requireNoErrors(t, began)
}

// testThousandServices replaces the tunnel while it serves 1,000 Services, each of which imports another export.
func (s shop) testThousandServices(t *testing.T) {
	atStart := s.watcherMetrics(t)
	args := []string{"load"}
	for i := range 1000 {
		svc := &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint("s", i), Annotations: map[string]string{"isthmus.dev/import": "true"}},
			Spec:       corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 80, TargetPort: intstr.FromInt32(8080)}}},
		}
		_, err := s.west.client.CoreV1().Services("shop").Create(t.Context(), svc, metav1.CreateOptions{})
		require.NoError(t, err)
		svc.Annotations, svc.Spec.Selector = map[string]string{"isthmus.dev/export": "true"}, map[string]string{"app": "orders"}
		_, err = s.east.client.CoreV1().Services("shop").Create(t.Context(), svc, metav1.CreateOptions{})
		require.NoError(t, err)
		args = append(args, "http://"+svc.Name)
	}
	await(t, 2*waitTimeout, func() error {
		time.Sleep(3 * time.Second)
		if n := strings.Count(s.watcherMetrics(t), `state="remote"`); n < 1000 {
			return fmt.Errorf("%d are served", n)
		}
		return nil
	})
	s.west.awaitCurl(t, "http://s999.shop", "Name: east")
	s.checkThousandServices(t)
	l := s.startLoad(t, s.west, args...)
	l.awaitOnly(t, "east")
	before := s.watcherMetrics(t)
	failedWrites := regexp.MustCompile(`(?m)^isthmus_kube_writes_total\{result="(error|conflict)"\}.*`)
	require.Equal(t, failedWrites.FindAllString(atStart, -1), failedWrites.FindAllString(before, -1), "the imports have caused failed writes")
	began := time.Now()
	s.west.replaceTunnel(t)
	l.requireNoErrors(t, began)
	after := s.watcherMetrics(t)

	// The bounds are twice the figures in docs/performance.md. A new leader has counted fewer writes.
	const writes, memory = `isthmus_kube_\w*writes_total`, "process_resident_memory_bytes"
	t.Logf("%.0f writes before the rollout, and %.0f after %s; %.0f MiB", sumMetric(t, before, writes), sumMetric(t, after, writes),
		time.Since(began), sumMetric(t, after, memory)/(1<<20))
	require.Less(t, sumMetric(t, before, writes), 7_800.0)
	require.Less(t, sumMetric(t, after, writes)-sumMetric(t, before, writes), 7_800.0)
	require.Less(t, sumMetric(t, after, memory), float64(220<<20))
}

// sumMetric adds up all series of the metrics whose name matches a regular expression.
func sumMetric(t *testing.T, exposition, name string) (sum float64) {
	t.Helper()
	series := regexp.MustCompile(`(?m)^`+name+`\b.* (\S+)$`).FindAllStringSubmatch(exposition, -1)
	require.NotEmpty(t, series, name)
	for _, match := range series {
		value, err := strconv.ParseFloat(match[1], 64)
		require.NoError(t, err)
		sum += value
	}
	return sum
}

// replaceTunnel rolls out the tunnel, and waits until the old Pods have gone. They accept connections for up to 285 s.
func (c *cluster) replaceTunnel(t *testing.T) {
	old := strings.Fields(c.kubectl(t, "-n isthmus get pods -l app.kubernetes.io/name=isthmus-tunnel -o name"))
	c.kubectl(t, "-n isthmus rollout restart deployment isthmus-tunnel")
	c.awaitRollout(t, "isthmus", "deployment/isthmus-tunnel")
	c.kubectl(t, "-n isthmus wait --for=delete --timeout=320s "+strings.Join(old, " "))
}

// testPermission removes the ClusterRole, as disconnect, a rollback and `importServices: false` do.
func (s shop) testPermission(t *testing.T) {
	require.Contains(t, s.east.kubectl(t, "-n shop get endpointslice orders-isthmus-ipv4 -o name"), "orders")
	s.east.kubectl(t, "delete clusterrole,clusterrolebinding isthmus-import")
	s.east.awaitNone(t, "get endpointslices -A -l endpointslice.kubernetes.io/managed-by=import.isthmus.dev")
	s.east.awaitEvent(t, "orders", "importServices: true")
	s.runExpectingError(t, "status --context east", "importServices: true")
	s.west.awaitCurl(t, "http://orders.shop", "Name: west")
}

// A server that has crashed stays unready for some seconds. One that terminates outlasts the TTL of its .global name.
const orders = `
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: orders, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: orders}}
  template:
    metadata: {labels: {app: orders}}
    spec:
      containers:
        - name: echo
          image: POD_IMAGE
          env: [{name: CLUSTER, value: CLUSTER_NAME}]
          ports: [{name: main, containerPort: 8080}]
          resources: {requests: {cpu: 50m}}
          readinessProbe: {httpGet: {port: 8080}, initialDelaySeconds: 5, periodSeconds: 1, timeoutSeconds: 10}
          lifecycle: {preStop: {sleep: {seconds: 7}}}
---
apiVersion: v1
kind: Service
metadata: {name: orders, namespace: shop, annotations: {isthmus.dev/export: "true"}}
spec:
  selector: {app: orders}
  ports:
    - {name: http, port: 80, targetPort: main}
    - {name: admin, port: 81, targetPort: 8081}
    - {name: grpc, port: 9090}
    - {name: udp, port: 53, targetPort: 8080, protocol: UDP}
`
