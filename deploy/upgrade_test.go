//go:build integration

package deploy_test

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// releaseDeployDir returns a copy of the previous release's deploy directory.
func releaseDeployDir(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "deploy")
	require.NoError(t, os.CopyFS(dir, os.DirFS(filepath.Join(testcluster.Previous(t).Source, "deploy"))))
	return dir
}

// kubectl runs kubectl as cluster-admin.
type kubectl struct {
	t          *testing.T
	kubeconfig string
}

func newKubectl(t *testing.T, c *kubetest.Cluster) kubectl {
	t.Helper()
	return kubectl{t, adminKubeconfig(t, c)}
}

// do runs a command with the given standard input.
func (k kubectl) do(in string, args ...string) {
	k.t.Helper()
	cmd := exec.Command(os.Getenv(kubetest.Env), append([]string{"kubectl"}, args...)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+k.kubeconfig, "HOME="+k.t.TempDir())
	cmd.Stdin = strings.NewReader(in)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	require.NoError(k.t, cmd.Run(), "kubectl %s\n%s", strings.Join(args, " "), out.String())
}

// appliedObjects returns all objects that kubectl has applied, by kind and name.
func appliedObjects(t *testing.T, c *kubetest.Cluster, kinds map[schema.GroupVersionResource]bool) map[string]*unstructured.Unstructured {
	t.Helper()
	client, err := dynamic.NewForConfig(c.Admin())
	require.NoError(t, err)
	all := map[string]*unstructured.Unstructured{}
	for kind := range kinds {
		list, err := client.Resource(kind).List(t.Context(), metav1.ListOptions{})
		require.NoError(t, err, kind)
		for i := range list.Items {
			object := &list.Items[i]
			if _, ok := object.GetAnnotations()["kubectl.kubernetes.io/last-applied-configuration"]; ok {
				all[object.GetKind()+" "+object.GetName()] = object
			}
		}
	}
	return all
}

// kindsOf are the resources of a form's objects.
func kindsOf(objects ...*unstructured.Unstructured) map[schema.GroupVersionResource]bool {
	kinds := map[schema.GroupVersionResource]bool{}
	for _, object := range objects {
		kind := object.GroupVersionKind()
		plural := strings.ToLower(kind.Kind) + "s"
		if strings.HasSuffix(kind.Kind, "y") {
			plural = strings.ToLower(strings.TrimSuffix(kind.Kind, "y")) + "ies"
		}
		kinds[kind.GroupVersion().WithResource(plural)] = true
	}
	return kinds
}

// desiredState removes server-assigned fields and history from an object.
func desiredState(object *unstructured.Unstructured) map[string]any {
	o := object.DeepCopy().Object
	for _, field := range []string{"uid", "resourceVersion", "creationTimestamp", "generation", "managedFields", "annotations"} {
		unstructured.RemoveNestedField(o, "metadata", field)
	}
	delete(o, "status")
	for _, field := range []string{"clusterIP", "clusterIPs"} {
		unstructured.RemoveNestedField(o, "spec", field)
	}
	if ports, ok, _ := unstructured.NestedSlice(o, "spec", "ports"); ok {
		for _, port := range ports {
			delete(port.(map[string]any), "nodePort")
		}
		_ = unstructured.SetNestedSlice(o, ports, "spec", "ports")
	}
	return o
}

// generated is a ConfigMap's name with kustomize's hash of its content.
var generated = regexp.MustCompile(`^ConfigMap isthmus-\S+-[a-z0-9]{10}$`)

// TestUpgradeFromRelease applies the manifests over those of the previous release. No object may be rejected or
// recreated, so that Services keep their addresses. The result must equal a new installation, except for the leftovers
// that docs/upgrading.md prunes.
func TestUpgradeFromRelease(t *testing.T) {
	t.Parallel()
	old, now := kustomizeYAML(t, filepath.Join(releaseDeployDir(t), "base")), kustomizeYAML(t, "base")
	kinds := kindsOf(append(decode(t, old), decode(t, now)...)...)
	clusters := kubetest.StartAll(t, 2)
	upgraded, fresh := newKubectl(t, clusters[0]), newKubectl(t, clusters[1])

	upgraded.do(old, "apply", "-f", "-")
	first := appliedObjects(t, clusters[0], kinds)
	upgraded.do(now, "apply", "-f", "-")
	fresh.do(now, "apply", "-f", "-")

	got, want := appliedObjects(t, clusters[0], kinds), appliedObjects(t, clusters[1], kinds)
	require.Len(t, want, len(decode(t, now)))
	for name, object := range want {
		require.Contains(t, got, name)
		require.Equal(t, string(mustYAML(t, desiredState(object))), string(mustYAML(t, desiredState(got[name]))), name)
	}
	for name, object := range first {
		require.Equal(t, object.GetUID(), got[name].GetUID(), "%s was deleted", name)
		ip, _, _ := unstructured.NestedString(object.Object, "spec", "clusterIP")
		still, _, _ := unstructured.NestedString(got[name].Object, "spec", "clusterIP")
		require.Equal(t, ip, still, name)
		if want[name] == nil {
			require.Regexp(t, generated, name, "is left over from the old release")
		}
	}

	upgraded.do(now, append([]string{"apply", "-f", "-"}, pruneFlags(t)...)...)
	for name := range appliedObjects(t, clusters[0], kinds) {
		require.Contains(t, want, name, "was not pruned")
	}
	upgraded.do(now, "delete", "--wait=false", "-f", "-")
	for name, object := range appliedObjects(t, clusters[0], kinds) {
		require.True(t, object.GetNamespace() != "" || object.GetKind() == "Namespace", "%s is left", name)
	}
}

// pruneFlags returns the flags in docs/upgrading.md that prune old ConfigMaps.
func pruneFlags(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(docs, "upgrading.md"))
	require.NoError(t, err)
	m := regexp.MustCompile("`kubectl apply -k overlays/\\$CLUSTER (--prune [^`]*)`").FindSubmatch(text)
	require.NotNil(t, m)
	return strings.Fields(string(m[1]))
}

// TestPruneKeepsActiveConfigMaps checks that pruning keeps the new ConfigMaps and the watchers' own.
func TestPruneKeepsActiveConfigMaps(t *testing.T) {
	t.Parallel()
	now := kustomizeYAML(t, "base")
	c := kubetest.Start(t)
	k := newKubectl(t, c)
	changed := regexp.MustCompile(`isthmus-watcher-config-[a-z0-9]{10}`).ReplaceAllString(now, "isthmus-watcher-config-0123456789")
	k.do(changed, "apply", "-f", "-")
	c.ApplyYAML("{apiVersion: v1, kind: ConfigMap, metadata: {name: isthmus-epoch, namespace: isthmus}}")
	k.do(now, append([]string{"apply", "-f", "-"}, pruneFlags(t)...)...)
	maps, err := c.Client().CoreV1().ConfigMaps("isthmus").List(t.Context(), metav1.ListOptions{})
	require.NoError(t, err)
	var names, want []string
	for _, m := range maps.Items {
		names = append(names, m.Name)
	}
	for _, object := range decode(t, now) {
		if object.GetKind() == "ConfigMap" {
			want = append(want, object.GetName())
		}
	}
	slices.Sort(names)
	require.Subset(t, names, append(want, "isthmus-epoch"))
	require.NotContains(t, names, "isthmus-watcher-config-0123456789")
}

// TestHelmKeepsOldConfigurations checks that old Pods can restart with their configuration during a failed upgrade.
func TestHelmKeepsOldConfigurations(t *testing.T) {
	t.Parallel()
	t.Run("defaults", func(t *testing.T) { testHelmKeepsOldConfigurations(t, true) })
	t.Run("without the tunnel and the permission", func(t *testing.T) { testHelmKeepsOldConfigurations(t, false) })
}

// laxValues turn off what an upgrade must not turn on, although it does not repeat these values.
const laxValues = "tunnel.enabled=false,podIdentity=false"

func testHelmKeepsOldConfigurations(t *testing.T, hasDefaults bool) {
	t.Parallel()
	c := kubetest.Start(t)
	access := adminKubeconfig(t, c)
	helm := func(args ...string) {
		t.Helper()
		out, err := run(tool(t, "helm"), append(args, "--namespace", "isthmus", "--kubeconfig", access)...)
		require.NoError(t, err, out)
	}
	apps, configs := c.Client().AppsV1(), c.Client().CoreV1().ConfigMaps("isthmus")
	reads := func(template corev1.PodTemplateSpec) *corev1.ConfigMap {
		t.Helper()
		config, err := configs.Get(t.Context(), template.Spec.Volumes[0].ConfigMap.Name, metav1.GetOptions{})
		require.NoError(t, err)
		return config
	}
	running := func() (watchers *appsv1.Deployment, agents *appsv1.DaemonSet) {
		t.Helper()
		watchers, err := apps.Deployments("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
		require.NoError(t, err)
		agents, err = apps.DaemonSets("isthmus").Get(t.Context(), "isthmus-agent", metav1.GetOptions{})
		require.NoError(t, err)
		return watchers, agents
	}
	const values = "clusterset=prod,cluster=west"
	install := []string{"install", "isthmus", releaseDeployDir(t), unvalidated, "--create-namespace", "--set", values}
	if !hasDefaults {
		install = append(install, "--set", laxValues)
	}
	helm(install...)
	watchers, agents := running()
	watcherYAML, corefile := reads(watchers.Spec.Template), reads(agents.Spec.Template)

	// Kubernetes' controllers, which do not run here, note what they make Pods of.
	set := &appsv1.ReplicaSet{ObjectMeta: metav1.ObjectMeta{Name: "old"}, Spec: appsv1.ReplicaSetSpec{Selector: watchers.Spec.Selector, Template: watchers.Spec.Template}}
	_, err := apps.ReplicaSets("isthmus").Create(t.Context(), set, metav1.CreateOptions{})
	require.NoError(t, err)
	template, err := json.Marshal(map[string]any{"spec": map[string]any{"template": agents.Spec.Template}})
	require.NoError(t, err)
	revision := &appsv1.ControllerRevision{ObjectMeta: metav1.ObjectMeta{Name: "old"}, Data: runtime.RawExtension{Raw: template}}
	_, err = apps.ControllerRevisions("isthmus").Create(t.Context(), revision, metav1.CreateOptions{})
	require.NoError(t, err)

	helm("upgrade", "isthmus", chart, "--reuse-values", "--dry-run=server") // with the old chart's defaults, which may lack new values
	const changed = values + ",routing.order=latency,agent.zones={global,example.com}"
	upgrade := []string{"upgrade", "isthmus", chart, "--set", changed}
	for _, validation := range []string{unvalidated + "=false", unvalidated} { // the second one after a failure, perhaps
		helm(append(upgrade, validation)...)
		watchers, agents = running()
		upgraded := reads(watchers.Spec.Template).Data["watcher.yaml"]
		require.Contains(t, upgraded, "latency")
		require.Equal(t, hasDefaults, strings.Contains(upgraded, "tunnel"), "an upgrade neither adds nor removes the tunnel")
		require.Equal(t, hasDefaults, grantsPods(t, c), "an upgrade neither adds nor removes access to Pods")
		require.Contains(t, reads(agents.Spec.Template).Data["Corefile"], "example.com")
		require.Equal(t, watcherYAML.Data, reads(set.Spec.Template).Data)
		old, err := configs.Get(t.Context(), corefile.Name, metav1.GetOptions{})
		require.NoError(t, err)
		require.Equal(t, corefile.Data, old.Data)
	}

	require.NoError(t, apps.ReplicaSets("isthmus").Delete(t.Context(), "old", metav1.DeleteOptions{}))
	helm(append(upgrade, unvalidated)...)
	_, err = configs.Get(t.Context(), watcherYAML.Name, metav1.GetOptions{})
	require.True(t, apierrors.IsNotFound(err), "no revision reads it any more")

	helm("upgrade", "isthmus", chart, "--reuse-values", "--set", "podIdentity=true")
	require.True(t, grantsPods(t, c))

	helm("rollback", "isthmus", "1")
	require.Equal(t, hasDefaults, grantsPods(t, c))
	watchers, _ = running()
	require.Equal(t, watcherYAML.Data, reads(watchers.Spec.Template).Data)
}
