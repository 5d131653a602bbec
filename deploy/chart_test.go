//go:build integration

package deploy_test

import (
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/yaml"
)

// hash is what kustomize and the chart append to a ConfigMap's name.
var hash = regexp.MustCompile(`^(isthmus-\w+-config)-[a-z0-9]{10}$`)

// normalize removes the expected differences between forms: hashes in names, Helm's labels, and comments in watcher.yaml.
func normalize(t *testing.T, object *unstructured.Unstructured) map[string]any {
	t.Helper()
	object = object.DeepCopy()
	labels := object.GetLabels()
	delete(labels, "helm.sh/chart")
	delete(labels, "app.kubernetes.io/managed-by")
	object.SetLabels(labels)
	object.SetName(hash.ReplaceAllString(object.GetName(), "$1"))
	switch object.GetKind() {
	case "Deployment", "DaemonSet":
		volumes, _, err := unstructured.NestedSlice(object.Object, "spec", "template", "spec", "volumes")
		require.NoError(t, err)
		for _, volume := range volumes {
			if config, ok := volume.(map[string]any)["configMap"].(map[string]any); ok {
				config["name"] = hash.ReplaceAllString(config["name"].(string), "$1")
			}
		}
		require.NoError(t, unstructured.SetNestedSlice(object.Object, volumes, "spec", "template", "spec", "volumes"))
	case "ConfigMap":
		data, _, err := unstructured.NestedStringMap(object.Object, "data")
		require.NoError(t, err)
		if text, ok := data["watcher.yaml"]; ok {
			var fields map[string]any
			require.NoError(t, yaml.Unmarshal([]byte(text), &fields))
			if fields["locality"] == "" {
				delete(fields, "locality") // as if left out
			}
			delete(fields, "security") // only the chart states the defaults. TestStrictSettings compares what applies
			data["watcher.yaml"] = string(mustYAML(t, fields))
			require.NoError(t, unstructured.SetNestedStringMap(object.Object, data, "data"))
		}
	}
	return object.Object
}

// TestChartInOtherNamespace checks that another namespace and release name yield the same objects, with no reference to
// the default namespace.
func TestChartInOtherNamespace(t *testing.T) {
	here, err := helm(t, cluster...)
	require.NoError(t, err, here)
	args := []string{"template", "other-release", chart, "--namespace", "elsewhere", "--kube-version", "1.36.0"}
	for _, value := range cluster {
		args = append(args, "--set", value)
	}
	there, err := run(tool(t, "helm"), args...)
	require.NoError(t, err, there)
	require.NotContains(t, there, "other-release", "names don't depend on the release's")
	hashes := regexp.MustCompile(`(-config)-[a-f0-9]{10}\b`)
	back := strings.NewReplacer("namespace: elsewhere", "namespace: isthmus", ".elsewhere.svc", ".isthmus.svc").Replace(there)
	require.Equal(t, hashes.ReplaceAllString(here, "$1"), hashes.ReplaceAllString(back, "$1"))
}

func mustYAML(t *testing.T, value any) []byte {
	t.Helper()
	text, err := yaml.Marshal(value)
	require.NoError(t, err)
	return text
}

func byName(t *testing.T, objects []*unstructured.Unstructured) map[string]map[string]any {
	t.Helper()
	out := map[string]map[string]any{}
	for _, object := range objects {
		p := normalize(t, object)
		u := unstructured.Unstructured{Object: p}
		key := u.GetKind() + " " + u.GetName()
		require.NotContains(t, out, key)
		out[key] = p
	}
	return out
}

// TestChartMatchesKustomize checks that both render the same objects, so that documentation and tests hold for both.
func TestChartMatchesKustomize(t *testing.T) {
	for _, tt := range []struct {
		name, subdir string
		values       []string
		without      []string // objects of the directory that the chart leaves to its user, or makes only for a tunnel or a published zone
	}{
		{"base", "base", nil, nil},
		{"cert-manager", "overlays/cert-manager", []string{"tls.certManager.enabled=true"}, []string{"Issuer isthmus", "Certificate isthmus-tunnel-tls"}},
		{"monitoring", "overlays/monitoring", []string{"serviceMonitor.enabled=true", "prometheusRule.enabled=true"}, []string{"ServiceMonitor isthmus-nameserver"}},
		{"expose", "components/expose", []string{"expose=nodePort"}, nil},
		{"mcs", "components/mcs", []string{"mcs=true"}, nil},
		{"import", "components/import", []string{"importServices=true"}, nil},
		{"pod-identity", "components/pod-identity", []string{"podIdentity=true"}, nil},
		{"tunnel", "overlays/cluster", []string{"tunnel.enabled=true", "podIdentity=true", "importServices=true", "image.repository=registry.example.com/isthmus", "image.tag=v0.1.0"}, nil},
		{"minimal", "overlays/minimal", []string{
			"watcher.replicas=1", "gossipService.type=NodePort", "gossipService.nodePort=30946",
			"gossip.join={198.51.100.11:30946}",
		}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			want := byName(t, kustomize(t, filepath.FromSlash(tt.subdir)))
			for _, name := range tt.without {
				delete(want, name)
			}
			got := byName(t, rendered(t, append(tt.values, "namespace.create=true")...))
			if strings.HasPrefix(tt.subdir, "components/") {
				maps.DeleteFunc(got, func(name string, _ map[string]any) bool { return want[name] == nil })
			}
			for name, object := range want {
				require.Contains(t, got, name)
				if name == "ConfigMap isthmus-watcher-config" && (tt.name == "minimal" || tt.name == "tunnel") {
					continue // leaves fields at their defaults that the chart writes
				}
				require.Equal(t, string(mustYAML(t, object)), string(mustYAML(t, got[name])), name)
			}
			require.Len(t, got, len(want))
		})
	}
}

func TestChartTunnelGraceAndLimits(t *testing.T) {
	for _, object := range rendered(t, "tunnel.enabled=true", "tunnel.graceSeconds=3600", "tunnel.limits.connections=1000000", "tunnel.limits.connectionsPerService=7", "tunnel.limits.udpFlows=9") {
		if object.GetKind() == "Deployment" && object.GetName() == "isthmus-tunnel" {
			spec := pod(t, object).Spec
			require.Subset(t, spec.Containers[0].Args, []string{"--grace=3600s", "--max-connections=1000000", "--max-connections-per-service=7", "--max-udp-flows=9"})
			require.EqualValues(t, 3625, *spec.TerminationGracePeriodSeconds)
			return
		}
	}
	t.Fatal("no Deployment isthmus-tunnel")
}

func TestChartAutoscaler(t *testing.T) {
	kinds := map[string]*unstructured.Unstructured{}
	for _, object := range rendered(t, "tunnel.enabled=true", "tunnel.replicas=3", "tunnel.autoscaling.enabled=true", "tunnel.autoscaling.cpu=2") {
		if object.GetName() == "isthmus-tunnel" {
			kinds[object.GetKind()] = object
		}
	}
	require.NotContains(t, kinds["Deployment"].Object["spec"], "replicas", "an upgrade must not scale it down")
	var autoscaler autoscalingv2.HorizontalPodAutoscaler
	require.NoError(t, runtime.DefaultUnstructuredConverter.FromUnstructuredWithValidation(kinds["HorizontalPodAutoscaler"].Object, &autoscaler, true))
	require.EqualValues(t, 3, *autoscaler.Spec.MinReplicas)
	require.Equal(t, "2", autoscaler.Spec.Metrics[0].Resource.Target.AverageValue.String())
	require.EqualValues(t, 3600, *autoscaler.Spec.Behavior.ScaleDown.StabilizationWindowSeconds)

	out, err := helm(t, append(slices.Clone(cluster), "tunnel.enabled=true", "tunnel.autoscaling.enabled=true", "tunnel.autoscaling.maxReplicas=1")...)
	require.Error(t, err)
	require.Contains(t, out, "want tunnel.replicas from 1 to maxReplicas")
}

func TestChartTolerations(t *testing.T) {
	const notReady, unreachable = "node.kubernetes.io/not-ready 20", "node.kubernetes.io/unreachable 20"
	for values, want := range map[string][]string{
		"watcher.replicas=2":                     {notReady, unreachable},
		"watcher.tolerations[0].key=infra":       {"infra 0", notReady, unreachable},
		"watcher.tolerations[0].operator=Exists": {" 0"},
		"watcher.tolerations[0].operator=Exists,watcher.tolerations[0].effect=NoSchedule":                      {" 0", notReady, unreachable},
		"watcher.tolerations[0].key=node.kubernetes.io/not-ready,watcher.tolerations[0].tolerationSeconds=600": {"node.kubernetes.io/not-ready 600", unreachable},
	} {
		var got []string
		for _, object := range rendered(t, values) {
			if object.GetKind() == "Deployment" && object.GetName() == "isthmus-watcher" {
				for _, toleration := range pod(t, object).Spec.Tolerations {
					got = append(got, fmt.Sprint(toleration.Key, " ", ptr.Deref(toleration.TolerationSeconds, 0)))
				}
			}
		}
		require.Equal(t, want, got, values)
	}
}

func TestChartAgentUpdateStrategy(t *testing.T) {
	for values, want := range map[string]string{
		"watcher.replicas=2": "rollingUpdate: {maxSurge: 1, maxUnavailable: 0}",
		"agent.updateStrategy.rollingUpdate.maxUnavailable=10%": "rollingUpdate: {maxUnavailable: 10%}", // Kubernetes refuses both together
		"agent.updateStrategy.type=OnDelete":                    "type: OnDelete",
	} {
		objects := rendered(t, values)
		agents := objects[slices.IndexFunc(objects, func(o *unstructured.Unstructured) bool { return o.GetKind() == "DaemonSet" })]
		got, _, err := unstructured.NestedMap(agents.Object, "spec", "updateStrategy")
		require.NoError(t, err)
		require.YAMLEq(t, want, string(mustYAML(t, got)), values)
	}
}

func TestChartTurnsNodeProbesOff(t *testing.T) {
	byDefault, err := helm(t, cluster...)
	require.NoError(t, err)
	require.NotContains(t, byDefault, "probeNodes", "the watcher has its own default")
	off, err := helm(t, append(slices.Clip(cluster), "source.probeNodes=false")...)
	require.NoError(t, err)
	require.Contains(t, off, "probeNodes: false")
}

// TestGossipServiceTargetPorts checks that each named port of the shared Service selects only watchers or only tunnels.
func TestGossipServiceTargetPorts(t *testing.T) {
	var entrance corev1.Service
	var pods []*corev1.Pod
	for _, object := range kustomize(t, filepath.Join("overlays", "cluster")) {
		switch {
		case object.GetKind() == "Deployment", object.GetKind() == "DaemonSet":
			pods = append(pods, pod(t, object))
		case object.GetKind() == "Service" && object.GetName() == "isthmus-gossip":
			require.NoError(t, runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &entrance))
		}
	}
	lead := map[string][]string{}
	for _, port := range entrance.Spec.Ports {
		port.Protocol = ""
		for _, pod := range pods {
			if labels.SelectorFromSet(entrance.Spec.Selector).Matches(labels.Set(pod.Labels)) && hasTargetPort(*pod, port) {
				lead[port.Name] = append(lead[port.Name], pod.Name)
			}
		}
	}
	require.Equal(t, map[string][]string{"gossip": {"isthmus-watcher-x"}, "tunnel": {"isthmus-tunnel-x"}}, lead)
	require.Equal(t, "gossip", entrance.Spec.Ports[0].Name, "watchers advertise the first port")
}

// TestChartRollsPods checks that a configuration change changes the Pod template.
func TestChartRollsPods(t *testing.T) {
	configs := func(values ...string) map[string]string {
		out, there := map[string]string{}, map[string]bool{}
		for _, object := range rendered(t, values...) {
			switch kind := object.GetKind(); kind {
			case "ConfigMap":
				there[object.GetName()] = true
			case "Deployment", "DaemonSet":
				volumes, _, err := unstructured.NestedSlice(object.Object, "spec", "template", "spec", "volumes")
				require.NoError(t, err)
				out[kind], _, err = unstructured.NestedString(volumes[0].(map[string]any), "configMap", "name")
				require.NoError(t, err)
			}
		}
		require.Equal(t, map[string]bool{out["Deployment"]: true, out["DaemonSet"]: true}, there)
		return out
	}
	before, watcher, agent := configs(), configs("routing.order=latency"), configs("agent.zones={global,10.in-addr.arpa}")
	require.NotEqual(t, before["Deployment"], watcher["Deployment"])
	require.Equal(t, before["DaemonSet"], watcher["DaemonSet"])
	require.Equal(t, before["Deployment"], agent["Deployment"])
	require.NotEqual(t, before["DaemonSet"], agent["DaemonSet"])
}

// TestValuesSchemaRejectsTypos checks that rendering fails and names the invalid value.
func TestValuesSchemaRejectsTypos(t *testing.T) {
	for _, tt := range []struct{ value, want string }{
		{"wacher.replicas=3", "'wacher' not allowed"},
		{"watcher.replica=3", "'replica' not allowed"},
		{"watcher.replicas=three", "/watcher/replicas"},
		{"agent.zone=global", "'zone' not allowed"},
		{"clusterset=", "/clusterset"},
		{"cluster=West_1", "/cluster"},
		{"expose=nodport", "/expose"},
		{"expose.gateway=edge", "/expose"},
		{"gossip.seeds={a}", "'seeds' not allowed"},
		{"gateways[0].adresses={192.0.2.1}", "'adresses' not allowed"},
		{"gateways[0].check.type=udp", "/gateways/0/check/type"},
		{"routing.order=latncy", "/routing/order"},
		{"routing.failover[0].too={a}", "'too' not allowed"},
		{"health.intervall=5s", "'intervall' not allowed"},
		{"import.clusters.denied={a}", "'denied' not allowed"},
		{"podIdentity=yes", "/podIdentity"},
		{"security.defaultClients=namespaces", "/security/defaultClients"},
		{"source.export=some", "/source/export"},
		{"image.tags=v1", "'tags' not allowed"},
		{"image.digest=sha256:12", "/image/digest"},
		{"gossipService.type=Loadbalancer", "/gossipService/type"},
		{"gossipService.nodePort=99999", "/gossipService/nodePort"},
		{"tls.certManager.enable=true", "'enable' not allowed"},
		{"networkPolicy.enabled=yes", "/networkPolicy/enabled"},
		{"serviceMonitor.enable=true", "'enable' not allowed"},
		{"namespace.name=other", "'name' not allowed"},
		{"watcher.resources.limits.memroy=1Gi", "'memroy' not allowed"},
		{"agent.resources.request.cpu=1", "'request' not allowed"},
		{"watcher.tolerations[0].opertor=Exists", "'opertor' not allowed"},
		{"agent.tolerations[0].effect=NoExec", "/agent/tolerations/0/effect"},
		{"watcher.affinity.podAntiAfinity.a=b", "'podAntiAfinity' not allowed"},
		{"agent.dnsConfig.nameserver={192.0.2.53}", "'nameserver' not allowed"},
		{"networkPolicy.metricsFrom[0].namespaceSelector.matchLabel.a=b", "'matchLabel' not allowed"},
		{"networkPolicy.metricsFrom[0].ipBlock.cdir=192.0.2.0/24", "'cdir' not allowed"},
		{"networkPolicy.dnsPorts={dns}", "/networkPolicy/dnsPorts/0"},
	} {
		t.Run(tt.value, func(t *testing.T) {
			out, err := helm(t, append(append([]string{}, cluster...), tt.value)...)
			require.Error(t, err, out)
			require.Contains(t, out, "don't meet the specifications of the schema")
			require.Contains(t, out, tt.want)
		})
	}
}

// TestValuesMatchSchema checks that values.yaml and the schema have the same keys at every level.
func TestValuesMatchSchema(t *testing.T) {
	var values map[string]any
	readYAML(t, filepath.Join(chart, "values.yaml"), &values)
	var schema map[string]any
	readYAML(t, filepath.Join(chart, "values.schema.json"), &schema)
	properties := schema["properties"].(map[string]any)
	delete(properties, "global") // Helm's own
	requireSameKeys(t, "", values, schema)
}

// open are values whose fields are Kubernetes', or only shown in the reference
// of watcher.yaml.
var open = map[string]bool{
	".security": true, ".import": true, ".routing": true, ".health": true, ".publish": true, ".tunnel.limits": true,
	".watcher.affinity": true, ".tunnel.affinity": true, ".agent.affinity": true, ".agent.dnsConfig": true, ".nameServer.affinity": true,
	".agent.updateStrategy": true,
}

func requireSameKeys(t *testing.T, path string, values, schema map[string]any) {
	t.Helper()
	properties, _ := schema["properties"].(map[string]any)
	if open[path] || properties == nil {
		return
	}
	require.Equal(t, false, schema["additionalProperties"], "%s takes any field", path)
	for name := range properties {
		require.Contains(t, values, name, "%s.%s is not in values.yaml", path, name)
	}
	for name, value := range values {
		require.Contains(t, properties, name, "%s.%s is not in the schema", path, name)
		if inner, ok := value.(map[string]any); ok && !strings.HasSuffix(path, ".resources") {
			requireSameKeys(t, path+"."+name, inner, properties[name].(map[string]any))
		}
	}
}
