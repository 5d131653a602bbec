//go:build integration

package install

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestPrune: what an earlier run has applied and this one does not have goes, and nothing else.
func TestPrune(t *testing.T) {
	t.Parallel()
	server := kubetest.Start(t)
	o := Options{
		Kubeconfig: kubeconfig(t, server.Admin()), Contexts: []string{"west"}, PKI: pki.Dir(t.TempDir()), Image: "example.com/isthmus:v1", Out: io.Discard,
		Values: map[string]any{"expose": "nodePort", "mcs": true},
	}
	run := func() *cluster {
		f, err := openFleet(t.Context(), o)
		require.NoError(t, err)
		require.NoError(t, f.chooseValues(true))
		require.NoError(t, f.clusters[0].applyChart(t.Context()))
		require.NoError(t, f.clusters[0].saveState(t.Context()))
		return f.clusters[0]
	}
	west := run()
	const labels = "labels: {app.kubernetes.io/part-of: isthmus, helm.sh/chart: isthmus-0.1.0}"
	server.ApplyYAML("{apiVersion: v1, kind: ConfigMap, metadata: {name: users, namespace: isthmus, " + labels + "}}")
	older, err := kubeclient.DecodeObjects([]byte("{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: older, namespace: isthmus, " + labels + "}, spec: {minAvailable: 1}}"))
	require.NoError(t, err)
	require.NoError(t, west.Apply(t.Context(), older[0]))

	client := server.Client()
	watchers, err := client.AppsV1().Deployments("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
	require.NoError(t, err)
	agents, err := client.AppsV1().DaemonSets("isthmus").Get(t.Context(), "isthmus-agent", metav1.GetOptions{})
	require.NoError(t, err)
	revision := &appsv1.ReplicaSet{ObjectMeta: metav1.ObjectMeta{Name: "old"}, Spec: appsv1.ReplicaSetSpec{Selector: watchers.Spec.Selector, Template: watchers.Spec.Template}}
	_, err = client.AppsV1().ReplicaSets("isthmus").Create(t.Context(), revision, metav1.CreateOptions{})
	require.NoError(t, err)

	o.Values = map[string]any{"expose": "none", "mcs": false, "agent": map[string]any{"zones": []any{"corp.example"}}}
	west = run()
	objects, err := west.render()
	require.NoError(t, err)
	require.NoError(t, west.prune(t.Context(), objects))
	there := func(_ any, err error) bool {
		require.True(t, err == nil || apierrors.IsNotFound(err), "%v", err)
		return err == nil
	}
	require.False(t, there(client.RbacV1().ClusterRoles().Get(t.Context(), "isthmus-expose", metav1.GetOptions{})))
	require.False(t, there(client.RbacV1().ClusterRoleBindings().Get(t.Context(), "isthmus-mcs", metav1.GetOptions{})))
	require.False(t, there(client.PolicyV1().PodDisruptionBudgets("isthmus").Get(t.Context(), "older", metav1.GetOptions{})))
	require.True(t, there(client.RbacV1().ClusterRoles().Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})))
	require.True(t, there(client.CoreV1().ConfigMaps("isthmus").Get(t.Context(), "users", metav1.GetOptions{})))
	config := func(template corev1.PodTemplateSpec) string { return template.Spec.Volumes[0].ConfigMap.Name }
	require.True(t, there(client.CoreV1().ConfigMaps("isthmus").Get(t.Context(), config(watchers.Spec.Template), metav1.GetOptions{})), "a revision reads it")
	require.False(t, there(client.CoreV1().ConfigMaps("isthmus").Get(t.Context(), config(agents.Spec.Template), metav1.GetOptions{})))
	require.True(t, there(client.CoreV1().ConfigMaps("isthmus").Get(t.Context(), stateConfigMap, metav1.GetOptions{})))
}
