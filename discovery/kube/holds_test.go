package kube_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
)

const (
	routeAccepted = `status: "True"`
	routePending  = `status: Unknown, reason: Pending`
	routeRejected = `status: "False", reason: NotAllowedByListeners`
)

func edgeGateway(t *testing.T) *unstructured.Unstructured {
	return object(t, `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {namespace: shop, name: edge}
spec: {listeners: [{name: web, port: 80, protocol: HTTP}]}
status: {addresses: [{value: 203.0.113.9}], conditions: [{type: Programmed, status: "True"}]}`)
}

// routeToWeb returns a route at edgeGateway in its second generation. accepted has the fields of that condition.
func routeToWeb(t *testing.T, name, accepted string) *unstructured.Unstructured {
	route := object(t, fmt.Sprintf(`
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {namespace: shop, name: %s}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
status: {parents: [{parentRef: {name: edge}, conditions: [{type: Accepted, %s}]}]}`, name, accepted))
	route.SetGeneration(2)
	return route
}

func webOfType(kind corev1.ServiceType) *corev1.Service {
	svc := web()
	svc.Spec.Type = kind
	return svc
}

// TestHoldWhileAnotherPathIsAwaited checks that waiting for one kind of gateway does not keep another that is gone.
func TestHoldWhileAnotherPathIsAwaited(t *testing.T) {
	type objects = []metav1.Object
	const balancer, nodePort, gateway = "loadbalancer 203.0.113.1:80", "nodeport 198.51.100.1:30080", "gateway 203.0.113.9:80"
	clusterIP, onNodes := webOfType(corev1.ServiceTypeClusterIP), webOfType(corev1.ServiceTypeNodePort)
	accepted, pending := routeToWeb(t, "web", routeAccepted), routeToWeb(t, "web", routePending)
	rejected := routeToWeb(t, "web", routeRejected)
	usable, unready := node("a", "198.51.100.1"), node("a", "198.51.100.1")
	unready.Status.Conditions[0].Status = corev1.ConditionFalse

	for _, tt := range []struct {
		name          string
		expose        corev1.ServiceType
		first, then   objects
		before, after string
	}{
		{name: "to NodePort without a node", first: objects{web("203.0.113.1")}, then: objects{onNodes}, before: balancer},
		{name: "the same while held", first: objects{web("203.0.113.1")}, then: objects{web(), onNodes}, before: balancer},
		{name: "balancer to pending route", first: objects{web("203.0.113.1"), pending}, then: objects{clusterIP}, before: balancer},
		{name: "nodes to pending route", first: objects{onNodes, usable, pending}, then: objects{clusterIP}, before: nodePort},
		{
			name: "from LoadBalancer to created node ports", expose: corev1.ServiceTypeNodePort,
			first: objects{web("203.0.113.1")}, then: objects{clusterIP}, before: balancer,
		},
		{name: "rejected route and no node", first: objects{onNodes, accepted}, then: objects{rejected}, before: gateway},
		{name: "last node fails", first: objects{onNodes, usable}, then: objects{unready}, before: nodePort, after: nodePort},
		{name: "to a pending LoadBalancer", first: objects{onNodes, usable}, then: objects{web()}, before: nodePort, after: nodePort},
		{
			name:  "route flaps beside a rejected one",
			first: objects{clusterIP, accepted, routeToWeb(t, "other", routeRejected)}, then: objects{pending},
			before: gateway, after: gateway,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := feed(t, append(tt.first, edgeGateway(t), pods("a")), withTable,
					func(cfg *kube.Config) { cfg.Settings = exposingBy(export.Expose{Type: tt.expose}) })
				require.Equal(t, tt.before, f.shown("shop", "web"))

				for _, obj := range tt.then {
					f.put(obj)
				}
				require.Equal(t, tt.after, f.shown("shop", "web"))
			})
		})
	}
}

// TestHoldOfSetWithoutNodes checks that a shared gateway of the type NodePort keeps its last nodes, but not its former load balancer.
func TestHoldOfSetWithoutNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		entry := export.SetEntry{Set: "a", From: export.FromService, Object: export.Object{Namespace: "shop", Name: "web"}}
		f := feed(t, []metav1.Object{web("203.0.113.1"), pods("a")}, withTable, func(cfg *kube.Config) { cfg.Settings = withSets(entry) })
		require.Equal(t, "loadbalancer 203.0.113.1:80", f.shownSet("a"))

		f.put(webOfType(corev1.ServiceTypeNodePort))
		require.Empty(t, f.shownSet("a"))

		f.put(node("a", "198.51.100.1"))
		f.drop(node("a", "198.51.100.1"))
		require.Equal(t, "nodeport 198.51.100.1:30080", f.shownSet("a"))
	})
}

// TestHoldOfTunnelWithoutNodes checks the same for the tunnel, whose record does not say where its address comes from.
func TestHoldOfTunnelWithoutNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tunnelPods := pods("a")
		tunnelPods.Namespace, tunnelPods.Labels = namespace, map[string]string{discoveryv1.LabelServiceName: "isthmus-gossip"}
		f := feed(t, []metav1.Object{tunnelService(corev1.ServiceTypeLoadBalancer, "203.0.113.1"), tunnelPods}, withTable, inNamespace)

		f.put(tunnelService(corev1.ServiceTypeLoadBalancer))
		require.Equal(t, "203.0.113.1:7947", f.tunnel())

		f.put(tunnelService(corev1.ServiceTypeNodePort))
		require.Empty(t, f.tunnel())

		f.put(node("a", "198.51.100.1"))
		f.drop(node("a", "198.51.100.1"))
		require.Equal(t, "198.51.100.1:30947", f.tunnel())
	})
}

// TestHoldOfRejectedRoute checks that only a rejection of the present spec ends the hold.
func TestHoldOfRejectedRoute(t *testing.T) {
	for _, tt := range []struct{ name, accepted, want string }{
		{"earlier spec", routeRejected + ", observedGeneration: 1", "gateway 203.0.113.9:80"},
		{"present spec", routeRejected + ", observedGeneration: 2", ""},
		{"controller without generations", routeRejected, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := webOfType(corev1.ServiceTypeClusterIP)
				f := feed(t, []metav1.Object{svc, edgeGateway(t), routeToWeb(t, "web", routeAccepted)}, withTable)
				require.Equal(t, "gateway 203.0.113.9:80", f.shown("shop", "web"))

				f.put(routeToWeb(t, "web", tt.accepted))
				require.Equal(t, tt.want, f.shown("shop", "web"))
			})
		})
	}
}
