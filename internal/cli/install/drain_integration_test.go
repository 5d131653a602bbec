//go:build integration

package install

import (
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

func TestDrain(t *testing.T) {
	t.Parallel()
	c := kubetest.Start(t)
	c.ApplyYAML("{apiVersion: v1, kind: Namespace, metadata: {name: " + namespace + "}}")
	file := kubeconfig(t, c.Admin())
	require.NoError(t, kubeclient.Drain(t.Context(), file, "west", kube.DrainState{Drained: true}))
	stored, err := c.Client().CoreV1().ConfigMaps(namespace).Get(t.Context(), kube.EpochName, metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, map[string]string{"drained": "true"}, stored.Data)

	// Helm can use another namespace.
	c.ApplyYAML(`{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: isthmus-watcher},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: isthmus-watcher},
  subjects: [{kind: Group, name: operators}, {kind: ServiceAccount, name: isthmus-watcher, namespace: default}]}`)
	require.NoError(t, kubeclient.Drain(t.Context(), file, "west", kube.DrainState{Drained: true}))
	stored, err = c.Client().CoreV1().ConfigMaps("default").Get(t.Context(), kube.EpochName, metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, map[string]string{"drained": "true"}, stored.Data)
	require.ErrorContains(t, kubeclient.Through(t.Context(), file, "west", nil), "in the namespace default of west")
	withoutPermissions := kubeconfig(t, c.ServiceAccount("default", "viewer"))
	require.ErrorContains(t, kubeclient.Through(t.Context(), withoutPermissions, "west", nil), `in the namespace "isthmus"`)

	require.ErrorIs(t, kubeclient.Drain(t.Context(), file, "north", kube.DrainState{Drained: true}), kubeclient.ErrContext)
	c.StopAPI()
	require.ErrorContains(t, kubeclient.Drain(t.Context(), file, "west", kube.DrainState{Drained: false}), "API server unreachable")
}
