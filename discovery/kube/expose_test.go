//go:build integration

package kube_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

var exposeRole = filepath.Join(deploy, "components", "expose", "rbac.yaml")

// exposing runs a source that leads, with a setting that can change.
func exposing(t *testing.T, s *kube.Source) *view {
	t.Helper()
	v := follow(t, s)
	ctx, cancel := context.WithCancel(t.Context())
	led := make(chan error, 1)
	go func() { led <- s.Elect(ctx, s.Report) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-led)
	})
	v.synced(t)
	return v
}

// created are the objects of Isthmus in a namespace, as "Service NAME".
func (w *world) created(namespace string) string {
	w.t.Helper()
	var out []string
	ours := metav1.ListOptions{LabelSelector: "app.kubernetes.io/managed-by=isthmus"}
	services, err := w.c.CoreV1().Services(namespace).List(w.t.Context(), ours)
	require.NoError(w.t, err)
	for _, o := range services.Items {
		out = append(out, "Service "+o.Name)
	}
	copies, err := w.c.DiscoveryV1().EndpointSlices(namespace).List(w.t.Context(), ours)
	require.NoError(w.t, err)
	for _, o := range copies.Items {
		out = append(out, "EndpointSlice "+o.Name)
	}
	routes, err := w.d.Resource(httpRoutes).Namespace(namespace).List(w.t.Context(), ours)
	if err == nil {
		for _, o := range routes.Items {
			out = append(out, "HTTPRoute "+o.GetName())
		}
	}
	return strings.Join(out, ", ")
}

func selecting(svc *corev1.Service) {
	svc.Spec.Selector = map[string]string{"app": svc.Name, "track": "stable"}
}

// TestExpose: exported Services without a gateway get one, and nothing is left when it is not wanted any more.
func TestExpose(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	w := newWorld(t, c)
	w.namespace("shop")
	w.node("node-1", "zone-1", "192.0.2.1")
	w.service("shop", "web", corev1.ServiceTypeClusterIP, selecting)
	w.slice("shop", "web-1", "web", "10.1.0.1@node-1")
	log := &lines{}
	s := newSource(t, watcher(c), log.to, func(cfg *kube.Config) { cfg.Settings = exposingBy(export.Expose{Type: corev1.ServiceTypeNodePort}) })
	v := exposing(t, s)

	const command = "`kubectl apply -k deploy/components/expose`"
	eventually(t, func(try wait.Try) {
		o := s.Outdated()
		require.Len(try, o, 1)
		require.Contains(try, o[0].Remedy, command)
	}, "the permissions are missing")
	eventually(t, func(try wait.Try) { require.Contains(try, w.eventText("shop", "web"), command) }, "the owner is notified")
	c.Apply(exposeRole)
	uptodate := func(try wait.Try) { require.Empty(try, s.Outdated()) }
	gateway := func() string {
		record := v.get("shop", "web")
		if record == nil || len(record.Gateways) == 0 {
			return ""
		}
		return fmt.Sprint(record.Gateways[0].Kind, " ", record.Gateways[0].Addresses[0], ":", record.Ports[0].Gateway)
	}
	second := func() *corev1.Service { return w.get("shop", "web-isthmus") }
	eventually(t, func(try wait.Try) {
		require.Equal(try, "Service web-isthmus", w.created("shop"))
		uptodate(try)
	}, "created")
	port := second().Spec.Ports[0].NodePort
	eventually(t, func(try wait.Try) { require.Equal(try, fmt.Sprintf("nodeport 192.0.2.1:%d", port), gateway()) }, "and published")
	eventually(t, func(try wait.Try) {
		want := fmt.Sprintf("exported to remote clusters; its gateways listen on port %d instead of 8080", port)
		require.Contains(try, w.eventText("shop", "web"), want)
	}, "the owner is notified")
	role, err := w.c.RbacV1().ClusterRoles().Get(t.Context(), "isthmus-expose", metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, role.UID, second().OwnerReferences[0].UID)

	w.change("shop", "web", func(svc *corev1.Service) { svc.Spec.Selector = map[string]string{"app": "web"} })
	eventually(t, func(try wait.Try) {
		require.Len(try, second().Spec.Selector, 1)
	}, "the selector is the same, without what was taken away")
	require.Equal(t, port, second().Spec.Ports[0].NodePort)
	w.node("node-2", "zone-1", "192.0.2.2")
	w.slice("shop", "web-1", "web", "10.1.0.2@node-2")
	eventually(t, func(try wait.Try) { require.Equal(try, fmt.Sprintf("nodeport 192.0.2.2:%d", port), gateway()) }, "the Pod moves")

	s.Set(exposingBy(export.Expose{Type: corev1.ServiceTypeLoadBalancer, Class: "example.com/lb", Annotations: map[string]string{"example.com/internal": "true"}}))
	eventually(t, func(try wait.Try) { require.Equal(try, corev1.ServiceTypeLoadBalancer, second().Spec.Type) }, "another setting")
	require.Equal(t, "true", second().Annotations["example.com/internal"])
	w.loadBalancer(second(), corev1.LoadBalancerIngress{IP: "203.0.113.7"})
	eventually(t, func(try wait.Try) { require.Equal(try, "loadbalancer 203.0.113.7:8080", gateway()) }, "its address")
	s.Set(exposingBy(export.Expose{Type: corev1.ServiceTypeNodePort}))
	eventually(t, func(try wait.Try) {
		require.True(try, strings.HasPrefix(gateway(), "nodeport "), gateway())
		require.Equal(try, corev1.ServiceTypeNodePort, second().Spec.Type)
		uptodate(try)
	}, "and back")

	s.Set(exposingBy(export.Expose{
		Type: corev1.ServiceTypeLoadBalancer, SourceRanges: []string{"192.0.2.0/24"}, NoNodePorts: true, Annotations: map[string]string{"example.com/internal": "true"},
	}))
	eventually(t, func(try wait.Try) {
		svc := second()
		require.Len(try, svc.Spec.LoadBalancerSourceRanges, 1)
		require.False(try, *svc.Spec.AllocateLoadBalancerNodePorts)
		require.NotEmpty(try, svc.Annotations["example.com/internal"])
		uptodate(try)
	}, "closed to most")
	w.change("shop", "web-isthmus", func(svc *corev1.Service) {
		delete(svc.Annotations, "example.com/internal")
		svc.Annotations["example.com/team"] = "shop"
		svc.Spec.LoadBalancerSourceRanges = nil
	})
	eventually(t, func(try wait.Try) {
		svc := second()
		require.Len(try, svc.Spec.LoadBalancerSourceRanges, 1)
		require.NotEmpty(try, svc.Annotations["example.com/internal"])
		uptodate(try)
	}, "a user has opened it to the world")
	s.Set(exposingBy(export.Expose{Type: corev1.ServiceTypeLoadBalancer}))
	eventually(t, func(try wait.Try) {
		svc := second()
		require.Empty(try, svc.Spec.LoadBalancerSourceRanges)
		require.True(try, *svc.Spec.AllocateLoadBalancerNodePorts)
		require.Empty(try, svc.Annotations["example.com/internal"])
		uptodate(try)
	}, "what Isthmus has set goes when it is not wanted any more")
	require.Equal(t, "shop", second().Annotations["example.com/team"])
	eventually(t, func(try wait.Try) {
		// the class can only be set together with the type, and the watcher repairs that
		_ = w.tryChange("shop", "web-isthmus", func(svc *corev1.Service) { svc.Spec.Type = corev1.ServiceTypeClusterIP })
		require.Equal(try, w.tryChange("shop", "web-isthmus", func(svc *corev1.Service) {
			svc.Spec.Type, svc.Spec.LoadBalancerClass = corev1.ServiceTypeLoadBalancer, new("service.k8s.aws/nlb")
			svc.Spec.LoadBalancerSourceRanges = []string{"203.0.113.0/24"}
		}), nil)
	}, "a webhook of AWS")
	uid := second().UID
	w.change("shop", "web", func(svc *corev1.Service) { svc.Spec.Selector = map[string]string{"app": "web", "track": "stable"} })
	eventually(t, func(try wait.Try) {
		require.Len(try, second().Spec.Selector, 2)
		uptodate(try)
	}, "changed")
	require.Equal(t, uid, second().UID, "a webhook of AWS sets the class: the load balancer and its host name stay")
	require.Len(t, second().Spec.LoadBalancerSourceRanges, 1, "a user has closed it to the world")
	s.Set(exposingBy(export.Expose{Type: corev1.ServiceTypeNodePort}))
	eventually(t, func(try wait.Try) {
		made, err := w.c.CoreV1().Services("shop").Get(t.Context(), "web-isthmus", metav1.GetOptions{})
		require.NoError(try, err)
		require.Equal(try, corev1.ServiceTypeNodePort, made.Spec.Type)
		uptodate(try)
	}, "node ports again")
	eventually(t, func(try wait.Try) {
		require.Contains(try, w.eventText("shop", "web"), "which Isthmus had not set: 203.0.113.0/24")
	}, "the owner is notified that the ranges have gone")
	uid = second().UID
	w.change("shop", "web", func(svc *corev1.Service) { svc.Spec.Selector = nil })
	eventually(t, func(try wait.Try) {
		made, err := w.c.CoreV1().Services("shop").Get(t.Context(), "web-isthmus", metav1.GetOptions{})
		require.NoError(try, err)
		require.NotEqual(try, uid, made.UID)
		require.Empty(try, made.Spec.Selector)
		uptodate(try)
	}, "a new one without a selector, as Kubernetes leaves the EndpointSlices of the old one alone")
	w.change("shop", "web", func(svc *corev1.Service) { svc.Spec.Selector = map[string]string{"app": "web"} })
	eventually(t, func(try wait.Try) {
		require.Equal(try, "Service web-isthmus", w.created("shop"))
		uptodate(try)
	}, "and back")

	w.namespace("small")
	quota := &corev1.ResourceQuota{ObjectMeta: metav1.ObjectMeta{Name: "ports"}}
	quota.Spec.Hard = corev1.ResourceList{corev1.ResourceServicesNodePorts: {}}
	quota, err = w.c.CoreV1().ResourceQuotas("small").Create(t.Context(), quota, metav1.CreateOptions{})
	require.NoError(t, err)
	quota.Status = corev1.ResourceQuotaStatus{Hard: quota.Spec.Hard, Used: quota.Spec.Hard}
	_, err = w.c.CoreV1().ResourceQuotas("small").UpdateStatus(t.Context(), quota, metav1.UpdateOptions{})
	require.NoError(t, err)
	w.service("small", "web", corev1.ServiceTypeClusterIP, selecting)
	eventually(t, func(try wait.Try) {
		require.Contains(try, w.eventText("small", "web"), "exceeded quota")
	}, "the owner is notified of the quota")
	require.NotContains(t, w.eventText("small", "web"), command, "it is no matter of permissions")
	w.deleteService("small", "web")
	eventually(t, uptodate, "nothing is wanted")

	w.service("shop", "user-isthmus", corev1.ServiceTypeClusterIP, undeclared)
	users := w.get("shop", "user-isthmus")
	w.service("shop", "user", corev1.ServiceTypeClusterIP, selecting)
	eventually(t, func(try wait.Try) {
		o := s.Outdated()
		require.Len(try, o, 1)
		require.Contains(try, o[0].Problem, "was not created by Isthmus")
	}, "the name is taken")

	w.service("shop", "vms", corev1.ServiceTypeClusterIP)
	w.slice("shop", "vms-1", "vms", "198.51.100.20")
	eventually(t, func(try wait.Try) { require.Len(try, v.gateways("shop", "vms"), 2) }, "on all nodes, as the endpoint is on none")
	var copied *discoveryv1.EndpointSlice
	eventually(t, func(try wait.Try) {
		copied, err = w.c.DiscoveryV1().EndpointSlices("shop").Get(t.Context(), "vms-1-isthmus", metav1.GetOptions{})
		require.NoError(try, err)
	}, "a copy of its slice")
	require.Equal(t, "vms-isthmus", copied.Labels[discoveryv1.LabelServiceName])
	require.Equal(t, []string{"198.51.100.20"}, copied.Endpoints[0].Addresses)
	down := discoveryv1.EndpointConditions{Ready: new(false)}
	for _, second := range []discoveryv1.EndpointConditions{{}, down, {}} { // without conditions, an endpoint is ready
		slices := w.c.DiscoveryV1().EndpointSlices("shop")
		slice, err := slices.Get(t.Context(), "vms-1", metav1.GetOptions{})
		require.NoError(t, err)
		slice.Endpoints = []discoveryv1.Endpoint{{Addresses: []string{"198.51.100.20"}}, {Addresses: []string{"198.51.100.21"}, Conditions: second}}
		_, err = slices.Update(t.Context(), slice, metav1.UpdateOptions{})
		require.NoError(t, err)
		eventually(t, func(try wait.Try) {
			copied, err = slices.Get(t.Context(), "vms-1-isthmus", metav1.GetOptions{})
			require.NoError(try, err)
			require.Equal(try, slice.Endpoints, copied.Endpoints)
		}, "the copy follows an endpoint that goes down and recovers")
	}
	w.service("shop", "headless", corev1.ServiceTypeClusterIP, selecting, func(svc *corev1.Service) { svc.Spec.ClusterIP = corev1.ClusterIPNone })
	w.service("shop", "bare", corev1.ServiceTypeClusterIP, func(svc *corev1.Service) { svc.Spec.ClusterIP = corev1.ClusterIPNone })
	eventually(t, func(try wait.Try) {
		require.Equal(try, 4, len(v.gateways("shop", "headless"))+len(v.gateways("shop", "bare")))
	}, "headless ones")

	all := w.created("shop")
	require.Equal(t, "Service bare-isthmus, Service headless-isthmus, Service vms-isthmus, Service web-isthmus, EndpointSlice vms-1-isthmus", all)
	w.annotate("shop", "web", nil)
	w.deleteService("shop", "vms")
	w.change("shop", "bare", func(svc *corev1.Service) { svc.Annotations[export.AnnotationGateway] = "192.0.2.9" })
	eventually(t, func(try wait.Try) {
		require.Equal(try, "Service headless-isthmus", w.created("shop"))
	}, "what is not exported, not there, or has a gateway")
	s.Set(exposingBy(export.Expose{}))
	eventually(t, func(try wait.Try) {
		require.Empty(try, w.created("shop"))
		uptodate(try)
	}, "the setting is off")
	require.Equal(t, users.ResourceVersion, w.get("shop", "user-isthmus").ResourceVersion, "the user's Service has changed")
}

// TestExposeWithoutClassAndAnnotation removes the settings of a load balancer one after the other.
func TestExposeWithoutClassAndAnnotation(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.Apply(exposeRole)
	w := newWorld(t, c)
	w.namespace("shop")
	w.service("shop", "web", corev1.ServiceTypeClusterIP, selecting)
	expose := export.Expose{
		Type: corev1.ServiceTypeLoadBalancer, Class: "example.com/lb", Annotations: map[string]string{"example.com/internal": "true"},
	}
	s := newSource(t, watcher(c), func(cfg *kube.Config) { cfg.Settings = exposingBy(expose) })
	exposing(t, s)
	balancer := func(try wait.Try) *corev1.Service {
		svc, err := w.c.CoreV1().Services("shop").Get(t.Context(), "web-isthmus", metav1.GetOptions{})
		require.NoError(try, err)
		return svc
	}
	eventually(t, func(try wait.Try) { require.NotNil(try, balancer(try).Spec.LoadBalancerClass) }, "created")
	w.change("shop", "web-isthmus", func(svc *corev1.Service) { svc.Annotations["cloud.example/id"] = "7" })
	first := w.get("shop", "web-isthmus")

	expose.Annotations = nil
	s.Set(exposingBy(expose))
	eventually(t, func(try wait.Try) {
		require.NotContains(try, balancer(try).Annotations, "example.com/internal")
	}, "without the annotation")
	require.Equal(t, first.UID, w.get("shop", "web-isthmus").UID, "the address stays")
	require.Equal(t, "7", w.get("shop", "web-isthmus").Annotations["cloud.example/id"])

	expose.Class = ""
	s.Set(exposingBy(expose))
	eventually(t, func(try wait.Try) { require.Nil(try, balancer(try).Spec.LoadBalancerClass) }, "without the class")
}

// eventText is what our Events about a Service say.
func (w *world) eventText(namespace, name string) string {
	w.t.Helper()
	var out []string
	for _, e := range w.serviceEvents(namespace, name) {
		out = append(out, e.Type+" "+e.Reason+": "+e.Message)
	}
	return strings.Join(out, "\n")
}

var httpRoutes = schema.GroupVersionResource{Group: export.GatewayGroup, Version: "v1", Resource: "httproutes"}

// TestExposeByRoute: a Gateway gets a route for each Service that speaks HTTP. While another route has one of its names, the
// Service has a node port.
func TestExposeByRoute(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.Apply(append(gatewayCRDs(t), exposeRole)...)
	w := newWorld(t, c)
	w.namespace("shop")
	w.node("node-1", "zone-1", "192.0.2.1")
	w.service("shop", "web", corev1.ServiceTypeClusterIP, selecting)
	w.slice("shop", "web-1", "web", "10.1.0.1@node-1")
	at := export.Object{Namespace: "shop", Name: "edge"}
	s := newSource(t, watcher(c), func(cfg *kube.Config) {
		cfg.Settings = exposingBy(export.Expose{Type: corev1.ServiceTypeNodePort, Gateway: at})
	})
	v := exposing(t, s)
	kind := func(want discovery.GatewayKind) func(wait.Try) {
		return func(try wait.Try) {
			got := v.gateways("shop", "web")
			require.NotEmpty(try, got)
			require.Equal(try, want, got[0].Kind)
			require.Empty(try, s.Outdated())
		}
	}
	eventually(t, kind(discovery.GatewayNodePort), "there is no Gateway")

	gateways, routes := w.d.Resource(httpRoutes.GroupVersion().WithResource("gateways")).Namespace("shop"), w.d.Resource(httpRoutes).Namespace("shop")
	write := func(text string) {
		t.Helper()
		o := object(t, text)
		to := routes
		if o.GetKind() == "Gateway" {
			to = gateways
		}
		made, err := to.Create(t.Context(), o, metav1.CreateOptions{})
		require.NoError(t, err)
		if status, ok := o.Object["status"]; ok {
			made.Object["status"] = status
			_, err = to.UpdateStatus(t.Context(), made, metav1.UpdateOptions{})
			require.NoError(t, err)
		}
	}
	const programmed = `conditions: [{type: Programmed, status: "True", reason: Programmed, message: "", lastTransitionTime: "2026-01-01T00:00:00Z"}]`
	write(`
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: test, listeners: [{name: http, port: 80, protocol: HTTP}]}
status: {addresses: [{type: IPAddress, value: 203.0.113.1}], ` + programmed + `}
`)
	accept := func() {
		t.Helper()
		eventually(t, func(try wait.Try) {
			route, err := routes.Get(t.Context(), "web-isthmus", metav1.GetOptions{})
			require.NoError(try, err)
			route.Object["status"] = object(t, `
status:
  parents:
  - parentRef: {namespace: shop, name: edge}
    controllerName: example.com/test
    conditions: [{type: Accepted, status: "True", reason: Accepted, message: "", lastTransitionTime: "2026-01-01T00:00:00Z"}]
`).Object["status"]
			_, err = routes.UpdateStatus(t.Context(), route, metav1.UpdateOptions{})
			require.NoError(try, err)
		}, "a route")
	}
	accept()
	eventually(t, kind(discovery.GatewayAPI), "the Gateway takes the route")
	eventually(t, func(try wait.Try) { require.Equal(try, "HTTPRoute web-isthmus", w.created("shop")) }, "and the node port goes")

	write(`
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: users}
spec: {parentRefs: [{name: edge}], hostnames: [web.shop.global], rules: [{backendRefs: [{name: other, port: 80}]}]}
`)
	eventually(t, kind(discovery.GatewayNodePort), "a user takes the name")
	eventually(t, func(try wait.Try) {
		require.Equal(try, "Service web-isthmus", w.created("shop"))
	}, "of two routes, any could get the traffic")
	require.NoError(t, routes.Delete(t.Context(), "users", metav1.DeleteOptions{}))
	accept()
	eventually(t, kind(discovery.GatewayAPI), "and gives it back")
}
