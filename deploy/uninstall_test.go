//go:build integration

package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/discovery"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// labelledObjects returns all objects of any kind that have the Isthmus label.
func labelledObjects(t *testing.T, c *kubetest.Cluster) (all []string) {
	t.Helper()
	for _, object := range listObjects(t, c, metav1.ListOptions{LabelSelector: "app.kubernetes.io/part-of=isthmus"}) {
		all = append(all, object.GetKind()+" "+object.GetNamespace()+"/"+object.GetName())
	}
	return all
}

// listObjects lists the objects of all kinds.
func listObjects(t *testing.T, c *kubetest.Cluster, options metav1.ListOptions) (all []unstructured.Unstructured) {
	t.Helper()
	client, err := dynamic.NewForConfig(c.Admin())
	require.NoError(t, err)
	known, err := discovery.NewDiscoveryClientForConfig(c.Admin())
	require.NoError(t, err)
	lists, err := known.ServerPreferredResources()
	require.NoError(t, err)
	for _, list := range lists {
		version, err := schema.ParseGroupVersion(list.GroupVersion)
		require.NoError(t, err)
		for _, resource := range list.APIResources {
			if !slices.Contains(resource.Verbs, "list") {
				continue
			}
			objects, err := client.Resource(version.WithResource(resource.Name)).List(t.Context(), options)
			require.NoError(t, err, resource.Name)
			all = append(all, objects.Items...)
		}
	}
	return all
}

// adminKubeconfig returns a cluster-admin kubeconfig.
func adminKubeconfig(t *testing.T, c *kubetest.Cluster) string {
	t.Helper()
	c.ApplyYAML(`
apiVersion: v1
kind: ServiceAccount
metadata: {name: admin, namespace: default}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: admin-of-tests}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: admin, namespace: default}]
`)
	return c.WriteKubeconfig(filepath.Join(t.TempDir(), "kubeconfig"), c.Token("default", "admin"))
}

// TestHelmLifecycle checks that a release adopts the Services that README.md creates first, routes to the tunnel,
// upgrades after a refused uninstallation, and uninstalls completely.
func TestHelmLifecycle(t *testing.T) {
	t.Parallel()
	binary, err := filepath.Abs(tool(t, "helm"))
	require.NoError(t, err)
	c := kubetest.Start(t)
	c.Apply(filepath.Join("base", "namespace.yaml"), filepath.Join("base", "watcher-services.yaml"))
	kubectl := newKubectl(t, c)
	text, err := os.ReadFile("README.md")
	require.NoError(t, err)
	line := regexp.MustCompile(`(?m)^    kubectl (.*)\n    helm install `).FindSubmatch(text)
	require.NotNil(t, line)
	kubectl.do("", strings.Fields(string(line[1]))...)
	home := t.TempDir()
	try := func(args ...string) (string, error) {
		cmd := exec.Command(binary, append(args, "-n", "isthmus")...)
		cmd.Env = append(os.Environ(), "KUBECONFIG="+kubectl.kubeconfig, "HOME="+home)
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	do := func(args ...string) string {
		t.Helper()
		out, err := try(args...)
		require.NoError(t, err, out)
		return out
	}
	values := []string{"--set", "clusterset=prod,cluster=west,gossip.join={east.example.net:7946},dnsForwarding.enabled=true"}
	install := append([]string{"install", "isthmus", chart, "--take-ownership"}, values...)
	for service, want := range map[string]bool{
		"gossipService.type=NodePort":                                           true,
		"gossipService.type=ClusterIP,tunnel.advertise=lb.example.net:7947":     true,
		"gossipService.type=ClusterIP,gossip.advertise=lb.example.net:7946":     false,
		"gossipService.externalTrafficPolicy=Local,gossipService.type=NodePort": false,
	} {
		out := do(append(slices.Clone(install), "--dry-run=server", "--set", service)...)
		require.Equal(t, want, strings.Contains(out, "name: isthmus-tunnel\n"), service)
	}
	notes := do(install...)
	installed := labelledObjects(t, c)
	require.Contains(t, installed, "DaemonSet isthmus/isthmus-agent")
	require.Contains(t, installed, "Deployment isthmus/isthmus-tunnel", "new installations have one")
	client, err := kubernetes.NewForConfig(c.Admin())
	require.NoError(t, err)

	// No kubelet runs the hook, so it times out. Helm leaves the release as it does after a refusal.
	out, err := try("uninstall", "isthmus", "--timeout=1s")
	require.Error(t, err, out)
	upgrade := append([]string{"upgrade", "isthmus", chart, "--set", "watcher.replicas=3"}, values...)
	out, _ = try(upgrade...)
	require.Contains(t, out, "has no deployed releases")
	repair := takeRepairCommand(t, client)
	require.Contains(t, notes, "\n    "+repair+"\n")
	do(strings.Fields(repair)[1:]...)
	notes = do(upgrade...)

	service, err := client.CoreV1().Services("isthmus").Get(t.Context(), "isthmus-gossip", metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, map[string]string{"app.kubernetes.io/part-of": "isthmus"}, service.Spec.Selector, "or the tunnel's port has no endpoints")
	deployment, err := client.AppsV1().Deployments("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
	require.NoError(t, err)
	require.EqualValues(t, 3, *deployment.Spec.Replicas)
	require.ElementsMatch(t, installed, labelledObjects(t, c))
	hooks := do("get", "hooks", "isthmus")
	require.Contains(t, hooks, "uninstall-check")
	require.Contains(t, hooks, "helm rollback isthmus 3 -n isthmus")

	// The notes and README.md have the same patch, which TestHelmInstallation runs with a real CoreDNS.
	patch := regexp.MustCompile(`(?s)\n    kubectl (-n isthmus patch [^\n]* -p) '([^\n]*)'\n.*helm uninstall`).FindStringSubmatch(notes)
	require.NotNil(t, patch, notes)
	require.Contains(t, string(text), "kubectl "+patch[1]+" '"+patch[2]+"'\n")
	kubectl.do("", append(strings.Fields(patch[1]), patch[2])...)
	forwarder, err := client.AppsV1().Deployments("isthmus").Get(t.Context(), "isthmus-dns-forwarder", metav1.GetOptions{})
	require.NoError(t, err)
	require.Subset(t, forwarder.Spec.Template.Spec.Containers[0].Args, []string{"forward-dns", "--zone=global", "--remove"})

	do("uninstall", "isthmus", "--no-hooks")
	require.Equal(t, []string{"Namespace /isthmus"}, labelledObjects(t, c), "which was there before")
}

// takeRepairCommand returns the command that the hook's Job prints with a refusal. It deletes the Job, as the Job's TTL would.
func takeRepairCommand(t *testing.T, client kubernetes.Interface) string {
	t.Helper()
	jobs := client.BatchV1().Jobs("isthmus")
	job, err := jobs.Get(t.Context(), "isthmus-refuse-while-routed", metav1.GetOptions{})
	require.NoError(t, err)
	require.NoError(t, jobs.Delete(t.Context(), job.Name, metav1.DeleteOptions{PropagationPolicy: new(metav1.DeletePropagationBackground)}))

	env := job.Spec.Template.Spec.Containers[0].Env
	require.Len(t, env, 1)
	require.Equal(t, "ISTHMUS_HELM_ROLLBACK", env[0].Name)
	return env[0].Value
}
