package e2e

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// testMCS follows the ServiceImports of a service through its life.
func testMCS(t *testing.T, cs *clusterset) {
	const service = "hello"
	west, central := cs.west.world(t), cs.central.world(t)
	central.publish(service, map[string]any{"exportedLabels": map[string]any{"team": "shop", "app.kubernetes.io/managed-by": "evil"}}, func(svc *corev1.Service) {
		svc.Spec.Ports[0].AppProtocol = new("http")
		svc.Spec.SessionAffinity = corev1.ServiceAffinityClientIP
		svc.Spec.SessionAffinityConfig = &corev1.SessionAffinityConfig{ClientIP: &corev1.ClientIPConfig{TimeoutSeconds: new(int32(10))}}
		svc.Spec.TrafficDistribution = new("PreferClose") // deprecated, but older clusters know no other name
	}, "10.1.0.1")
	for _, s := range []*site{cs.west, cs.central} {
		s.change(t, cs.dir, map[string]any{"import": map[string]any{"virtualIPs": "needed"}})
	}
	wait.For(t, func(try wait.Try) {
		require.NotNil(try, west.created(service))
	}, "the CRD of ServiceExports is looked for every 30 s")
	address := west.created(service).Spec.ClusterIP

	for _, s := range []*site{cs.west, cs.central} {
		s.kube.Apply(filepath.Join(deploy, "crds", "serviceimport.yaml"), filepath.Join(deploy, "components", "mcs", "rbac.yaml"))
		s.change(t, cs.dir, map[string]any{"import": map[string]any{}, "mcs": true})
	}
	sees := func(w world, want string) {
		t.Helper()
		wait.Within(t, waitTimeout, func(try wait.Try) { assert.Equal(try, want, show(w.imported(service))) })
	}
	for _, w := range []world{west, central} {
		sees(w, "ClusterSetIP http:8080/TCP/http ClientIP PreferClose [IPv4] of central, shop isthmus")
		in := w.imported(service)
		require.Equal(t, int32(10), *in.Spec.SessionAffinityConfig.ClientIP.TimeoutSeconds)
		require.Equal(t, corev1.ServiceInternalTrafficPolicyCluster, *in.Spec.InternalTrafficPolicy)
		require.Equal(t, mcsv1beta1.EndpointSliceObjectsPresent, in.Status.EndpointSliceObjects)
	}
	require.Equal(t, []string{address}, west.imported(service).Spec.IPs, "clients hold the address that the service had")
	wait.Within(t, waitTimeout, func(try wait.Try) { require.Nil(try, west.created(service)) }, "it has moved")
	wait.Within(t, waitTimeout, func(try wait.Try) { require.Equal(try, address, cs.west.answer(service+".shop.global.", dns.TypeA)) })
	require.Equal(t, "http 198.51.100.20:15443", west.slices(service, "central"))
	require.Equal(t, "http 10.1.0.1:8080", central.slices(service, "central"))

	// A second cluster has another port. Its own clients reach that here, and the other one there.
	west.service(service, corev1.ServiceTypeClusterIP)
	svc, err := west.c.CoreV1().Services(shop).Get(t.Context(), service, metav1.GetOptions{})
	require.NoError(t, err)
	svc.Spec.Ports[0].Name, svc.Spec.Ports[0].Port = "admin", 9090
	_, err = west.c.CoreV1().Services(shop).Update(t.Context(), svc, metav1.UpdateOptions{})
	require.NoError(t, err)
	west.endpoints(service, "10.2.0.1")
	slice, err := west.c.DiscoveryV1().EndpointSlices(shop).Get(t.Context(), service, metav1.GetOptions{})
	require.NoError(t, err)
	slice.Ports[0].Name = new("admin")
	_, err = west.c.DiscoveryV1().EndpointSlices(shop).Update(t.Context(), slice, metav1.UpdateOptions{})
	require.NoError(t, err)
	annotate(west, service)
	for _, w := range []world{west, central} {
		sees(w, "ClusterSetIP http:8080/TCP/http admin:9090/TCP ClientIP PreferClose [IPv4] of central west, shop isthmus")
	}
	wait.Within(t, waitTimeout, func(try wait.Try) {
		require.Equal(try, "http 198.51.100.20:15443", west.slices(service, "central"))
		require.Equal(try, "admin 10.2.0.1:8080", west.slices(service, "west"))
	})
	wait.Within(t, 20*time.Second, func(try wait.Try) { require.Equal(try, "PortConflict", central.conflict(service)) })

	central.undeclare(service)
	for _, w := range []world{west, central} {
		sees(w, "ClusterSetIP admin:9090/TCP None [IPv4] of west,  isthmus")
	}
	unannotate(west, service)
	for _, w := range []world{west, central} {
		sees(w, "")
		wait.Within(t, waitTimeout, func(try wait.Try) { require.Empty(try, w.slices(service, "west")) })
	}

	central.declare(service)
	sees(west, "ClusterSetIP http:8080/TCP/http ClientIP PreferClose [IPv4] of central,  isthmus")
	for _, s := range []*site{cs.west, cs.central} {
		s.change(t, cs.dir, map[string]any{"import": map[string]any{"virtualIPs": "never"}, "mcs": false})
	}
	for _, w := range []world{west, central} {
		sees(w, "")
		w.deleteService(service)
	}
}

// publish makes a Service with endpoints and a ServiceExport.
func (w world) publish(name string, export map[string]any, change func(*corev1.Service), endpoints ...string) {
	w.t.Helper()
	svc := w.service(name, corev1.ServiceTypeClusterIP)
	change(svc)
	_, err := w.c.CoreV1().Services(shop).Update(w.t.Context(), svc, metav1.UpdateOptions{})
	require.NoError(w.t, err)
	w.endpoints(name, endpoints...)
	_, err = w.exports().Create(w.t.Context(), &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport", "metadata": map[string]any{"name": name}, "spec": export,
	}}, metav1.CreateOptions{})
	require.NoError(w.t, err)
}

// conflict returns the reason of a ServiceExport's condition Conflict, if there is one.
func (w world) conflict(name string) string {
	u, err := w.exports().Get(w.t.Context(), name, metav1.GetOptions{})
	require.NoError(w.t, err)
	export := mcsv1beta1.ServiceExport{}
	require.NoError(w.t, runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &export))
	for _, c := range export.Status.Conditions {
		if c.Type == "Conflict" && c.Status == metav1.ConditionTrue {
			return c.Reason
		}
	}
	return ""
}

// imported returns a ServiceImport, nil if there is none.
func (w world) imported(name string) *mcsv1beta1.ServiceImport {
	u, err := w.d.Resource(schema.GroupVersionResource{Group: "multicluster.x-k8s.io", Version: "v1beta1", Resource: "serviceimports"}).Namespace(shop).Get(w.t.Context(), name, metav1.GetOptions{})
	if err != nil {
		return nil
	}
	text, err := json.Marshal(u.Object)
	require.NoError(w.t, err)
	in := &mcsv1beta1.ServiceImport{}
	require.NoError(w.t, json.Unmarshal(text, in))
	return in
}

func show(in *mcsv1beta1.ServiceImport) string {
	if in == nil {
		return ""
	}
	text := string(in.Spec.Type)
	for _, p := range in.Spec.Ports {
		text += fmt.Sprintf(" %s:%d/%s", p.Name, p.Port, p.Protocol)
		if p.AppProtocol != nil {
			text += "/" + *p.AppProtocol
		}
	}
	text += " " + string(in.Spec.SessionAffinity)
	if in.Spec.TrafficDistribution != nil {
		text += " " + *in.Spec.TrafficDistribution
	}
	text += fmt.Sprint(" ", in.Spec.IPFamilies, " of")
	for _, c := range in.Status.Clusters {
		text += " " + c.Cluster
	}
	return text + ", " + in.Labels["team"] + " " + in.Labels["app.kubernetes.io/managed-by"]
}

// slices returns the ports and addresses of a cluster's EndpointSlices, which have the standard's labels.
func (w world) slices(service, cluster string) string {
	list, err := w.c.DiscoveryV1().EndpointSlices(shop).List(w.t.Context(), metav1.ListOptions{
		LabelSelector: mcsv1beta1.LabelServiceName + "=" + service + "," + mcsv1beta1.LabelSourceCluster + "=" + cluster + "," + discoveryv1.LabelManagedBy,
	})
	require.NoError(w.t, err)
	var all []string
	for _, slice := range list.Items {
		for _, p := range slice.Ports {
			for _, e := range slice.Endpoints {
				all = append(all, fmt.Sprintf("%s %s:%d", *p.Name, e.Addresses[0], *p.Port))
			}
		}
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}
