//go:build integration

package kube_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestSource follows one cluster as the watcher's account, with namespaces of
// their own for what is tested.
func TestSource(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.Apply(crd)
	w := newWorld(t, c)
	w.namespace("before")
	w.service("before", "declared", corev1.ServiceTypeClusterIP)
	w.slice("before", "declared-1", "declared", addresses(2)...)
	w.service("before", "hidden", corev1.ServiceTypeClusterIP, undeclared)
	w.service("before", "by-object", corev1.ServiceTypeClusterIP, undeclared)
	w.export("v1beta1", "before", "by-object")

	checks := newChecks()
	v := follow(t, newSource(t, watcher(c), func(cfg *kube.Config) { cfg.Checks = checks }))
	v.synced(t)

	t.Run("first update holds all that was there", func(t *testing.T) {
		require.Equal(t, []discovery.Key{"by-object.before", "declared.before"}, v.keys())
		require.Equal(t, uint32(2), v.get("before", "declared").Ready())
		system, err := c.Client().CoreV1().Namespaces().Get(t.Context(), "kube-system", metav1.GetOptions{})
		require.NoError(t, err)
		require.Equal(t, string(system.UID), v.record().UID)
	})
	for name, test := range map[string]func(*testing.T, *world, *view, string){
		"annotation":    testAnnotation,
		"serviceexport": testServiceExport,
		"slices":        testSlices,
		"checks":        checks.test,
		"loadbalancer":  testLoadBalancer,
		"growing":       testGrowingSlice,
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, c)
			w.namespace(name)
			test(t, w, v, name)
		})
	}
	t.Run("nodeport", func(t *testing.T) {
		w := newWorld(t, c)
		w.namespace("nodeport")
		testNodePort(t, w, v)
	})
}

func testAnnotation(t *testing.T, w *world, v *view, ns string) {
	w.service(ns, "user", corev1.ServiceTypeClusterIP, undeclared)
	w.slice(ns, "user-1", "user", addresses(3)...)
	w.annotate(ns, "user", map[string]string{export.AnnotationExport: "true", export.AnnotationWeight: "7"})
	eventually(t, func(try wait.Try) { require.Equal(try, "3/3", v.counts(ns, "user")) }, "exported")
	require.Equal(t, uint32(7), v.get(ns, "user").Weight)

	w.slice(ns, "user-1", "user")
	eventually(t, func(try wait.Try) {
		require.Equal(try, "0/0", v.counts(ns, "user"))
	}, "scaled to zero: exported, with nothing ready")
	w.slice(ns, "user-1", "user", "10.1.0.1", "-10.1.0.2")
	eventually(t, func(try wait.Try) { require.Equal(try, "1/2", v.counts(ns, "user")) }, "one of two ready")

	w.annotate(ns, "user", nil)
	eventually(t, func(try wait.Try) { require.Nil(try, v.get(ns, "user")) }, "not exported any more")
	w.annotate(ns, "user", map[string]string{export.AnnotationExport: "true"})
	eventually(t, func(try wait.Try) { require.NotNil(try, v.get(ns, "user")) }, "exported again")
	w.deleteService(ns, "user")
	eventually(t, func(try wait.Try) { require.Nil(try, v.get(ns, "user")) }, "deleted")
}

func testServiceExport(t *testing.T, w *world, v *view, ns string) {
	for _, version := range []string{"v1beta1", "v1alpha1"} {
		w.export(version, ns, "pay") // before its Service: no error, no record
		w.service(ns, "pay", corev1.ServiceTypeClusterIP, undeclared)
		eventually(t, func(try wait.Try) { require.NotNil(try, v.get(ns, "pay")) }, "exported by "+version)
		object, err := w.exports(version, ns).Get(t.Context(), "pay", metav1.GetOptions{})
		require.NoError(t, err)
		require.Equal(t, object.GetCreationTimestamp().Unix(), v.get(ns, "pay").ExportedAt)
		w.unexport(version, ns, "pay")
		eventually(t, func(try wait.Try) { require.Nil(try, v.get(ns, "pay")) }, "unexported by "+version)
		w.deleteService(ns, "pay")
	}

	w.service(ns, "held", corev1.ServiceTypeClusterIP, undeclared)
	w.export("v1beta1", ns, "held")
	eventually(t, func(try wait.Try) { require.NotNil(try, v.get(ns, "held")) }, "exported")
	object, err := w.exports("v1beta1", ns).Get(t.Context(), "held", metav1.GetOptions{})
	require.NoError(t, err)
	object.SetFinalizers([]string{"example.com/other-controller"})
	_, err = w.exports("v1beta1", ns).Update(t.Context(), object, metav1.UpdateOptions{})
	require.NoError(t, err)
	w.unexport("v1beta1", ns, "held")
	eventually(t, func(try wait.Try) {
		require.Nil(try, v.get(ns, "held"))
	}, "unexported although another controller holds the object")
}

func testSlices(t *testing.T, w *world, v *view, ns string) {
	w.service(ns, "a", corev1.ServiceTypeClusterIP)
	w.service(ns, "b", corev1.ServiceTypeClusterIP)
	w.slice(ns, "one", "a", "10.2.0.1")
	w.slice(ns, "two", "a", "10.2.0.2", "10.2.0.3")
	counts := func(a, b string) func(wait.Try) {
		return func(try wait.Try) {
			require.Equal(try, a, v.counts(ns, "a"))
			require.Equal(try, b, v.counts(ns, "b"))
		}
	}
	eventually(t, counts("3/3", "0/0"), "both slices count")
	w.slice(ns, "two", "b", "10.2.0.2", "10.2.0.3")
	eventually(t, counts("1/1", "2/2"), "a slice that changes its Service leaves the old one")
	require.NoError(t, w.c.DiscoveryV1().EndpointSlices(ns).Delete(t.Context(), "one", metav1.DeleteOptions{}))
	eventually(t, counts("0/0", "2/2"), "a deleted slice counts no more")
}

func testLoadBalancer(t *testing.T, w *world, v *view, ns string) {
	svc := w.service(ns, "edge", corev1.ServiceTypeLoadBalancer)
	eventually(t, func(try wait.Try) { require.NotNil(try, v.get(ns, "edge")) }, "exported without an address")
	require.Empty(t, v.get(ns, "edge").Gateways)
	w.loadBalancer(svc, corev1.LoadBalancerIngress{IP: "203.0.113.9"})
	eventually(t, func(try wait.Try) { require.Len(try, v.gateways(ns, "edge"), 1) }, "address given")
	g := v.gateways(ns, "edge")[0]
	require.Equal(t, discovery.GatewayLoadBalancer, g.Kind)
	require.Equal(t, []netip.Addr{netip.MustParseAddr("203.0.113.9")}, g.Addresses)
	w.loadBalancer(svc, corev1.LoadBalancerIngress{Hostname: "lb.example.net"})
	eventually(t, func(try wait.Try) {
		g := v.gateways(ns, "edge")
		require.Len(try, g, 1)
		require.Equal(try, "lb.example.net", g[0].Hostname)
	}, "name instead of an address")

	// A cloud controller holds the Service until it has taken the load balancer
	// away, which may be minutes.
	svc, err := w.c.CoreV1().Services(ns).Get(t.Context(), "edge", metav1.GetOptions{})
	require.NoError(t, err)
	svc.Finalizers = []string{"service.kubernetes.io/load-balancer-cleanup"}
	_, err = w.c.CoreV1().Services(ns).Update(t.Context(), svc, metav1.UpdateOptions{})
	require.NoError(t, err)
	w.deleteService(ns, "edge")
	eventually(t, func(try wait.Try) { require.Nil(try, v.get(ns, "edge")) }, "gone before its load balancer is")
}

func testNodePort(t *testing.T, w *world, v *view) {
	const ns = "nodeport"
	w.node("node-a", "us-west1-a", "198.51.100.1")
	w.node("node-b", "us-west1-a", "198.51.100.2")
	eventually(t, func(try wait.Try) {
		require.Equal(try, discovery.Locality{Region: "us-west1", Zone: "us-west1-a"}, v.record().Locality)
	}, "locality from nodes")
	svc := w.service(ns, "apollo", corev1.ServiceTypeNodePort)
	w.slice(ns, "apollo-1", "apollo", "10.3.0.1@node-a", "10.3.0.2@node-b")
	gateways := func(want ...string) func(wait.Try) {
		return func(try wait.Try) {
			var got []string
			for _, g := range v.gateways(ns, "apollo") {
				for _, a := range g.Addresses {
					got = append(got, a.String())
				}
			}
			require.Equal(try, want, got)
		}
	}
	eventually(t, gateways("198.51.100.1", "198.51.100.2"), "nodes with endpoints")
	require.Equal(t, uint16(svc.Spec.Ports[0].NodePort), v.get(ns, "apollo").Ports[0].Gateway)

	w.changeNode("node-a", func(n *corev1.Node) { n.Spec.Unschedulable = true })
	eventually(t, gateways("198.51.100.2"), "a cordoned node is no gateway")
	w.changeNode("node-a", func(n *corev1.Node) { n.Spec.Unschedulable = false })
	eventually(t, gateways("198.51.100.1", "198.51.100.2"), "an uncordoned node is one again")
	w.changeNode("node-b", func(n *corev1.Node) { n.Labels[corev1.LabelTopologyZone] = "us-west1-b" })
	eventually(t, func(try wait.Try) {
		require.Equal(try, discovery.Locality{Region: "us-west1"}, v.record().Locality)
	}, "a cluster in two zones is in none")
	require.NoError(t, w.c.CoreV1().Nodes().Delete(t.Context(), "node-a", metav1.DeleteOptions{}))
	eventually(t, gateways("198.51.100.2"), "a deleted node is no gateway")
}

// testGrowingSlice: each change of a slice arrives, without a later one to push it.
func testGrowingSlice(t *testing.T, w *world, v *view, ns string) { growSlice(t, w, v, ns) }

// BenchmarkLatency bounds the time from the API server's answer to a write until the
// update. It takes 2 to 4 ms on an idle machine; the bound is for a shared one.
func BenchmarkLatency(b *testing.B) {
	c := startCluster(b)
	w := newWorld(b, c)
	w.namespace("latency")
	v := follow(b, newSource(b, watcher(c)))
	v.synced(b)
	took := growSlice(b, w, v, "latency")
	slices.Sort(took)
	median := took[len(took)/2]
	b.ReportMetric(float64(median), "ns/op")
	require.Less(b, median, 100*time.Millisecond)
}

// growSlice adds endpoints one by one, and returns how long each took to arrive.
func growSlice(t testing.TB, w *world, v *view, ns string) (took []time.Duration) {
	w.service(ns, "fast", corev1.ServiceTypeClusterIP)
	for n := range 21 {
		w.slice(ns, "fast-1", "fast", addresses(n+1)...)
		began := time.Now()
		want := fmt.Sprintf("%d/%[1]d", n+1)
		wait.Within(t, optionalSyncTimeout, func(try wait.Try) { require.Equal(try, want, v.counts(ns, "fast")) })
		took = append(took, time.Since(began))
	}
	return took
}
