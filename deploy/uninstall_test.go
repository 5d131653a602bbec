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
// upgrades, and uninstalls completely.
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
	do := func(args ...string) string {
		t.Helper()
		cmd := exec.Command(binary, append(args, "-n", "isthmus")...)
		cmd.Env = append(os.Environ(), "KUBECONFIG="+kubectl.kubeconfig, "HOME="+home)
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return string(out)
	}
	var values []string
	for _, value := range cluster {
		values = append(values, "--set", value)
	}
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
	do(install...)
	installed := labelledObjects(t, c)
	require.Contains(t, installed, "DaemonSet isthmus/isthmus-agent")
	require.Contains(t, installed, "Deployment isthmus/isthmus-tunnel", "new installations have one")
	do(append([]string{"upgrade", "isthmus", chart, "--set", "watcher.replicas=3"}, values...)...)
	client, err := kubernetes.NewForConfig(c.Admin())
	require.NoError(t, err)
	service, err := client.CoreV1().Services("isthmus").Get(t.Context(), "isthmus-gossip", metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, map[string]string{"app.kubernetes.io/part-of": "isthmus"}, service.Spec.Selector, "or the tunnel's port has no endpoints")
	deployment, err := client.AppsV1().Deployments("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
	require.NoError(t, err)
	require.EqualValues(t, 3, *deployment.Spec.Replicas)
	require.ElementsMatch(t, installed, labelledObjects(t, c))
	require.Contains(t, do("get", "hooks", "isthmus"), "uninstall-check")
	do("uninstall", "isthmus", "--no-hooks") // no kubelet runs it here: see TestRoutedServices
	require.Equal(t, []string{"Namespace /isthmus"}, labelledObjects(t, c), "which was there before")
}
