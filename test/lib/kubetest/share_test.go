//go:build integration

package kubetest_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// leftovers would conflict with themselves, and are hard to delete through the API.
const leftovers = account + `
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop, finalizers: [example.net/forever]}
spec: {type: NodePort, clusterIP: 10.96.0.53, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: v1
kind: Namespace
metadata: {name: default, labels: {changed: "true"}}
---
apiVersion: multicluster.x-k8s.io/v1alpha1
kind: ServiceExport
metadata: {name: web, namespace: shop}
`

const policy = `
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: never}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}
  validations: [{expression: "false"}]
`

func TestShare(t *testing.T) {
	defer kubetest.Share()()
	var hosts []string
	// use checks that the cluster is empty, and fills it.
	use := func(t *testing.T) *kubetest.Cluster {
		c := kubetest.Start(t)
		hosts = append(hosts, c.Admin().Host)
		namespaces := c.Client().CoreV1().Namespaces()
		_, err := namespaces.Get(t.Context(), "shop", metav1.GetOptions{})
		require.True(t, apierrors.IsNotFound(err), "%v", err)
		builtIn, err := namespaces.Get(t.Context(), "default", metav1.GetOptions{})
		require.NoError(t, err)
		require.NotContains(t, builtIn.Labels, "changed")
		_, err = c.Client().Discovery().ServerResourcesForGroupVersion("multicluster.x-k8s.io/v1alpha1")
		require.True(t, apierrors.IsNotFound(err), "%v", err)
		c.Apply(filepath.Join("..", "..", "..", "deploy", "crds", "serviceexport.yaml"))
		c.ApplyYAML(leftovers)
		return c
	}
	t.Run("first", func(t *testing.T) {
		c := use(t)
		c.StopAPI()
		c.StartAPI()
	})
	t.Run("reused", func(t *testing.T) {
		use(t).ApplyYAML(policy)
		require.Equal(t, hosts[0], hosts[1])
	})
	t.Run("not after a policy", func(t *testing.T) {
		use(t).StopAPI() // a reset would fail the test
		require.NotEqual(t, hosts[1], hosts[2])
	})
}
