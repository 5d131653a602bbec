//go:build integration

package deploy_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// TestRoleNamesAreKept checks that every form's Role names the watcher's Lease and ConfigMap. kustomize would rewrite a
// name that equals that of a generated ConfigMap.
func TestRoleNamesAreKept(t *testing.T) {
	for name, objects := range forms(t) {
		t.Run(name, func(t *testing.T) {
			var names []string
			for _, object := range objects {
				if object.GetKind() != "Role" {
					continue
				}
				rules, _, err := unstructured.NestedSlice(object.Object, "rules")
				require.NoError(t, err)
				for _, rule := range rules {
					list, _, err := unstructured.NestedStringSlice(rule.(map[string]any), "resourceNames")
					require.NoError(t, err)
					names = append(names, list...)
				}
			}
			require.Subset(t, names, []string{"isthmus-watcher", "isthmus-epoch"})
			for _, name := range names {
				require.NotRegexp(t, `-[a-z0-9]{10}$`, name)
			}
		})
	}
}

// TestFormsUninstallCompletely checks that deleting a form deletes its objects, and the namespace with what its Pods
// created.
func TestFormsUninstallCompletely(t *testing.T) {
	for name, objects := range forms(t) {
		t.Run(name, func(t *testing.T) {
			for _, object := range objects {
				require.Empty(t, object.GetFinalizers())
				require.NotContains(t, []string{
					"CustomResourceDefinition", "ValidatingWebhookConfiguration", "MutatingWebhookConfiguration", "APIService",
				}, object.GetKind())
				require.Equal(t, "isthmus", object.GetLabels()["app.kubernetes.io/part-of"], "%s %s can be found by its label", object.GetKind(), object.GetName())
				if namespace := object.GetNamespace(); namespace != "" && name != "main-dns" {
					require.Equal(t, "isthmus", namespace)
				}
				for key := range object.GetAnnotations() {
					require.NotContains(t, key, "helm.sh/hook", "helm uninstall doesn't delete hooks")
				}
			}
		})
	}
}

// TestLameDuckOutlivesReadiness checks that a terminating DNS Pod keeps serving until the kubelet has marked it unready
// and kube-proxy has moved its UDP flows.
func TestLameDuckOutlivesReadiness(t *testing.T) {
	const propagationDelay = 15 * time.Second // through the kubelet, API server and controller manager, all of them busy
	lameduck := regexp.MustCompile(`(?m)^\s+lameduck (\S+)$`)
	for name, objects := range forms(t) {
		t.Run(name, func(t *testing.T) {
			m := lameduck.FindStringSubmatch(mountedConfigs(t, objects)["Corefile"])
			require.NotNil(t, m)
			lasts, err := time.ParseDuration(m[1])
			require.NoError(t, err)
			found := false
			for _, object := range objects {
				if kind := object.GetKind(); kind != "Deployment" && kind != "DaemonSet" {
					continue
				}
				p := pod(t, object)
				if name := p.Labels["app.kubernetes.io/name"]; name == "isthmus-watcher" || name == "isthmus-tunnel" {
					continue
				}
				found = true
				probe := p.Spec.Containers[0].ReadinessProbe
				seen := time.Duration(probe.PeriodSeconds*probe.FailureThreshold) * time.Second
				require.Positive(t, seen)
				require.GreaterOrEqual(t, lasts, seen+propagationDelay)
				grace := 30 * time.Second // the default
				if s := p.Spec.TerminationGracePeriodSeconds; s != nil {
					grace = time.Duration(*s) * time.Second
				}
				require.Less(t, lasts+10*time.Second, grace, "the table is saved after it")
			}
			require.True(t, found)
		})
	}
}

// TestAgentFailover checks that queries go to another node's agent while the local one is unready, and to
// any agent where Kubernetes lacks PreferSameNode.
func TestAgentFailover(t *testing.T) {
	distribution := func(t *testing.T, objects []*unstructured.Unstructured) string {
		t.Helper()
		for _, object := range objects {
			if object.GetKind() != "Service" || object.GetName() != "isthmus-dns" {
				continue
			}
			policy, _, err := unstructured.NestedString(object.Object, "spec", "internalTrafficPolicy")
			require.NoError(t, err)
			require.NotEqual(t, "Local", policy, "queries are dropped on a node without a ready agent")
			value, _, err := unstructured.NestedString(object.Object, "spec", "trafficDistribution")
			require.NoError(t, err)
			return value
		}
		require.FailNow(t, "no Service isthmus-dns")
		return ""
	}
	data, err := os.ReadFile(filepath.Join("base", "agent-service.yaml"))
	require.NoError(t, err)
	require.Equal(t, "PreferSameNode", distribution(t, decode(t, string(data))))

	t.Run("older Kubernetes, by Helm", func(t *testing.T) {
		args := []string{"template", "isthmus", chart, "--namespace", "isthmus", "--set", strings.Join(cluster, ",")}
		for version, want := range map[string]string{"1.33.9": "", "1.34.0-gke.100": "PreferSameNode"} {
			out, err := run(tool(t, "helm"), append(args, "--kube-version", version)...)
			require.NoError(t, err, out)
			require.Equal(t, want, distribution(t, decode(t, out)), version)
		}
	})
	t.Run("older Kubernetes, by kustomize", func(t *testing.T) {
		dir := t.TempDir()
		for _, subdir := range []string{"base", "components", "overlays"} {
			require.NoError(t, os.CopyFS(filepath.Join(dir, subdir), os.DirFS(subdir)))
		}
		file := filepath.Join(dir, "overlays", "cluster", "kustomization.yaml")
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		_, patch, found := strings.Cut(string(text), "\n# patches:\n")
		require.True(t, found)
		patch, _, found = strings.Cut(patch, "\nimages:")
		require.True(t, found)
		patch = "patches:\n" + regexp.MustCompile(`(?m)^# `).ReplaceAllString(patch, "")
		require.NoError(t, os.WriteFile(file, append(text, patch...), 0o600))
		require.Empty(t, distribution(t, kustomize(t, filepath.Dir(file))))
	})
}
