//go:build integration

package kube_test

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// desiredObjects is what a test wants to exist for shop/web.
type desiredObjects struct {
	mu      sync.Mutex
	ports   []int32 // of a Service "web-shop" with a slice; nil: none is wanted
	unknown bool
	ips     []string // that the Service should get
	affine  bool     // its clients keep their endpoint
}

func (w *desiredObjects) set(ports []int32, unknown bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ports, w.unknown = ports, unknown
}

func (w *desiredObjects) ask(ips []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ips = ips
}

func (w *desiredObjects) keep(affine bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.affine = affine
}

func (w *desiredObjects) maker(service discovery.Key) ([]kube.Object, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if service != "web.shop" || w.ports == nil || w.unknown {
		return nil, !w.unknown
	}
	meta := metav1.ObjectMeta{Namespace: namespace, Name: "web-shop"}
	svc := &corev1.Service{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Service"}, ObjectMeta: meta, Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeClusterIP, ClusterIPs: w.ips}}
	slice := &discoveryv1.EndpointSlice{
		TypeMeta: metav1.TypeMeta{APIVersion: "discovery.k8s.io/v1", Kind: "EndpointSlice"}, ObjectMeta: meta, AddressType: discoveryv1.AddressTypeIPv4,
		Endpoints: []discoveryv1.Endpoint{{Addresses: []string{"192.0.2.1"}}},
	}
	slice.Labels = map[string]string{discoveryv1.LabelServiceName: "web-shop"}
	svc.Spec.SessionAffinity = corev1.ServiceAffinityNone
	if w.affine {
		svc.Spec.SessionAffinity = corev1.ServiceAffinityClientIP
	}
	for _, port := range w.ports {
		svc.Spec.Ports = append(svc.Spec.Ports, corev1.ServicePort{Port: port})
		slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{Port: &port})
	}
	return []kube.Object{slice, svc}, true
}

// TestCreate: created objects follow what is wanted, and nothing is written while that stays the same. Objects of the
// user are left alone.
func TestCreate(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	client := c.Client()
	services := client.CoreV1().Services(namespace)
	users, err := services.Create(t.Context(), &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: "web-shop"}, Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 1}}},
	}, metav1.CreateOptions{})
	require.NoError(t, err)

	wish, registry := &desiredObjects{}, prometheus.NewRegistry()
	wish.set([]int32{80}, false)
	source := newSource(t, watcher(c), func(cfg *kube.Config) {
		cfg.Makers, cfg.Registerer = map[string]kube.Maker{"test": wish.maker}, registry
	})
	source.LookAt("web.shop")
	follow(t, source).synced(t)
	eventually(t, func(try wait.Try) { require.Len(try, source.Outdated(), 1) }, "a replica that doesn't lead knows what is missing")
	require.Empty(t, source.Outdated()[0].Problem)
	ctx, resign := context.WithCancel(t.Context())
	led := make(chan error, 1)
	go func() { led <- source.Elect(ctx, func(ctx context.Context) { <-ctx.Done() }) }()
	t.Cleanup(func() {
		resign()
		require.NoError(t, <-led)
	})

	eventually(t, func(try wait.Try) {
		o := source.Outdated()
		require.Len(try, o, 1)
		require.NotEmpty(try, o[0].Problem)
	}, "the user's Service is in the way")
	require.Contains(t, source.Outdated()[0].Problem, "was not created by Isthmus")
	still, err := services.Get(t.Context(), "web-shop", metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, users.ResourceVersion, still.ResourceVersion, "the user's Service has changed")

	require.NoError(t, services.Delete(t.Context(), "web-shop", metav1.DeleteOptions{}))
	port := func() int32 {
		svc, err := services.Get(t.Context(), "web-shop", metav1.GetOptions{})
		if err != nil {
			return 0
		}
		return svc.Spec.Ports[0].Port
	}
	uptodate := func(try wait.Try) { require.Empty(try, source.Outdated()) }
	eventually(t, func(try wait.Try) {
		require.EqualValues(try, 80, port())
		uptodate(try)
	}, "created when the name is free")
	created, err := services.Get(t.Context(), "web-shop", metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, "isthmus", created.Labels["app.kubernetes.io/managed-by"])

	wish.set([]int32{81}, false)
	source.LookAt("web.shop")
	eventually(t, func(try wait.Try) {
		require.EqualValues(try, 81, port())
		uptodate(try)
	}, "changed")
	changed, err := services.Get(t.Context(), "web-shop", metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, created.Spec.ClusterIP, changed.Spec.ClusterIP)

	for _, affine := range []bool{true, false} {
		wish.keep(affine)
		source.LookAt("web.shop")
		eventually(t, func(try wait.Try) {
			changed, err = services.Get(t.Context(), "web-shop", metav1.GetOptions{})
			require.NoError(try, err)
			require.Equal(try, affine, (changed.Spec.SessionAffinity == corev1.ServiceAffinityClientIP))
			uptodate(try)
		}, "session affinity")
		require.Equal(t, created.UID, changed.UID)
	}

	wish.set([]int32{70000}, false)
	source.LookAt("web.shop")
	eventually(t, func(try wait.Try) {
		o := source.Outdated()
		require.Len(try, o, 1)
		require.NotEmpty(try, o[0].Problem)
	}, "the API server refuses it")
	for range 10 {
		require.EqualValues(t, 81, port(), "what exists is better than nothing")
		time.Sleep(50 * time.Millisecond)
	}
	wish.set([]int32{81}, false)
	source.LookAt("web.shop")
	eventually(t, uptodate, "valid again")

	address := func() string {
		require.NoError(t, services.Delete(t.Context(), "web-shop", metav1.DeleteOptions{}))
		eventually(t, func(try wait.Try) {
			require.EqualValues(try, 81, port())
			uptodate(try)
		}, "made again after a user has deleted it")
		svc, err := services.Get(t.Context(), "web-shop", metav1.GetOptions{})
		require.NoError(t, err)
		return svc.Spec.ClusterIP
	}
	wish.ask(created.Spec.ClusterIPs)
	for range 5 {
		require.Equal(t, created.Spec.ClusterIP, address(), "clients may hold it")
	}
	kubernetes, err := client.CoreV1().Services("default").Get(t.Context(), "kubernetes", metav1.GetOptions{})
	require.NoError(t, err)
	wish.ask(kubernetes.Spec.ClusterIPs)
	require.NotEqual(t, kubernetes.Spec.ClusterIP, address(), "another Service has it")

	quiet := func() {
		t.Helper()
		eventually(t, func(try wait.Try) {
			// the last write may be counted late
			before := writes(t, registry)
			for range 100 {
				source.LookAt("web.shop")
				time.Sleep(time.Millisecond)
			}
			require.Equal(try, before, writes(t, registry))
		}, "no writes without a change")
	}
	quiet()

	number := int32(81)
	for what, change := range map[string]func(*corev1.Service, *discoveryv1.EndpointSlice){
		"port": func(svc *corev1.Service, _ *discoveryv1.EndpointSlice) { svc.Spec.Ports[0].Port = 99 },
		"ports": func(svc *corev1.Service, _ *discoveryv1.EndpointSlice) {
			svc.Spec.Ports[0].Name = "a"
			svc.Spec.Ports = append(svc.Spec.Ports, corev1.ServicePort{Name: "b", Port: 99})
		},
		"type":       func(svc *corev1.Service, _ *discoveryv1.EndpointSlice) { svc.Spec.Type = corev1.ServiceTypeNodePort },
		"publishing": func(svc *corev1.Service, _ *discoveryv1.EndpointSlice) { svc.Spec.PublishNotReadyAddresses = true },
		"label":      func(svc *corev1.Service, _ *discoveryv1.EndpointSlice) { svc.Labels = nil },
		"endpoint": func(_ *corev1.Service, slice *discoveryv1.EndpointSlice) {
			slice.Endpoints[0].Addresses = []string{"192.0.2.66"}
		},
		"endpoints": func(_ *corev1.Service, slice *discoveryv1.EndpointSlice) { slice.Endpoints = nil },
		"owner": func(_ *corev1.Service, slice *discoveryv1.EndpointSlice) {
			slice.Labels[discoveryv1.LabelServiceName] = "other"
		},
	} {
		number++ // the same repair becomes slower each time
		wish.set([]int32{number}, false)
		source.LookAt("web.shop")
		eventually(t, func(try wait.Try) {
			require.Equal(try, number, port())
			uptodate(try)
		}, "another port")
		svc, err := services.Get(t.Context(), "web-shop", metav1.GetOptions{})
		require.NoError(t, err)
		slice, err := client.DiscoveryV1().EndpointSlices(namespace).Get(t.Context(), "web-shop", metav1.GetOptions{})
		require.NoError(t, err)
		want, wantSlice := svc.DeepCopy(), slice.DeepCopy()
		want.Annotations["example.com/team"], want.Spec.ExternalIPs = "shop", []string{"203.0.113.9"}
		want.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyCluster // follows from the addresses
		change(svc, slice)
		svc.Annotations["example.com/team"], svc.Spec.ExternalIPs = "shop", []string{"203.0.113.9"}
		_, err = services.Update(t.Context(), svc, metav1.UpdateOptions{})
		require.NoError(t, err, what)
		_, err = client.DiscoveryV1().EndpointSlices(namespace).Update(t.Context(), slice, metav1.UpdateOptions{})
		require.NoError(t, err, what)
		eventually(t, func(try wait.Try) {
			svc, err := services.Get(t.Context(), "web-shop", metav1.GetOptions{})
			require.NoError(t, err)
			slice, err := client.DiscoveryV1().EndpointSlices(namespace).Get(t.Context(), "web-shop", metav1.GetOptions{})
			require.NoError(t, err)
			require.Equal(try, want.Spec, svc.Spec)
			require.Equal(try, want.Annotations, svc.Annotations)
			require.Equal(try, want.Labels, svc.Labels)
			require.Equal(try, wantSlice.Endpoints, slice.Endpoints)
			require.Equal(try, wantSlice.Labels, slice.Labels)
			uptodate(try)
		}, what+": repaired, and what is the user's stays")
	}
	svc, err := services.Get(t.Context(), "web-shop", metav1.GetOptions{})
	require.NoError(t, err)
	svc.Spec.Selector = map[string]string{"app": "web"}
	_, err = services.Update(t.Context(), svc, metav1.UpdateOptions{})
	require.NoError(t, err)
	eventually(t, func(try wait.Try) {
		svc, err := services.Get(t.Context(), "web-shop", metav1.GetOptions{})
		require.NoError(try, err)
		require.Nil(try, svc.Spec.Selector)
		uptodate(try)
	}, "a new one, as Kubernetes leaves the EndpointSlices of the old one alone")
	quiet()

	wish.set(nil, true)
	source.LookAt("web.shop")
	time.Sleep(100 * time.Millisecond)
	require.Equal(t, number, port(), "what is not known changes nothing")
	wish.set(nil, false)
	source.LookAt("web.shop")
	eventually(t, func(try wait.Try) {
		require.Zero(try, port())
		uptodate(try)
	}, "removed")
	eventually(t, func(try wait.Try) {
		slices, err := client.DiscoveryV1().EndpointSlices(namespace).List(t.Context(), metav1.ListOptions{})
		require.NoError(try, err)
		require.Empty(try, slices.Items)
	}, "its slice removed")
	problems, err := testutil.GatherAndLint(registry)
	require.NoError(t, err)
	require.Empty(t, problems)
}

// writes is how many objects a source has written, or tried to.
func writes(t *testing.T, registry *prometheus.Registry) (sum float64) {
	t.Helper()
	families, err := registry.Gather()
	require.NoError(t, err)
	for _, f := range families {
		if f.GetName() == "isthmus_kube_writes_total" {
			for _, m := range f.GetMetric() {
				sum += m.GetCounter().GetValue()
			}
		}
	}
	return sum
}

// TestCreateWithoutPermissions: after an upgrade without the new Role, it is said what to do, and needs no restart.
func TestCreateWithoutPermissions(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	roles := c.Client().RbacV1().Roles(namespace)
	role, err := roles.Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
	require.NoError(t, err)
	old := role.DeepCopy()
	old.Rules = slices.DeleteFunc(old.Rules, func(r rbacv1.PolicyRule) bool { return slices.Contains(r.Verbs, "delete") })
	require.Len(t, old.Rules, len(role.Rules)-2)
	_, err = roles.Update(t.Context(), old, metav1.UpdateOptions{})
	require.NoError(t, err)

	wish := &desiredObjects{}
	wish.set([]int32{80}, false)
	source := newSource(t, watcher(c), func(cfg *kube.Config) { cfg.Makers = map[string]kube.Maker{"import.virtualIPs": wish.maker} })
	source.LookAt("web.shop")
	follow(t, source).synced(t)
	ctx, resign := context.WithCancel(t.Context())
	led := make(chan error, 1)
	go func() { led <- source.Elect(ctx, func(ctx context.Context) { <-ctx.Done() }) }()
	t.Cleanup(func() {
		resign()
		require.NoError(t, <-led)
	})
	eventually(t, func(try wait.Try) {
		o := source.Outdated()
		require.Len(try, o, 1)
		require.Contains(try, o[0].Remedy, "kubectl apply -f deploy/base/rbac.yaml")
	}, "the permissions are missing")
	require.Nil(t, source.CreatedServices("import.virtualIPs")["web.shop"])
	c.Apply(filepath.Join(deploy, "base", "rbac.yaml"))
	eventually(t, func(try wait.Try) {
		require.NotNil(try, source.CreatedServices("import.virtualIPs")["web.shop"])
	}, "created with the permissions")
}

// TestStandbyReportsWriteFailure: any replica may be asked why something is missing. It finds out without a change.
func TestStandbyReportsWriteFailure(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	quotas := c.Client().CoreV1().ResourceQuotas(namespace)
	quota, err := quotas.Create(t.Context(), &corev1.ResourceQuota{
		ObjectMeta: metav1.ObjectMeta{Name: "none"}, Spec: corev1.ResourceQuotaSpec{Hard: corev1.ResourceList{corev1.ResourceServices: {}}},
	}, metav1.CreateOptions{})
	require.NoError(t, err)
	quota.Status = corev1.ResourceQuotaStatus{Hard: quota.Spec.Hard, Used: quota.Spec.Hard}
	_, err = quotas.UpdateStatus(t.Context(), quota, metav1.UpdateOptions{})
	require.NoError(t, err)
	wish, registry := &desiredObjects{}, prometheus.NewRegistry()
	wish.set([]int32{80}, false)
	source := newSource(t, watcher(c), func(cfg *kube.Config) {
		cfg.Makers, cfg.Registerer = map[string]kube.Maker{"import.virtualIPs": wish.maker}, registry
	})
	source.LookAt("web.shop")
	follow(t, source).synced(t)
	eventually(t, func(try wait.Try) {
		o := source.Outdated()
		require.Len(try, o, 1)
		require.True(try, strings.HasPrefix(o[0].Problem, "exceeded quota: none"), o[0].Problem)
	}, "the quota is full")
	require.Zero(t, writes(t, registry))
	slices, err := c.Client().DiscoveryV1().EndpointSlices(namespace).List(t.Context(), metav1.ListOptions{})
	require.NoError(t, err)
	require.Empty(t, slices.Items, "written by a replica that does not lead")
}

// TestCreateAndCopies: an object that a user copies with its annotations is not ours. We don't delete it, and clients of the
// service are not sent to it.
func TestCreateAndCopies(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	client := c.Client()
	wish := &desiredObjects{}
	wish.set([]int32{80}, false)
	source := newSource(t, watcher(c), func(cfg *kube.Config) { cfg.Makers = map[string]kube.Maker{"test": wish.maker} })
	source.LookAt("web.shop")
	exposing(t, source)
	eventually(t, func(try wait.Try) {
		require.NotNil(try, source.CreatedServices("test")["web.shop"])
		require.Empty(try, source.Outdated())
	}, "created")

	created, err := client.CoreV1().Services(namespace).Get(t.Context(), "web-shop", metav1.GetOptions{})
	require.NoError(t, err)
	for at, name := range map[string]string{namespace: "mine", "default": "web-shop"} {
		_, err := client.CoreV1().Services(at).Create(t.Context(), &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Name: name, Annotations: created.Annotations, Labels: created.Labels}, Spec: corev1.ServiceSpec{Ports: created.Spec.Ports},
		}, metav1.CreateOptions{})
		require.NoError(t, err)
	}
	for range 100 {
		require.Equal(t, created.UID, source.CreatedServices("test")["web.shop"].UID)
		require.Empty(t, source.Outdated())
		time.Sleep(5 * time.Millisecond)
	}
	wish.set(nil, false)
	source.LookAt("web.shop")
	eventually(t, func(try wait.Try) { require.Nil(try, source.CreatedServices("test")["web.shop"]) }, "removed")
	for at, name := range map[string]string{namespace: "mine", "default": "web-shop"} {
		_, err := client.CoreV1().Services(at).Get(t.Context(), name, metav1.GetOptions{})
		require.NoError(t, err)
	}
}
