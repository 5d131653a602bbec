//go:build integration

package kube_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// imported is the ServiceImport of shop/web.
func imported(service discovery.Key) ([]kube.Object, bool) {
	if service != "web.shop" {
		return nil, true
	}
	return []kube.Object{&mcsv1beta1.ServiceImport{
		TypeMeta:   metav1.TypeMeta{APIVersion: mcsv1beta1.GroupVersion.String(), Kind: mcsv1beta1.ServiceImportKindName},
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web"},
		Spec:       mcsv1beta1.ServiceImportSpec{Type: mcsv1beta1.ClusterSetIP, IPs: []string{"10.96.0.7"}, Ports: []mcsv1beta1.ServicePort{{Port: 80}}, TrafficDistribution: new("PreferClose")},
		Status: mcsv1beta1.ServiceImportStatus{
			EndpointSliceObjects: mcsv1beta1.EndpointSliceObjectsPresent, Clusters: []mcsv1beta1.ClusterStatus{{Cluster: "east"}, {Cluster: "west"}},
			Conditions: []metav1.Condition{{Type: "Ready", Status: "True", Reason: "Ready", Message: "it is"}},
		},
	}}, true
}

// TestServiceImport: its status is published whole, whatever the version of the CRD knows, and others may add to it.
func TestServiceImport(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	crd := filepath.Join(deploy, "crds", "serviceimport.yaml")
	text, err := os.ReadFile(crd)
	require.NoError(t, err)
	old, err := kubetest.Decode(text)
	require.NoError(t, err)
	for _, version := range old[0].Object["spec"].(map[string]any)["versions"].([]any) { // as in mcs-api 0.1.0
		properties := version.(map[string]any)["schema"].(map[string]any)
		unstructured.RemoveNestedField(properties, "openAPIV3Schema", "properties", "status", "properties", "endpointSliceObjects")
		unstructured.RemoveNestedField(properties, "openAPIV3Schema", "properties", "status", "properties", "conditions")
		unstructured.RemoveNestedField(properties, "openAPIV3Schema", "properties", "spec", "properties", "trafficDistribution")
	}
	c.ApplyObjects(old...)
	c.Apply(filepath.Join(deploy, "components", "mcs", "rbac.yaml"))
	w := newWorld(t, c)
	w.namespace("shop")
	objects := w.d.Resource(schema.GroupVersionResource{Group: mcsv1beta1.GroupName, Version: "v1beta1", Resource: mcsv1beta1.ServiceImportPluralName}).Namespace("shop")
	read := func() *mcsv1beta1.ServiceImport {
		out := &mcsv1beta1.ServiceImport{}
		if u, err := objects.Get(t.Context(), "web", metav1.GetOptions{}); err == nil {
			require.NoError(t, runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, out))
		}
		return out
	}
	start := func(t *testing.T) (quiet func()) {
		registry := prometheus.NewRegistry()
		s := newSource(t, watcher(c), func(cfg *kube.Config) {
			cfg.Settings.MCS, cfg.Makers, cfg.Registerer = true, map[string]kube.Maker{"mcs": imported}, registry
		})
		s.LookAt("web.shop")
		exposing(t, s)
		return func() {
			t.Helper()
			eventually(t, func(try wait.Try) {
				before := writes(t, registry)
				for range 100 {
					s.LookAt("web.shop")
					time.Sleep(2 * time.Millisecond)
				}
				require.Equal(try, before, writes(t, registry))
				require.Empty(try, s.Outdated())
			}, "no writes without a change")
		}
	}
	t.Run("old CRD", func(t *testing.T) {
		quiet := start(t)
		eventually(t, func(try wait.Try) { require.Len(try, read().Status.Clusters, 2) }, "created")
		require.Empty(t, read().Status.EndpointSliceObjects)
		quiet()
	})

	c.Apply(crd)
	write := func(change func(*mcsv1beta1.ServiceImport)) {
		t.Helper()
		in := read()
		change(in)
		fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(in)
		require.NoError(t, err)
		_, err = objects.UpdateStatus(t.Context(), &unstructured.Unstructured{Object: fields}, metav1.UpdateOptions{})
		require.NoError(t, err)
	}
	published := func(try wait.Try) {
		status := read().Status
		require.Equal(try, mcsv1beta1.EndpointSliceObjectsPresent, status.EndpointSliceObjects)
		require.Len(try, status.Clusters, 2)
		require.True(try, meta.IsStatusConditionTrue(status.Conditions, "Ready"))
	}
	eventually(t, func(try wait.Try) {
		// the API server learns the new CRD a moment later
		write(func(in *mcsv1beta1.ServiceImport) {
			meta.SetStatusCondition(&in.Status.Conditions, metav1.Condition{Type: "Checked", Status: "True", Reason: "Done"})
		})
		require.Len(try, read().Status.Conditions, 1)
	}, "another owner's condition")
	quiet := start(t)
	eventually(t, published, "the CRD knows more")
	for _, change := range []func(*mcsv1beta1.ServiceImport){
		func(in *mcsv1beta1.ServiceImport) {
			in.Status.EndpointSliceObjects = mcsv1beta1.EndpointSliceObjectsAbsent
		},
		func(in *mcsv1beta1.ServiceImport) { in.Status.Clusters = in.Status.Clusters[:1] },
		func(in *mcsv1beta1.ServiceImport) { meta.RemoveStatusCondition(&in.Status.Conditions, "Ready") },
	} {
		write(change)
		eventually(t, published, "repaired")
	}
	require.True(t, meta.IsStatusConditionTrue(read().Status.Conditions, "Checked"), "another owner's")
	quiet()
}
