//go:build integration

package kube_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// conditions are those of a ServiceExport as "Type=Status/Reason".
func (w *world) conditions(namespace, name string) map[string]string {
	out := map[string]string{}
	for _, c := range w.rawConditions(namespace, name) {
		out[c.Type] = string(c.Status) + "/" + c.Reason
	}
	return out
}

func (w *world) rawConditions(namespace, name string) []metav1.Condition {
	object, err := w.exports("v1beta1", namespace).Get(w.t.Context(), name, metav1.GetOptions{})
	require.NoError(w.t, err)
	var e struct {
		Status struct {
			Conditions []metav1.Condition `json:"conditions"`
		} `json:"status"`
	}
	require.NoError(w.t, runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &e))
	return e.Status.Conditions
}

// serviceEvents returns the watcher's Events about a Service. A busy API server adds ClusterIPNotAllocated to some new Services.
func (w *world) serviceEvents(namespace, name string) []corev1.Event {
	selector := "source=isthmus-watcher,involvedObject.kind=Service,involvedObject.name=" + name
	list, err := w.c.CoreV1().Events(namespace).List(w.t.Context(), metav1.ListOptions{FieldSelector: selector})
	require.NoError(w.t, err)
	return list.Items
}

// eventsOn are the reasons of our Events about a Service, each as often as it was told.
func (w *world) eventsOn(namespace, name string) []string {
	var out []string
	for _, e := range w.serviceEvents(namespace, name) {
		out = append(out, slices.Repeat([]string{e.Reason}, int(max(e.Count, 1)))...)
	}
	return out
}

func (w *world) exportVersion(namespace, name string) string {
	object, err := w.exports("v1beta1", namespace).Get(w.t.Context(), name, metav1.GetOptions{})
	require.NoError(w.t, err)
	return object.GetResourceVersion()
}

func TestReport(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.Apply(crd)
	w := newWorld(t, c)
	w.namespace("shop")
	reachable := func(svc *corev1.Service) {
		svc.Annotations = map[string]string{export.AnnotationGateway: "192.0.2.1"}
	}
	w.service("shop", "before", corev1.ServiceTypeClusterIP, reachable)
	w.export("v1beta1", "shop", "before")
	w.service("shop", "unnamed", corev1.ServiceTypeClusterIP, undeclared)
	registry, log, table := prometheus.NewRegistry(), &lines{}, discovery.NewTable()
	s := newSource(t, watcher(c), log.to, func(cfg *kube.Config) {
		cfg.Registerer = registry
		cfg.Options.All, cfg.Options.TrustedNamespaces = true, []string{"shop"} // its Services have no selectors
		cfg.Table = table
	})
	v := publish(t, s, table)
	v.synced(t)
	require.Empty(t, w.conditions("shop", "before"), "who does not lead writes nothing")
	term := func() func() { return lead(t, s) } // longer than a subtest
	stop := term()

	good := map[string]string{"Valid": "True/Valid", "Ready": "True/Exported", "Conflict": "False/NoConflicts"}
	says := func(name string, want map[string]string, events ...string) {
		t.Helper()
		eventually(t, func(try wait.Try) {
			got := w.conditions("shop", name)
			for kind, value := range want {
				require.Equal(try, value, got[kind])
			}
			require.Len(try, got, len(want))
		}, name+" has its conditions")
		eventually(t, func(try wait.Try) {
			require.Equal(try, strings.Join(events, " "), strings.Join(w.eventsOn("shop", name), " "))
		}, name+" has its Events")
	}
	says("before", good) // it was exported already: no new Event

	w.service("shop", "good", corev1.ServiceTypeClusterIP, reachable)
	w.export("v1beta1", "shop", "good")
	says("good", good, "Exported")

	w.export("v1beta1", "shop", "none")
	says("none", map[string]string{"Valid": "False/NoService", "Ready": "False/Failed", "Conflict": "False/NoConflicts"})

	w.service("shop", "outside", corev1.ServiceTypeExternalName, func(svc *corev1.Service) {
		svc.Annotations, svc.Spec.ExternalName = nil, "www.example.com"
	})
	w.export("v1beta1", "shop", "outside")
	says("outside", map[string]string{"Valid": "False/InvalidServiceType", "Ready": "False/Failed", "Conflict": "False/NoConflicts"}, "NotExported")

	w.slice("shop", "lonely-1", "lonely", "10.1.0.1")
	w.service("shop", "lonely", corev1.ServiceTypeClusterIP, undeclared)
	w.export("v1beta1", "shop", "lonely")
	pending := map[string]string{"Valid": "True/Valid", "Ready": "False/Pending", "Conflict": "False/NoConflicts"}
	says("lonely", pending, "NoGateway")
	require.Contains(t, w.rawConditions("shop", "lonely")[1].Message, "other clusters can't reach it, it has no gateway: let Kubernetes make one")
	eventually(t, func(try wait.Try) {
		require.True(try, log.has("Service has a problem", "lonely", "other clusters can't reach it"), log)
	}, "the log says so")
	eventually(t, func(try wait.Try) {
		require.Equal(try, 3.0, plain(t, registry, "isthmus_kube_problem_services"))
	}, "it counts, as do none and outside")
	// What was told before counts once more.
	for i := range 2 {
		w.annotate("shop", "lonely", map[string]string{export.AnnotationGateway: "192.0.2.2"})
		eventually(t, func(try wait.Try) {
			require.Len(try, w.eventsOn("shop", "lonely"), 2*i+2)
			require.Equal(try, "True/Exported", w.conditions("shop", "lonely")["Ready"])
		}, "it has a gateway now")
		if i == 0 {
			w.annotate("shop", "lonely", map[string]string{})
			eventually(t, func(try wait.Try) { require.Len(try, w.eventsOn("shop", "lonely"), 3) }, "and lost it")
		}
	}
	require.ElementsMatch(t, []string{"NoGateway", "Exported", "NoGateway", "Exported"}, w.eventsOn("shop", "lonely"))

	w.slice("shop", "annotated-1", "annotated", "10.1.0.2")
	w.service("shop", "annotated", corev1.ServiceTypeClusterIP) // without a ServiceExport
	eventually(t, func(try wait.Try) {
		require.Equal(try, "NoGateway", strings.Join(w.eventsOn("shop", "annotated"), " "))
	}, "no gateway")

	c.ApplyYAML(`{apiVersion: v1, kind: Event, metadata: {namespace: shop, name: from-the-api-server}, type: Warning,
  reason: ClusterIPNotAllocated, involvedObject: {kind: Service, namespace: shop, name: ported}}`)
	w.service("shop", "ported", corev1.ServiceTypeClusterIP, func(svc *corev1.Service) {
		svc.Annotations = map[string]string{export.AnnotationExport: "true", export.AnnotationGateway: "192.0.2.1:15443"}
	})
	wait.Within(t, optionalSyncTimeout, func(try wait.Try) {
		const want = "Normal Exported: exported to remote clusters; its gateways listen on port 15443 instead of 8080; " +
			"not encrypted by Isthmus"
		require.Equal(try, want, w.eventText("shop", "ported"))
	})

	w.service("shop", "misspelt", corev1.ServiceTypeClusterIP, func(svc *corev1.Service) {
		svc.Annotations = map[string]string{"isthmus.dev/exports": "true"}
	})
	eventually(t, func(try wait.Try) {
		require.True(try, log.has("misspelt", "annotation isthmus.dev/exports is unknown: did you mean isthmus.dev/export?"), log)
	}, "a misspelt annotation")

	table.Apply("east", discovery.Update{Services: []*discovery.Service{{
		Namespace: "shop", Name: "clash", Kind: discovery.KindClusterIP, Ports: []discovery.Port{{Name: "http", Protocol: discovery.TCP, Port: 9}},
	}}}, discovery.Version{})
	w.service("shop", "clash", corev1.ServiceTypeClusterIP, reachable)
	w.export("v1beta1", "shop", "clash")
	eventually(t, func(try wait.Try) {
		require.Equal(try, "True/PortConflict", w.conditions("shop", "clash")["Conflict"])
	}, "conflict")
	eventually(t, func(try wait.Try) { require.Len(try, w.eventsOn("shop", "clash"), 2) }, "an Event of it")

	// A sentinel that has been written shows that rounds before it are over.
	sentinel := func(name string) {
		t.Helper()
		w.service("shop", name, corev1.ServiceTypeClusterIP, reachable)
		w.export("v1beta1", "shop", name)
		eventually(t, func(try wait.Try) { require.Len(try, w.conditions("shop", name), 3) }, "sentinel "+name)
	}
	require.Empty(t, w.eventsOn("shop", "unnamed"), "of all that `export: all` exports nothing is said")
	t.Run("a second leader writes no condition again, and no Event of what is well", func(t *testing.T) {
		versions := map[string]string{}
		for _, name := range []string{"before", "good", "none", "lonely", "clash"} {
			versions[name] = w.exportVersion("shop", name)
		}
		events := len(w.eventsOn("shop", "good"))
		stop()
		stop = term()
		sentinel("first")
		sentinel("second")
		for name, version := range versions {
			require.Equal(t, version, w.exportVersion("shop", name), name)
		}
		require.Len(t, w.eventsOn("shop", "good"), events)
	})

	t.Run("conditions of others stay", func(t *testing.T) {
		object, err := w.exports("v1beta1", "shop").Get(t.Context(), "good", metav1.GetOptions{})
		require.NoError(t, err)
		theirs := w.rawConditions("shop", "good")
		meta.SetStatusCondition(&theirs, metav1.Condition{Type: "example.com/Theirs", Status: metav1.ConditionTrue, Reason: "Theirs"})
		writeConditions(t, object, theirs)
		_, err = w.exports("v1beta1", "shop").UpdateStatus(t.Context(), object, metav1.UpdateOptions{})
		require.NoError(t, err)
		w.annotate("shop", "good", nil)
		eventually(t, func(try wait.Try) {
			require.Equal(try, "False/Pending", w.conditions("shop", "good")["Ready"])
		}, "ours changed")
		require.Equal(t, "True/Theirs", w.conditions("shop", "good")["example.com/Theirs"])
	})

	t.Run("no fight with another writer", func(t *testing.T) {
		sentinel("contested") // written by this leader
		object, err := w.exports("v1beta1", "shop").Get(t.Context(), "contested", metav1.GetOptions{})
		require.NoError(t, err)
		theirs := w.rawConditions("shop", "contested")
		meta.SetStatusCondition(&theirs, metav1.Condition{Type: "Ready", Status: metav1.ConditionFalse, Reason: "Theirs"})
		writeConditions(t, object, theirs)
		_, err = w.exports("v1beta1", "shop").UpdateStatus(t.Context(), object, metav1.UpdateOptions{})
		require.NoError(t, err)
		sentinel("third")
		sentinel("fourth")
		require.Equal(t, "False/Theirs", w.conditions("shop", "contested")["Ready"])
	})
}

func writeConditions(t *testing.T, object *unstructured.Unstructured, conditions []metav1.Condition) {
	t.Helper()
	var list []any
	for i := range conditions {
		m, err := runtime.DefaultUnstructuredConverter.ToUnstructured(&conditions[i])
		require.NoError(t, err)
		list = append(list, m)
	}
	require.NoError(t, unstructured.SetNestedSlice(object.Object, list, "status", "conditions"))
}

// TestOptionalPermissions: a ClusterRole without what may be left out stops nothing,
// and what is missing is said.
func TestOptionalPermissions(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.Apply(crd)
	w := newWorld(t, c)
	w.namespace("shop")
	w.service("shop", "web", corev1.ServiceTypeClusterIP, undeclared)
	w.export("v1beta1", "shop", "web")
	w.put("Ingress", "shop", "web", ingress("", "203.0.113.1"))

	roles := w.c.RbacV1().ClusterRoles()
	full, err := roles.Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
	require.NoError(t, err)
	bare := full.DeepCopy()
	bare.Rules = nil
	for _, rule := range full.Rules {
		if g := rule.APIGroups[0]; g != "networking.k8s.io" && g != "gateway.networking.k8s.io" && rule.Resources[0] != "events" && rule.Resources[0] != "serviceexports/status" {
			bare.Rules = append(bare.Rules, rule)
		}
	}
	role := func(rules []rbacv1.PolicyRule) {
		now, err := roles.Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
		require.NoError(t, err)
		now.Rules = rules
		_, err = roles.Update(t.Context(), now, metav1.UpdateOptions{})
		require.NoError(t, err)
	}
	role(bare.Rules)
	registry := prometheus.NewRegistry()
	log := &lines{}
	s := newSource(t, watcher(c), log.to, func(cfg *kube.Config) { cfg.Registerer = registry })
	v := follow(t, s)
	v.synced(t)
	require.NotNil(t, v.get("shop", "web"), "what declares is known")
	require.Empty(t, v.shown("shop", "web"))
	eventually(t, func(try wait.Try) {
		require.True(try, log.has("listing this kind is forbidden", "ingresses.networking.k8s.io"), log)
	}, "it says so")
	require.Equal(t, 1.0, gauge(t, registry, "isthmus_kube_forbidden", "ingresses"))
	require.Equal(t, 0.0, gauge(t, registry, "isthmus_kube_forbidden", "serviceexports"))
	lead(t, s)
	eventually(t, func(try wait.Try) {
		require.True(try, log.has("Events or conditions not written"), log)
	}, "and what it can't write")

	role(full.Rules)
	eventually(t, func(try wait.Try) { require.Equal(try, "ingress 203.0.113.1:80", v.shown("shop", "web")) }, "allowed later")
	require.Equal(t, 0.0, gauge(t, registry, "isthmus_kube_forbidden", "ingresses"))
}
