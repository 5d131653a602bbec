// Package deploy_test checks the manifests of deploy against a real API
// server: its schemas, its defaults and its Pod Security admission.
package deploy_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// kustomization is what the tests need of a kustomization.yaml.
type kustomization struct {
	Resources          []string `json:"resources"`
	ConfigMapGenerator []struct {
		Name      string   `json:"name"`
		Namespace string   `json:"namespace"`
		Files     []string `json:"files"`
	} `json:"configMapGenerator"`
}

func base(t *testing.T) kustomization {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("base", "kustomization.yaml"))
	require.NoError(t, err)
	var k kustomization
	require.NoError(t, yaml.Unmarshal(data, &k))
	return k
}

// TestBaseIsComplete checks that the kustomization lists every file and generates every ConfigMap that a Pod mounts.
func TestBaseIsComplete(t *testing.T) {
	k := base(t)
	listed := append([]string{"kustomization.yaml"}, k.Resources...)
	made := map[string]bool{}
	for _, g := range k.ConfigMapGenerator {
		require.Equal(t, "isthmus", g.Namespace)
		listed = append(listed, g.Files...)
		made[g.Name] = true
	}
	files, err := os.ReadDir("base")
	require.NoError(t, err)
	var there []string
	for _, file := range files {
		there = append(there, file.Name())
	}
	require.ElementsMatch(t, there, listed)
	for _, template := range podTemplates(t) {
		for _, volume := range template.Spec.Volumes {
			if volume.ConfigMap != nil {
				require.True(t, made[volume.ConfigMap.Name], "ConfigMap %s", volume.ConfigMap.Name)
			}
		}
	}
}

// podTemplates returns the base's Pod templates by file.
func podTemplates(t *testing.T) map[string]corev1.PodTemplateSpec {
	t.Helper()
	out := map[string]corev1.PodTemplateSpec{}
	for _, file := range []string{"watcher-deployment.yaml", "agent-daemonset.yaml"} {
		data, err := os.ReadFile(filepath.Join("base", file))
		require.NoError(t, err)
		var workload struct {
			Spec struct {
				Template corev1.PodTemplateSpec `json:"template"`
			} `json:"spec"`
		}
		require.NoError(t, yaml.Unmarshal(data, &workload))
		out[file] = workload.Spec.Template
	}
	return out
}

// TestBasePodHardening checks the documented Pod settings that admission does not enforce.
func TestBasePodHardening(t *testing.T) {
	for file, template := range podTemplates(t) {
		t.Run(file, func(t *testing.T) {
			require.False(t, template.Spec.HostNetwork)
			for _, volume := range template.Spec.Volumes {
				require.Nil(t, volume.HostPath)
			}
			for _, container := range template.Spec.Containers {
				require.True(t, *container.SecurityContext.ReadOnlyRootFilesystem)
				require.NotEmpty(t, container.Resources.Requests)
				require.NotEmpty(t, container.Resources.Limits)
				require.NotNil(t, container.LivenessProbe)
				require.NotNil(t, container.ReadinessProbe)
			}
		})
	}
	agent := podTemplates(t)["agent-daemonset.yaml"]
	require.False(t, *agent.Spec.AutomountServiceAccountToken, "an agent has no token")
}

// TestSiblingDiscovery checks that the configuration names a Service that resolves to every watcher, ready or
// not, because the watchers share one advertised address.
func TestSiblingDiscovery(t *testing.T) {
	var config struct {
		Gossip struct {
			Siblings []string `json:"siblings"`
		} `json:"gossip"`
	}
	readBaseObject(t, "watcher.yaml", &config)
	require.Len(t, config.Gossip.Siblings, 1)

	var deployment appsv1.Deployment
	readBaseObject(t, "watcher-deployment.yaml", &deployment)
	require.Greater(t, *deployment.Spec.Replicas, int32(1))
	var pdb policyv1.PodDisruptionBudget
	readBaseObject(t, "watcher-pdb.yaml", &pdb)
	require.Less(t, pdb.Spec.MaxUnavailable.IntVal, *deployment.Spec.Replicas, "one goes on")

	services, err := os.ReadFile(filepath.Join("base", "watcher-services.yaml"))
	require.NoError(t, err)
	objects, err := kubetest.Decode(services)
	require.NoError(t, err)
	found := false
	for _, object := range objects {
		var service corev1.Service
		require.NoError(t, runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &service))
		address := fmt.Sprintf("%s.%s.svc:%d", service.Name, service.Namespace, service.Spec.Ports[0].Port)
		if address != config.Gossip.Siblings[0] {
			continue
		}
		found = true
		require.Equal(t, corev1.ClusterIPNone, service.Spec.ClusterIP)
		require.True(t, service.Spec.PublishNotReadyAddresses)
		require.Equal(t, deployment.Spec.Template.Labels["app.kubernetes.io/name"], service.Spec.Selector["app.kubernetes.io/name"])
	}
	require.True(t, found, "no Service is at %s", config.Gossip.Siblings[0])
}

// readBaseObject decodes a file of the base that holds one object.
func readBaseObject(t *testing.T, file string, into any) {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("base", file))
	require.NoError(t, err)
	require.NoError(t, yaml.Unmarshal(data, into))
}
