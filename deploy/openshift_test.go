//go:build integration

package deploy_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestOpenShift checks that the chart detects OpenShift and renders the same objects as the component.
func TestOpenShift(t *testing.T) {
	args := []string{"template", "isthmus", chart, "--namespace", "isthmus", "--kube-version", "1.36.0", "--api-versions", "security.openshift.io/v1", "--set", "namespace.create=true"}
	for _, value := range cluster {
		args = append(args, "--set", value)
	}
	out, err := run(tool(t, "helm"), args...)
	require.NoError(t, err, out)
	got := byName(t, decode(t, out))

	dir, err := os.MkdirTemp(".", "openshift-") // kustomize wants resources and components by relative paths
	require.NoError(t, err)
	defer os.RemoveAll(dir)
	text := "apiVersion: kustomize.config.k8s.io/v1beta1\nkind: Kustomization\nresources: [../base]\ncomponents: [../components/openshift]\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "kustomization.yaml"), []byte(text), 0o600))
	want := byName(t, kustomize(t, dir))

	require.Len(t, got, len(want))
	for name, object := range want {
		require.Equal(t, string(mustYAML(t, object)), string(mustYAML(t, got[name])), name)
	}
	for _, name := range []string{"Deployment isthmus-watcher", "DaemonSet isthmus-agent"} {
		text := string(mustYAML(t, want[name]))
		require.NotRegexp(t, "runAsUser|runAsGroup|fsGroup", text, "the range of the namespace decides")
		require.Contains(t, text, "runAsNonRoot: true")
	}
}
