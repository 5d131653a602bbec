//go:build integration

package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// TestReadmeInstallCommands checks that there are ten, and that the files they name exist.
func TestReadmeInstallCommands(t *testing.T) {
	all := installCommands(t)
	require.Len(t, all, 10)
	require.Contains(t, all[4], "kubectl apply --server-side", "or an annotation has the keys as well")
	for _, command := range all {
		require.NotContains(t, command, "sed -i", "which is another command on a Mac")
	}
	for _, command := range all {
		for _, m := range regexp.MustCompile(`(?:-f |\| |&& )((?:base|stub|examples)/\S+)`).FindAllStringSubmatch(command, -1) {
			require.FileExists(t, m[1], command)
		}
	}
}

// TestReadmeOverlayCommand runs the overlay command of README.md and validates the result.
func TestReadmeOverlayCommand(t *testing.T) {
	binary := need.Path(t, "ISTHMUS_BIN", "build")
	all := installCommands(t)
	dir := t.TempDir()
	for _, subdir := range []string{"base", "components", filepath.Join("overlays", "cluster")} {
		require.NoError(t, os.CopyFS(filepath.Join(dir, subdir), os.DirFS(subdir)))
	}
	for _, tt := range []struct{ command, cluster, peer string }{
		{all[3], "west", "198.51.100.7:7946"},
		{"CLUSTER=east PEER=lb.example.net", "east", "lb.example.net:7946"},
		{"CLUSTER=six PEER=[2001:db8::8]", "six", "[2001:db8::8]:7946"},
	} {
		t.Run(tt.cluster, func(t *testing.T) {
			cmd := exec.Command("sh", "-ec", tt.command+"\n"+all[5])
			cmd.Dir = dir
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, "%s", out)
			file := filepath.Join(dir, "overlays", tt.cluster, "watcher.yaml")
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			var config struct {
				Cluster string
				Gossip  struct{ Join []string }
			}
			require.NoError(t, yaml.Unmarshal(text, &config))
			require.Equal(t, tt.cluster, config.Cluster)
			require.Equal(t, []string{tt.peer}, config.Gossip.Join)
			out, err = exec.Command(binary, "check", "-c", file).CombinedOutput()
			require.NoError(t, err, "%s", out)
			require.Regexp(t, `^.*: tls: not checked, .*\nencrypted: .*\n.*: ok\n$`, string(out))
			require.Equal(t, string(text), mountedConfigs(t, kustomize(t, filepath.Join(dir, "overlays", tt.cluster)))["watcher.yaml"])
		})
	}
}

// TestReadmeHelmCommand checks that the chart accepts the values that README.md sets.
func TestReadmeHelmCommand(t *testing.T) {
	text, err := os.ReadFile("README.md")
	require.NoError(t, err)
	m := regexp.MustCompile(`(?m)^    helm install isthmus \. .* --set "(\S+)"$`).FindSubmatch(text)
	require.NotNil(t, m)
	values := strings.NewReplacer("$CLUSTER", "west", "$PEER", "198.51.100.1").Replace(string(m[1]))
	out, err := helm(t, values, withoutOptions) // `helm install` needs none of these
	require.NoError(t, err, out)
	require.Contains(t, out, "image: registry.example.com/isthmus:v0.1.0\n")
	require.Contains(t, out, "- 198.51.100.1:7946\n")
}

// TestOverlaysStack checks that overlays/cluster can use one or two other overlays instead of the base,
// and keeps its configuration and image.
func TestOverlaysStack(t *testing.T) {
	dir := t.TempDir()
	for _, subdir := range []string{"base", "components", "overlays"} {
		require.NoError(t, os.CopyFS(filepath.Join(dir, subdir), os.DirFS(subdir)))
	}
	build := func(t *testing.T, name string) []*unstructured.Unstructured {
		t.Helper()
		objects := kustomize(t, filepath.Join(dir, "overlays", name))
		text, err := os.ReadFile(filepath.Join("overlays", "cluster", "watcher.yaml"))
		require.NoError(t, err)
		require.Equal(t, string(text), mountedConfigs(t, objects)["watcher.yaml"])
		for _, object := range objects {
			if kind := object.GetKind(); kind == "Deployment" || kind == "DaemonSet" {
				require.Equal(t, "registry.example.com/isthmus:v0.1.0", pod(t, object).Spec.Containers[0].Image)
			}
		}
		return objects
	}
	under := func(t *testing.T, name, what string) {
		t.Helper()
		file := filepath.Join(dir, "overlays", name, "kustomization.yaml")
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		changed := regexp.MustCompile(`\.\./\.\./base|\.\./(minimal|cert-manager|istio|main-dns|monitoring)\b`).ReplaceAllString(string(text), "../"+what)
		require.Regexp(t, `(\[|- )\.\./`+what+`\b`, changed)
		require.NoError(t, os.WriteFile(file, []byte(changed), 0o600))
	}
	// The comments mention overlays too, and must not match.
	head := filepath.Join(dir, "overlays", "cluster", "kustomization.yaml")
	text, err := os.ReadFile(head)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(head, regexp.MustCompile(`(?m)^#.*\n`).ReplaceAll(text, nil), 0o600))

	plain := len(build(t, "cluster"))
	for name, more := range map[string]int{"minimal": 0, "cert-manager": 4, "istio": 0, "main-dns": 1, "monitoring": 6} {
		t.Run(name, func(t *testing.T) {
			under(t, "cluster", name)
			require.Len(t, build(t, "cluster"), plain+more)
		})
	}
	t.Run("istio on cert-manager", func(t *testing.T) {
		under(t, "cluster", "istio")
		under(t, "istio", "cert-manager")
		require.Len(t, build(t, "cluster"), plain+4)
	})
}
