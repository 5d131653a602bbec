package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// Deployed holds the container settings of a manifest in deploy/base.
type Deployed struct {
	Env    []string // without the variables that name the Pod
	Memory int64    // its limit in bytes
}

// DeployedWatcher reads the watcher's manifest. The test must be three directories below the module root.
func DeployedWatcher(t testing.TB) Deployed { return deployed(t, "watcher-deployment.yaml") }

// DeployedAgent does the same for the agent.
func DeployedAgent(t testing.TB) Deployed { return deployed(t, "agent-daemonset.yaml") }

func deployed(t testing.TB, manifest string) Deployed {
	text, err := os.ReadFile(filepath.Join("..", "..", "..", "deploy", "base", manifest))
	require.NoError(t, err)
	var workload struct {
		Spec struct{ Template corev1.PodTemplateSpec }
	}
	require.NoError(t, yaml.Unmarshal(text, &workload))
	container := workload.Spec.Template.Spec.Containers[0]
	d := Deployed{Memory: container.Resources.Limits.Memory().Value()}
	for _, v := range container.Env {
		if v.ValueFrom == nil {
			d.Env = append(d.Env, v.Name+"="+v.Value)
		}
	}
	require.NotEmpty(t, d.Env)
	require.Positive(t, d.Memory)
	return d
}
