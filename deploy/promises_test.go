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

// TestRoleNamesAreKept: the names in the Role are those of the Lease and the
// ConfigMap that the watcher makes itself, in every form. kustomize takes what
// is called like a ConfigMap that it generates for a reference to that one.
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

// TestNothingIsLeftBehind: what a form applies is deleted with it, and what its
// Pods make lies in its namespace, which the base's forms delete too.
func TestNothingIsLeftBehind(t *testing.T) {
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

// TestLameDuckOutlivesReadiness: who answers DNS behind a Service goes on for
// longer than it takes the kubelet to see that it is not ready, and some seconds
// more for kube-proxy, which leaves UDP flows with a Pod until then.
func TestLameDuckOutlivesReadiness(t *testing.T) {
	const hearsay = 15 * time.Second // by way of kubelet, API server and controller manager, all of them busy
	lameduck := regexp.MustCompile(`(?m)^\s+lameduck (\S+)$`)
	for name, objects := range forms(t) {
		t.Run(name, func(t *testing.T) {
			m := lameduck.FindStringSubmatch(configs(t, objects)["Corefile"])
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
				require.GreaterOrEqual(t, lasts, seen+hearsay)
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

// TestAgentsStandInForOneAnother: a node whose agent is not ready asks another
// node's. Where Kubernetes doesn't know how to prefer the own node's, any agent
// answers.
func TestAgentsStandInForOneAnother(t *testing.T) {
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
		for _, folder := range []string{"base", "components", "overlays"} {
			require.NoError(t, os.CopyFS(filepath.Join(dir, folder), os.DirFS(folder)))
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
