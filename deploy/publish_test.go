//go:build integration

package deploy_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// oneZone is the smallest value of publish, as --set takes it.
const oneZone = "publish.zones[0].name=apps.example.com,publish.zones[0].nameServers={ns-west.example.com,ns-east.example.com}"

// nameServerObjects returns the objects that belong to the name servers.
func nameServerObjects(all []*unstructured.Unstructured) []*unstructured.Unstructured {
	return slices.DeleteFunc(all, func(o *unstructured.Unstructured) bool { return !strings.HasPrefix(o.GetName(), "isthmus-nameserver") })
}

func findObject(t *testing.T, all []*unstructured.Unstructured, kind, name string) *unstructured.Unstructured {
	t.Helper()
	i := slices.IndexFunc(all, func(o *unstructured.Unstructured) bool { return o.GetKind() == kind && o.GetName() == name })
	require.GreaterOrEqual(t, i, 0, "no %s %s", kind, name)
	return all[i]
}

func TestNameServersNeedAZone(t *testing.T) {
	require.Equal(t, rendered(t), rendered(t, "nameServer.replicas=3"))
	require.Empty(t, nameServerObjects(rendered(t, "publish.rateLimit=5", "serviceMonitor.enabled=true")))

	objects := rendered(t, oneZone, "nameServer.enabled=false")
	watchers, err := config.Parse("watcher.yaml", []byte(mountedConfigs(t, objects)["watcher.yaml"]))
	require.NoError(t, err)
	require.Equal(t, "apps.example.com", watchers.Publish.Zones[0].Name, "the cluster still publishes its hosts")
	require.Empty(t, nameServerObjects(objects))
}

// TestNameServersMatchKustomize also checks that they get no role.
func TestNameServersMatchKustomize(t *testing.T) {
	for components, flags := range map[string][]string{
		"../components/publish":                          nil,
		"../components/publish, ../components/openshift": {"--api-versions", "security.openshift.io/v1"},
	} {
		dir, err := os.MkdirTemp(".", "publish-") // kustomize wants resources and components by relative paths
		require.NoError(t, err)
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		text := "resources: [../overlays/monitoring]\ncomponents: [" + components + "]\n"
		require.NoError(t, os.WriteFile(filepath.Join(dir, "kustomization.yaml"), []byte(text), 0o600))
		want := byName(t, nameServerObjects(kustomize(t, dir)))

		values := "clusterset=prod,cluster=west,serviceMonitor.enabled=true," + withoutOptions + "," + oneZone
		out, err := run(tool(t, "helm"), append([]string{"template", "isthmus", chart, "-n", "isthmus", "--kube-version", "1.36.0", "--set", values}, flags...)...)
		require.NoError(t, err, out)
		require.Equal(t, string(mustYAML(t, want)), string(mustYAML(t, byName(t, nameServerObjects(decode(t, out))))))
		for _, object := range decode(t, out) {
			if strings.Contains(object.GetKind(), "Role") {
				require.NotContains(t, string(mustYAML(t, object)), "nameserver")
			}
		}
	}
}

// TestNameServersWithoutDefaults imitates `helm upgrade --reuse-values` from a chart that lacks them.
func TestNameServersWithoutDefaults(t *testing.T) {
	require.Equal(t, rendered(t), rendered(t, "nameServer=null,publish=null"))
	out, err := helm(t, "clusterset=prod,cluster=west,nameServer=null", oneZone)
	require.Error(t, err)
	require.Contains(t, out, "--reset-then-reuse-values")
}

func TestNameServerValues(t *testing.T) {
	objects := nameServerObjects(rendered(t, oneZone, "tls.agentSecret=own", "nameServer.replicas=3", "nameServer.corefile=own.example",
		"nameServer.extraVolumes[0].name=keys,nameServer.extraVolumes[0].secret.secretName=dnssec",
		"nameServer.service.annotations.a=b,nameServer.service.loadBalancerIP=192.0.2.53",
		"nameServer.service.loadBalancerClass=example.net/lb,nameServer.service.ipFamilyPolicy=PreferDualStack"))
	require.Equal(t, "own.example\n", mountedConfigs(t, objects)["Corefile"])

	deployment := findObject(t, objects, "Deployment", "isthmus-nameserver")
	require.EqualValues(t, 3, deployment.Object["spec"].(map[string]any)["replicas"])
	volumes := pod(t, deployment).Spec.Volumes
	findObject(t, objects, "ConfigMap", volumes[0].ConfigMap.Name)
	require.Equal(t, "own", volumes[1].Secret.SecretName)
	require.Equal(t, "dnssec", volumes[3].Secret.SecretName)

	var got corev1.Service
	require.NoError(t, runtime.DefaultUnstructuredConverter.FromUnstructured(findObject(t, objects, "Service", "isthmus-nameserver").Object, &got))
	require.Equal(t, map[string]string{"a": "b"}, got.Annotations)
	require.Equal(t, corev1.ServiceSpec{
		Type: corev1.ServiceTypeLoadBalancer, ExternalTrafficPolicy: corev1.ServiceExternalTrafficPolicyLocal,
		LoadBalancerIP:    "192.0.2.53", //nolint:staticcheck // load balancers still read it
		LoadBalancerClass: new("example.net/lb"), IPFamilyPolicy: new(corev1.IPFamilyPolicyPreferDualStack),
		Selector: map[string]string{"app.kubernetes.io/name": "isthmus-nameserver"},
		Ports: []corev1.ServicePort{
			{Name: "dns", Port: 53, Protocol: corev1.ProtocolUDP, TargetPort: intstr.FromString("dns")},
			{Name: "dns-tcp", Port: 53, TargetPort: intstr.FromString("dns-tcp")},
		},
	}, got.Spec)
}

// TestNameServerCorefile checks that `isthmus check` accepts it, and that the lameduck is as long as
// TestLameDuckOutlivesReadiness requires of agents.
func TestNameServerCorefile(t *testing.T) {
	file := filepath.Join("components", "publish", "Corefile")
	out, err := run(need.Path(t, "ISTHMUS_BIN", "build"), "check", "--conf", file)
	require.NoError(t, err, out)
	require.Regexp(t, `^.*: tls: not checked, .*\n.*: ok\n$`, out)

	objects := nameServerObjects(rendered(t, oneZone))
	seconds, err := strconv.Atoi(regexp.MustCompile(`lameduck (\d+)s`).FindStringSubmatch(mountedConfigs(t, objects)["Corefile"])[1])
	require.NoError(t, err)
	spec := pod(t, findObject(t, objects, "Deployment", "isthmus-nameserver")).Spec
	probe := spec.Containers[0].ReadinessProbe
	require.GreaterOrEqual(t, seconds, int(probe.PeriodSeconds*probe.FailureThreshold)+15)
	require.Less(t, seconds+10, int(*spec.TerminationGracePeriodSeconds))
}

func TestNameServerNetworkPolicy(t *testing.T) {
	all := policiesOf(t, rendered(t, oneZone, "networkPolicy.dnsPorts={53,8053}"))
	nameServer := peer{own, labels.Set{"app.kubernetes.io/name": "isthmus-nameserver"}}
	for _, tt := range []struct {
		what       string
		pod, other peer
		kind       networkingv1.PolicyType
		protocol   corev1.Protocol
		port       int32
		want       bool
	}{
		{"queries", nameServer, outside, "Ingress", "UDP", 1053, true},
		{"queries by TCP", nameServer, outside, "Ingress", "TCP", 1053, true},
		{"metrics", nameServer, scraper, "Ingress", "TCP", 9153, true},
		{"metrics from any Pod", nameServer, shop, "Ingress", "TCP", 9153, false},
		{"health from outside", nameServer, outside, "Ingress", "TCP", 8080, false},
		{"the stream, out", nameServer, watcher, "Egress", "TCP", 7946, true},
		{"the stream, in", watcher, nameServer, "Ingress", "TCP", 7946, true},
		{"the watchers' API", watcher, nameServer, "Ingress", "TCP", 8080, false},
		{"checks of a remote ingress", nameServer, outside, "Egress", "TCP", 8443, true},
		{"checks of the local ingress", nameServer, shop, "Egress", "TCP", 8000, true},
		{"the cluster DNS", nameServer, coredns, "Egress", "UDP", 8053, true},
		{"other UDP", nameServer, outside, "Egress", "UDP", 123, false},
	} {
		require.Equal(t, tt.want, all.allow(tt.pod, tt.other, tt.kind, tt.protocol, intstr.FromInt32(tt.port)), tt.what)
	}
}

// TestHelmInstallsNameServers uses another namespace, which enforces the restricted Pod Security Standard.
func TestHelmInstallsNameServers(t *testing.T) {
	t.Parallel()
	c := kubetest.Start(t)
	c.ApplyYAML("{apiVersion: v1, kind: Namespace, metadata: {name: edge, labels: {pod-security.kubernetes.io/enforce: restricted}}}")
	access := adminKubeconfig(t, c)
	notes, err := run(tool(t, "helm"), "install", "isthmus", chart, "-n", "edge", "--kubeconfig", access, "--set", "clusterset=prod,cluster=west,"+oneZone)
	require.NoError(t, err, notes)
	require.Contains(t, notes, "\n\n    apps.example.com. NS ns-west.example.com.\n    apps.example.com. NS ns-east.example.com.\n\n")
	require.Contains(t, notes, "from the parent zones before you uninstall")
	require.NotContains(t, notes, "k3s")
	require.Contains(t, notes, "will time out (README.md of the chart")
	require.Contains(t, notes, "\n\n    helm uninstall isthmus -n edge && kubectl -n edge delete services")
	require.NotContains(t, notes, "delete namespace", "other software may share it")

	deployment, err := c.Client().AppsV1().Deployments("edge").Get(t.Context(), "isthmus-nameserver", metav1.GetOptions{})
	require.NoError(t, err)
	wanted := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "a"}, Spec: deployment.Spec.Template.Spec}
	admitted, err := c.Client().CoreV1().Pods("edge").Create(t.Context(), wanted, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	require.NoError(t, err)
	require.False(t, slices.ContainsFunc(admitted.Spec.Volumes, func(v corev1.Volume) bool { return v.Projected != nil }), "it has no token")
	require.True(t, *admitted.Spec.Containers[0].SecurityContext.ReadOnlyRootFilesystem)
	corefile, err := c.Client().CoreV1().ConfigMaps("edge").Get(t.Context(), admitted.Spec.Volumes[0].ConfigMap.Name, metav1.GetOptions{})
	require.NoError(t, err)
	require.Contains(t, corefile.Data["Corefile"], "watcher isthmus-watcher.edge.svc:7946")
}
