//go:build integration

package install

import (
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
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

// TestMissingPermissionNamesViewerRole grants an account more and more. Without a kubelet, even a permitted port-forward fails.
func TestMissingPermissionNamesViewerRole(t *testing.T) {
	t.Parallel()
	c := kubetest.Start(t)
	c.Apply("../../../deploy/base/namespace.yaml", "../../../deploy/base/rbac.yaml")
	c.ApplyYAML(`{apiVersion: v1, kind: Pod, metadata: {name: w, namespace: isthmus, labels: {app.kubernetes.io/name: isthmus-watcher}},
  spec: {serviceAccountName: isthmus-agent, containers: [{name: w, image: w,
    securityContext: {allowPrivilegeEscalation: false, runAsNonRoot: true, capabilities: {drop: [ALL]},
      seccompProfile: {type: RuntimeDefault}}}]}}`)
	pods := c.Client().CoreV1().Pods(namespace)
	pod, err := pods.Get(t.Context(), "w", metav1.GetOptions{})
	require.NoError(t, err)
	pod.Status.Phase = corev1.PodRunning
	_, err = pods.UpdateStatus(t.Context(), pod, metav1.UpdateOptions{})
	require.NoError(t, err)

	file := kubeconfig(t, c.ServiceAccount("default", "team"))
	bindAndAwait := func(role, want string) (err error) {
		c.ApplyYAML(`{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: ` + role + `, namespace: isthmus},
  roleRef: {kind: Role, name: ` + role + `}, subjects: [{kind: ServiceAccount, name: team, namespace: default}]}`)
		wait.For(t, func(try wait.Try) {
			err = kubeclient.Through(t.Context(), file, "west", nil)
			require.ErrorContains(try, err, want)
		})
		require.NotContains(t, err.Error(), "cluster-admin")
		return err
	}
	c.ApplyYAML(`{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: list, namespace: isthmus},
  rules: [{apiGroups: [""], resources: [pods], verbs: [list]}]}`)

	require.ErrorContains(t, bindAndAwait("nothing", `cannot list resource "pods"`), "bind the Role isthmus-viewer")
	require.ErrorContains(t, bindAndAwait("list", `resource "pods/portforward"`), "bind the Role isthmus-viewer")
	require.NotContains(t, bindAndAwait("isthmus-viewer", "does not have a host assigned").Error(), "isthmus-viewer")
}
