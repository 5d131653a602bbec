//go:build integration

package install

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestDryRunTwoClusters: what is written for new clusters runs, and a second dry run brings them together.
func TestDryRunTwoClusters(t *testing.T) {
	t.Parallel()
	clusters := kubetest.StartAll(t, 2)
	dir := t.TempDir()
	o := Options{
		Kubeconfig: kubeconfig(t, clusters[0].Admin(), clusters[1].Admin()), Contexts: []string{"west", "east"},
		PKI: pki.Dir(filepath.Join(dir, "pki")), Image: "example.com/isthmus:v1",
	}
	for _, want := range [][]string{nil, {"192.0.2.1:7946"}} {
		var out bytes.Buffer
		o.Out = &out
		require.NoError(t, DryRun(t.Context(), o, dir))
		require.Contains(t, out.String(), "kubectl --context west apply --server-side --force-conflicts -k "+dir+"/west && kubectl --context west apply --server-side --force-conflicts -f "+dir+"/west/secrets.yaml\n")
		f, err := openFleet(t.Context(), o)
		require.NoError(t, err)
		for i, c := range f.clusters {
			text, err := os.ReadFile(filepath.Join(dir, c.Name, "kustomization.yaml"))
			require.NoError(t, err)
			require.NotContains(t, string(text), "secrets.yaml", "which is not in Git")
			text, err = os.ReadFile(filepath.Join(dir, c.Name, "isthmus.yaml"))
			require.NoError(t, err)
			objects, err := kubeclient.DecodeObjects(text)
			require.NoError(t, err)
			for _, object := range objects {
				require.NoError(t, c.Apply(t.Context(), object))
				if text, found, _ := unstructured.NestedString(object.Object, "data", "watcher.yaml"); found {
					parsed, err := config.Parse("watcher.yaml", []byte(text))
					require.NoError(t, err)
					require.Equal(t, want, parsed.Gossip.Join)
				}
			}
			services := clusters[i].Client().CoreV1().Services("isthmus")
			service, err := services.Get(t.Context(), "isthmus-gossip", metav1.GetOptions{})
			require.NoError(t, err)
			service.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.1"}}
			_, err = services.UpdateStatus(t.Context(), service, metav1.UpdateOptions{})
			require.NoError(t, err)
		}
	}

	o.Image = ""
	f, err := openFleet(t.Context(), o)
	require.NoError(t, err)
	f.clusters[1].values = map[string]any{} // it is new
	require.NoError(t, f.prepare(true))
	require.Equal(t, values.SplitImage("example.com/isthmus:v1"), f.clusters[1].values["image"])
}

// TestRepeatedRun: a later run needs neither the name of the clusterset nor the CA, and no other is made.
func TestRepeatedRun(t *testing.T) {
	t.Parallel()
	c := kubetest.Start(t)
	dir := t.TempDir()
	o := Options{
		Kubeconfig: kubeconfig(t, c.Admin()), Contexts: []string{"west"}, Clusterset: "staging", PKI: pki.Dir(filepath.Join(dir, "pki")),
		Image: "example.com/isthmus:v1", Out: io.Discard,
	}
	run := func(o Options) string {
		require.NoError(t, DryRun(t.Context(), o, dir))
		text, err := os.ReadFile(filepath.Join(dir, "west", "isthmus.yaml"))
		require.NoError(t, err)
		return string(text)
	}
	require.Contains(t, run(o), "clusterset: staging")
	o.Clusterset = "other"
	require.ErrorContains(t, DryRun(t.Context(), o, dir), "is for the clusterset staging")
	o.Clusterset = ""
	require.Contains(t, run(o), "clusterset: staging")

	f, err := openFleet(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, f.prepare(true))
	west := f.clusters[0]
	require.NoError(t, west.applyChart(t.Context(), "Namespace"))
	require.NoError(t, west.saveState(t.Context()))
	secrets, err := kubeclient.DecodeObjects(west.secrets)
	require.NoError(t, err)
	for _, secret := range secrets {
		require.NoError(t, west.Apply(t.Context(), secret))
	}
	o.PKI, o.Image = pki.Dir(filepath.Join(dir, "partner")), "example.com/isthmus:v2" // came by an invitation, say
	text := run(o)
	require.Contains(t, text, "clusterset: staging")
	require.Contains(t, text, "example.com/isthmus:v2")
	require.NoFileExists(t, o.PKI.CA())

	// One of two watchers crashes: the other one is asked.
	c.ApplyYAML("{apiVersion: v1, kind: ServiceAccount, metadata: {name: default, namespace: isthmus}}")
	for _, name := range []string{"a", "b"} {
		pods := c.Client().CoreV1().Pods("isthmus")
		pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"app": "x"}}}
		pod.Spec.Containers = []corev1.Container{{Name: "x", Image: "x", SecurityContext: &corev1.SecurityContext{
			AllowPrivilegeEscalation: new(false), RunAsNonRoot: new(true), Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
			SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
		}}}
		pod.Spec.AutomountServiceAccountToken = new(false)
		pod, err := pods.Create(t.Context(), pod, metav1.CreateOptions{})
		require.NoError(t, err)
		pod.Status.Phase = corev1.PodRunning
		if name == "b" {
			pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
		}
		_, err = pods.UpdateStatus(t.Context(), pod, metav1.UpdateOptions{})
		require.NoError(t, err)
	}
	pod, err := west.PickPod(t.Context(), "isthmus", "app=x")
	require.NoError(t, err)
	require.Equal(t, "b", pod)

	// The test server is pulled as the watchers are.
	c.ApplyYAML("{apiVersion: v1, kind: Secret, metadata: {name: registry, namespace: isthmus}, type: kubernetes.io/dockerconfigjson, stringData: {.dockerconfigjson: '{}'}}")
	west.values["imagePullSecrets"] = []any{map[string]any{"name": "registry"}}
	objects, err := f.site(west).ServerObjects(t.Context(), "example.com/isthmus:v1", f.names())
	require.NoError(t, err)
	for _, object := range objects {
		require.NoError(t, west.Apply(t.Context(), object))
	}
	copied, err := c.Client().CoreV1().Secrets("isthmus-test").Get(t.Context(), "registry", metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, "{}", string(copied.Data[".dockerconfigjson"]))
	server, err := c.Client().AppsV1().Deployments("isthmus-test").Get(t.Context(), "hello", metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, []corev1.LocalObjectReference{{Name: "registry"}}, server.Spec.Template.Spec.ImagePullSecrets)

	// What the user knows about the network counts.
	o.Values = map[string]any{
		"gossip":        map[string]any{"advertise": "vpn.example.net:7946", "join": []any{"old.example.net:7946"}},
		"gossipService": map[string]any{"type": "ClusterIP"},
		"tunnel":        map[string]any{"advertise": "vpn.example.net:7947"},
	}
	f, err = openFleet(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, f.prepare(true))
	require.NoError(t, f.findAddress(t.Context(), f.clusters[0]))
	require.Equal(t, "vpn.example.net:7946", f.clusters[0].address)
	service, err := c.Client().CoreV1().Services("isthmus").Get(t.Context(), "isthmus-gossip", metav1.GetOptions{})
	require.NoError(t, err)
	require.Equal(t, corev1.ServiceTypeClusterIP, service.Spec.Type)
	require.NoError(t, f.exchangeAddresses(t.Context()))
	join, _, err := unstructured.NestedStringSlice(f.clusters[0].values, "gossip", "join")
	require.NoError(t, err)
	require.Equal(t, []string{"old.example.net:7946"}, join)
	o.Values = nil

	// East leaves. West no longer looks for it, although a third cluster is lost.
	west.peers = map[string]member{"east": {Address: "192.0.2.1:7946"}, "lost": {Address: "192.0.2.2:7946"}}
	require.NoError(t, west.saveState(t.Context()))
	var said bytes.Buffer
	o.Out = &said
	f = &fleet{Options: o, clusters: []*cluster{{Cluster: kubeclient.Cluster{Name: "east", Context: "east"}, installed: true}}}
	require.NoError(t, updateMembers(f.PKI, func(noted map[string]member) {
		for _, name := range []string{"east", "lost", "west"} {
			noted[name] = member{Context: name}
		}
	}))
	require.NoError(t, f.removeMembers(t.Context(), []string{"east"}))
	require.Contains(t, said.String(), "lost still tries to join east")
	all, err := readMembers(o.PKI)
	require.NoError(t, err)
	require.NotContains(t, all, "east")
	f, err = openFleet(t.Context(), o)
	require.NoError(t, err)
	require.Equal(t, map[string]member{"lost": {Address: "192.0.2.2:7946"}}, f.clusters[0].peers)

	// Disconnect was interrupted: what is still there vanishes by itself.
	namespaces := c.Client().CoreV1().Namespaces()
	require.NoError(t, namespaces.Delete(t.Context(), "isthmus", metav1.DeleteOptions{}))
	o.Out = writer(func(text string) {
		require.Contains(t, text, "waiting for the namespace isthmus to be deleted")
		there, err := namespaces.Get(t.Context(), "isthmus", metav1.GetOptions{})
		require.NoError(t, err)
		there.Spec.Finalizers = nil
		_, err = namespaces.Finalize(t.Context(), there, metav1.UpdateOptions{})
		require.NoError(t, err)
	})
	_, err = openFleet(t.Context(), o)
	require.NoError(t, err)
	_, err = namespaces.Get(t.Context(), "isthmus", metav1.GetOptions{})
	require.True(t, apierrors.IsNotFound(err))
}

type writer func(string)

func (w writer) Write(text []byte) (int, error) {
	w(string(text))
	return len(text), nil
}

// TestDryRun: a real API server takes what is written, and an account without permissions is told what it needs.
func TestDryRun(t *testing.T) {
	t.Parallel()
	c := kubetest.Start(t)
	dir := t.TempDir()
	o := Options{
		Kubeconfig: kubeconfig(t, c.Admin()), Contexts: []string{"west"}, Clusterset: "prod", PKI: pki.Dir(filepath.Join(dir, "pki")),
		Image: "example.com/isthmus:v1", Out: io.Discard,
	}
	require.NoError(t, DryRun(t.Context(), o, dir))
	f, err := openFleet(t.Context(), o)
	require.NoError(t, err)
	kinds := map[string]int{}
	for _, name := range []string{"isthmus.yaml", "secrets.yaml"} {
		text, err := os.ReadFile(filepath.Join(dir, "west", name))
		require.NoError(t, err)
		objects, err := kubeclient.DecodeObjects(text)
		require.NoError(t, err)
		for _, object := range objects {
			kinds[object.GetKind()]++
			require.NoError(t, f.clusters[0].Apply(t.Context(), object))
		}
	}
	require.Equal(t, 3, kinds["Secret"])
	require.Equal(t, 2, kinds["Deployment"])
	require.Equal(t, 1, kinds["DaemonSet"])

	// The chart makes the same objects.
	if helm := os.Getenv("ISTHMUS_DEPLOY_TOOLS"); helm != "" {
		out, err := exec.Command(filepath.Join(helm, "helm"), "template", "isthmus", "../../../deploy",
			"-n", "isthmus", "--kube-version", f.clusters[0].Version,
			"--set", "clusterset=prod,cluster=west,expose=tunnel,namespace.create=true,image.repository=example.com/isthmus,image.tag=v1",
			"--set", "tunnel.enabled=true,podIdentity=true,importServices=true").CombinedOutput()
		require.NoError(t, err, string(out))
		charts, err := kubeclient.DecodeObjects(out)
		require.NoError(t, err)
		text, err := os.ReadFile(filepath.Join(dir, "west", "isthmus.yaml"))
		require.NoError(t, err)
		written, err := kubeclient.DecodeObjects(text)
		require.NoError(t, err)
		require.ElementsMatch(t, charts, slices.DeleteFunc(written, func(o *unstructured.Unstructured) bool { return o.GetName() == stateConfigMap }))
	}

	// One of three nodes is dead, and its agent is not waited for.
	for name, ready := range map[string]string{"a": "True", "b": "True", "c": "Unknown"} {
		nodes := c.Client().CoreV1().Nodes()
		node, err := nodes.Create(t.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}}, metav1.CreateOptions{})
		require.NoError(t, err)
		node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionStatus(ready)}}
		_, err = nodes.UpdateStatus(t.Context(), node, metav1.UpdateOptions{})
		require.NoError(t, err)
	}
	for _, name := range []string{"isthmus-watcher", "isthmus-tunnel"} {
		running, err := c.Client().AppsV1().Deployments("isthmus").Get(t.Context(), name, metav1.GetOptions{})
		require.NoError(t, err)
		text, err := f.clusters[0].rolledOut(t.Context())
		require.NoError(t, err)
		require.Contains(t, text, ": 0 of 2 are ready")
		running.Status = appsv1.DeploymentStatus{ObservedGeneration: running.Generation, Replicas: 2, UpdatedReplicas: 2, ReadyReplicas: 2, AvailableReplicas: 2}
		_, err = c.Client().AppsV1().Deployments("isthmus").UpdateStatus(t.Context(), running, metav1.UpdateOptions{})
		require.NoError(t, err)
	}
	for available, want := range map[int32]string{1: "waiting for agents: 1 of 2 are ready", 2: ""} {
		agents, err := c.Client().AppsV1().DaemonSets("isthmus").Get(t.Context(), "isthmus-agent", metav1.GetOptions{})
		require.NoError(t, err)
		agents.Status = appsv1.DaemonSetStatus{ObservedGeneration: agents.Generation, DesiredNumberScheduled: 3, UpdatedNumberScheduled: 3, NumberAvailable: available}
		_, err = c.Client().AppsV1().DaemonSets("isthmus").UpdateStatus(t.Context(), agents, metav1.UpdateOptions{})
		require.NoError(t, err)
		text, err := f.clusters[0].rolledOut(t.Context())
		require.NoError(t, err)
		require.Equal(t, want, text)
	}

	// Helm's release may be in another namespace. Two would take the ClusterRoleBinding from each other.
	require.NoError(t, c.Client().CoreV1().ConfigMaps("isthmus").Delete(t.Context(), stateConfigMap, metav1.DeleteOptions{}))
	require.ErrorContains(t, Connect(t.Context(), o), "connect would overwrite what helm template has installed in the namespace isthmus")
	bindings := c.Client().RbacV1().ClusterRoleBindings()
	binding, err := bindings.Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
	require.NoError(t, err)
	binding.Subjects[0].Namespace = "default"
	_, err = bindings.Update(t.Context(), binding, metav1.UpdateOptions{})
	require.NoError(t, err)
	watchers, err := c.Client().AppsV1().Deployments("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
	require.NoError(t, err)
	watchers.ObjectMeta = metav1.ObjectMeta{Name: watchers.Name, Namespace: "default"}
	_, err = c.Client().AppsV1().Deployments("default").Create(t.Context(), watchers, metav1.CreateOptions{})
	require.NoError(t, err)
	require.ErrorContains(t, Connect(t.Context(), o), "has installed in the namespace default")

	o.Kubeconfig = kubeconfig(t, c.ServiceAccount("isthmus", "isthmus-agent"))
	require.ErrorContains(t, Connect(t.Context(), o), "use an account with cluster-admin permissions")
}
