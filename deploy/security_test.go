//go:build integration

package deploy_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// applyChart runs `helm install` or `helm upgrade`, which is the first argument, with the required values.
func applyChart(t *testing.T, kubeconfig string, args ...string) {
	t.Helper()
	args = append(args, "isthmus", chart, unvalidated, "--set", "clusterset=prod,cluster=west", "--namespace", "isthmus")
	out, err := run(tool(t, "helm"), append(args, "--kubeconfig", kubeconfig)...)
	require.NoError(t, err, out)
}

// grantsPods reports whether the binding exists that lets watchers read Pods.
func grantsPods(t *testing.T, c *kubetest.Cluster) bool {
	t.Helper()
	_, err := c.Client().RbacV1().ClusterRoleBindings().Get(t.Context(), "isthmus-pod-identity", metav1.GetOptions{})
	require.True(t, err == nil || apierrors.IsNotFound(err), "%v", err)
	return err == nil
}

func TestHelmImportServices(t *testing.T) {
	t.Parallel()
	c := kubetest.Start(t)
	access := adminKubeconfig(t, c)
	for i, step := range []string{"install --create-namespace", "upgrade", "upgrade --set importServices=false", "upgrade"} {
		applyChart(t, access, strings.Fields(step)...)
		_, err := c.Client().RbacV1().ClusterRoles().Get(t.Context(), "isthmus-import", metav1.GetOptions{})
		require.Equal(t, i < 2, err == nil, "%s: %v", step, err)
	}
}

// TestHelmPodIdentity checks that a new installation may read Pods, and that upgrades keep the state until the value changes it.
func TestHelmPodIdentity(t *testing.T) {
	t.Parallel()
	c := kubetest.Start(t)
	access := adminKubeconfig(t, c)
	granted := func(verb string, args ...string) bool {
		t.Helper()
		applyChart(t, access, append([]string{verb}, args...)...)
		return grantsPods(t, c)
	}
	require.True(t, granted("install", "--create-namespace"))
	require.True(t, granted("upgrade"))
	require.False(t, granted("upgrade", "--set", "podIdentity=false"))
	require.False(t, granted("upgrade"))
	c.Apply("components/pod-identity/rbac.yaml")
	require.True(t, granted("upgrade"), "a role that was applied manually does not stop an upgrade")
}
