//go:build integration

package deploy_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// limitedPriorityClasses is how GKE confines the system priority classes.
const limitedPriorityClasses = `
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: ResourceQuota
    configuration:
      apiVersion: apiserver.config.k8s.io/v1
      kind: ResourceQuotaConfiguration
      limitedResources:
        - resource: pods
          matchScopes: [{scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}]
`

// TestCriticalPodsQuota: the quota admits Pods at once. No controller runs here to give it a status.
func TestCriticalPodsQuota(t *testing.T) {
	t.Parallel()
	objects := rendered(t)
	file := filepath.Join(t.TempDir(), "admission.yaml")
	require.NoError(t, os.WriteFile(file, []byte(limitedPriorityClasses), 0o600))
	c := kubetest.StartWith(t, "--admission-control-config-file="+file)
	c.Apply("base/namespace.yaml", "base/rbac.yaml")
	create := func() error {
		agent := pod(t, &unstructured.Unstructured{Object: byName(t, objects)["DaemonSet isthmus-agent"]})
		_, err := c.Client().CoreV1().Pods("isthmus").Create(t.Context(), agent, metav1.CreateOptions{})
		return err
	}
	require.ErrorContains(t, create(), "insufficient quota to match these scopes")
	c.Apply("base/critical-pods.yaml")
	wait.Within(t, served, func(try wait.Try) { require.NoError(try, create()) })
}

// TestFleetValues: with the shared values, `helm template` renders what `helm install` installs.
func TestFleetValues(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	version, err := s.Client().Discovery().ServerVersion()
	require.NoError(t, err)
	helm := func(args ...string) string {
		out, err := run(tool(t, "helm"), append(args, "--namespace", "isthmus", "--kubeconfig", adminKubeconfig(t, s.Cluster))...)
		require.NoError(t, err, out)
		return out
	}
	values := []string{"isthmus", chart, "-f", "examples/fleet/values.yaml", "--set", "cluster=west"}
	templated := decode(t, helm(append([]string{"template", "--kube-version", version.GitVersion}, values...)...))
	helm(append([]string{"install", "--take-ownership"}, values...)...)
	require.ElementsMatch(t, templated, decode(t, helm("get", "manifest", "isthmus")))
}

func TestServicesHaveUniqueSelectors(t *testing.T) {
	seen := map[string]string{}
	for _, object := range rendered(t, "tunnel.enabled=true") {
		if object.GetKind() == "Service" {
			selector := string(mustYAML(t, object.Object["spec"].(map[string]any)["selector"]))
			require.Empty(t, seen[selector], object.GetName())
			seen[selector] = object.GetName()
		}
	}
}

func TestExtraPodSettings(t *testing.T) {
	for part, name := range map[string]string{"watcher": "Deployment isthmus-watcher", "tunnel": "Deployment isthmus-tunnel", "agent": "DaemonSet isthmus-agent"} {
		values := []string{"tunnel.enabled=true"}
		for _, value := range []string{
			"extraEnv[0].name=A", "extraEnv[0].value=b", "extraVolumes[0].name=ca", "extraVolumes[0].secret.secretName=mine",
			"extraVolumeMounts[0].name=ca", "extraVolumeMounts[0].mountPath=/ca", "annotations.team=dns", "podAnnotations.scrape=no",
		} {
			values = append(values, part+"."+value)
		}
		workload := &unstructured.Unstructured{Object: byName(t, rendered(t, values...))[name]}
		p := pod(t, workload)
		require.Equal(t, "dns", workload.GetAnnotations()["team"])
		require.Equal(t, "no", p.Annotations["scrape"])
		require.Contains(t, p.Spec.Containers[0].Env, corev1.EnvVar{Name: "A", Value: "b"})
		require.Contains(t, p.Spec.Containers[0].VolumeMounts, corev1.VolumeMount{Name: "ca", MountPath: "/ca"})
		require.Equal(t, "mine", p.Spec.Volumes[len(p.Spec.Volumes)-1].Secret.SecretName)
		for _, volume := range p.Spec.Volumes { // cluster-autoscaler ignores DaemonSets
			if volume.EmptyDir != nil && part != "agent" {
				require.Equal(t, volume.Name, p.Annotations["cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"])
			}
		}
	}
}

// TestChartVersionWithBuildMetadata: Flux appends the commit to the version of a chart from Git.
func TestChartVersionWithBuildMetadata(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	dir := t.TempDir()
	for version, label := range map[string]string{
		"0.1.0+7a8d1dae1234":                          "isthmus-0.1.0_7a8d1dae1234",
		"0.1.0-" + strings.Repeat("a", 48) + "+7a8d1": "isthmus-0.1.0-" + strings.Repeat("a", 48),
	} {
		out, err := run(tool(t, "helm"), "package", chart, "--version", version, "--destination", dir)
		require.NoError(t, err, out)
		out, err = run(tool(t, "helm"), "upgrade", "--install", "--take-ownership", "isthmus", filepath.Join(dir, "isthmus-"+version+".tgz"),
			"-f", "examples/fleet/values.yaml", "--set", "cluster=west", "--namespace", "isthmus", "--kubeconfig", adminKubeconfig(t, s.Cluster))
		require.NoError(t, err, out)
		watchers, err := s.Client().AppsV1().Deployments("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
		require.NoError(t, err)
		require.Equal(t, label, watchers.Labels["helm.sh/chart"])
	}
}

// TestAgentAffinityOnGKE renders as Argo CD does, which passes the API groups but no suffix of the version.
func TestAgentAffinityOnGKE(t *testing.T) {
	for api, want := range map[string]bool{"networking.gke.io/v1": false, "example.com/v1": true} {
		out, err := run(tool(t, "helm"), "template", chart, "--kube-version", "1.36.0", "--api-versions", api, "--set", strings.Join(cluster, ","))
		require.NoError(t, err, out)
		agent := pod(t, &unstructured.Unstructured{Object: byName(t, decode(t, out))["DaemonSet isthmus-agent"]})
		require.Equal(t, want, agent.Spec.Affinity != nil, api)
	}
}

func TestNodeCIDRs(t *testing.T) {
	for _, p := range policiesOf(t, rendered(t, "tunnel.enabled=true", "tunnel.nodeCIDRs={10.0.0.0/16,2001:db8::/64}")) {
		var got, want []string
		for _, rule := range p.Spec.Ingress {
			if len(rule.From) == 1 && rule.From[0].IPBlock != nil && len(rule.Ports) == 0 {
				got = append(got, rule.From[0].IPBlock.CIDR)
			}
		}
		if p.Name == "isthmus-tunnel" {
			want = []string{"10.0.0.0/16", "2001:db8::/64"}
		}
		require.Equal(t, want, got, p.Name)
	}
	out, err := helm(t, append(cluster, "tunnel.nodeCIDRs={10.0.0.1}")...)
	require.Error(t, err)
	require.Contains(t, out, "tunnel.nodeCIDRs: want a CIDR")
}
