//go:build integration

package deploy_test

import (
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// applyChart runs `helm install` or `helm upgrade`, which is the first argument, with the required values.
func applyChart(t *testing.T, kubeconfig string, args ...string) {
	t.Helper()
	args = append(args, "isthmus", chart, unvalidated, "--set", "clusterset=prod,cluster=west", "--namespace", "isthmus")
	out, err := run(tool(t, "helm"), append(args, "--kubeconfig", kubeconfig)...)
	require.NoError(t, err, out)
}

// TestHelmSecurity checks that a new installation is strict, and that upgrades keep that until the values change it.
func TestHelmSecurity(t *testing.T) {
	c := kubetest.Start(t)
	access := adminKubeconfig(t, c)
	security := func(verb string, args ...string) map[string]any {
		t.Helper()
		applyChart(t, access, append([]string{verb}, args...)...)
		watchers, err := c.Client().AppsV1().Deployments("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
		require.NoError(t, err)
		read, err := c.Client().CoreV1().ConfigMaps("isthmus").Get(t.Context(), watchers.Spec.Template.Spec.Volumes[0].ConfigMap.Name, metav1.GetOptions{})
		require.NoError(t, err)
		var config struct{ Security map[string]any }
		require.NoError(t, yaml.Unmarshal([]byte(read.Data["watcher.yaml"]), &config))
		return config.Security
	}
	isolated := map[string]any{
		"isolateNamespaces": true, "checkLocalClients": true, "closeDenied": true, "restrictReports": true, "restrictWatcherReports": true,
	}
	strict := maps.Clone(isolated)
	strict["requireTunnel"] = true
	require.Equal(t, strict, security("install", "--create-namespace"))
	require.Equal(t, strict, security("upgrade"))
	require.Equal(t, strict, security("upgrade", "--reuse-values"))
	require.Equal(t, isolated, security("upgrade", "--set", "expose=nodePort"))
	require.Equal(t, isolated, security("upgrade"), "an upgrade changes no route")
	tunnelOnly := map[string]any{"requireTunnel": true}
	require.Equal(t, tunnelOnly, security("upgrade", "--set",
		"security.requireTunnel=true,security.isolateNamespaces=false,security.checkLocalClients=false,security.closeDenied=false",
		"--set", "security.restrictReports=false,security.restrictWatcherReports=false"))
	require.Equal(t, tunnelOnly, security("upgrade", "--reset-values"), "one strict setting does not bring the others")
	require.Equal(t, map[string]any{"requireTunnel": true, "defaultClients": "none", "auditClients": "default", "accessLog": "refused"},
		security("upgrade", "--set", "security.defaultClients=none,security.auditClients=default,security.accessLog=refused"))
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
