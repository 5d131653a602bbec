package dnsforward

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/test/lib/fakekube"
	"github.com/isthmus-dns/isthmus/test/lib/fixture"
)

// TestStoredForwarding removes what connect has added to CoreDNS, and nothing else. The server block of 335541a has other options
// than today's, and that build has also annotated the Pod template.
func TestStoredForwarding(t *testing.T) {
	// After a change of the zone, only its marker and its options identify the block.
	for _, zone := range []string{"global", "global.example.com"} {
		t.Run(zone, func(t *testing.T) {
			fixture.Each(t, []string{"335541a", "c04442a2", "4da71871"}, func(t *testing.T, f fixture.Fixture) {
				var configMap corev1.ConfigMap
				var deployment appsv1.Deployment
				f.Decode("coredns-configmap.yaml", &configMap)
				f.Decode("coredns-deployment.yaml", &deployment)
				require.Contains(t, configMap.Data["Corefile"], "forward . 10.96.")

				client := fakekube.New(&configMap, &deployment)
				e := &Editor{
					Cluster:  &kubeclient.Cluster{Client: client, Dynamic: noCustomResources{}},
					Progress: func(line string) { t.Error(line) }, Namespace: "isthmus", Zones: []string{zone, "clusterset.local"},
				}
				require.NoError(t, e.Remove(t.Context()))

				gotConfig, err := client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Get(t.Context(), "coredns", metav1.GetOptions{})
				require.NoError(t, err)
				require.Equal(t, map[string]string{"Corefile": string(f.Read("before-connect.txt"))}, gotConfig.Data)

				got, err := client.AppsV1().Deployments(metav1.NamespaceSystem).Get(t.Context(), "coredns", metav1.GetOptions{})
				require.NoError(t, err)
				require.Empty(t, got.Spec.Template.Annotations)
			})
		})
	}
}

// noCustomResources is a dynamic client that finds no object.
type noCustomResources struct {
	dynamic.NamespaceableResourceInterface
}

func (c noCustomResources) Resource(schema.GroupVersionResource) dynamic.NamespaceableResourceInterface {
	return c
}

func (noCustomResources) Get(_ context.Context, name string, _ metav1.GetOptions, _ ...string) (*unstructured.Unstructured, error) {
	return nil, apierrors.NewNotFound(schema.GroupResource{}, name)
}
