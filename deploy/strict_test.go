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
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/internal/config"
	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestStrictSettings takes each documented way to install, and checks the settings that the threat model assumes. Only a choice of
// the user turns one off.
func TestStrictSettings(t *testing.T) {
	t.Parallel()
	const all = "tunnel.enabled=true,podIdentity=true,importServices=true"
	const fleet = "-f examples/fleet/values.yaml"
	noTunnel := func(s *config.Security) { s.RequireTunnel = false }
	noTenants := func(s *config.Security) { s.IsolateNamespaces = false }
	neither := func(s *config.Security) { noTunnel(s); noTenants(s) }
	keepsConnections := func(s *config.Security) { s.CloseDenied = false }

	server := kubetest.Start(t)
	admin := adminKubeconfig(t, server)
	for _, tt := range []struct {
		name     string
		install  func(*testing.T) string // returns watcher.yaml
		declined func(*config.Security)
	}{
		{"connect", byConnect(admin), nil},
		{"connect --no-tunnel", byConnect(admin, "--no-tunnel"), noTunnel},
		{"connect --expose nodePort", byConnect(admin, "--expose", "nodePort"), noTunnel},

		{"Argo CD", byTemplate("--set " + all), nil},
		{"Argo CD with the fleet's values", byTemplate(fleet), nil},
		{"Argo CD without the tunnel", byTemplate("--set " + withoutOptions), noTunnel},
		{"Argo CD with a setting off", byTemplate("--set " + all + ",security.closeDenied=false"), keepsConnections},

		// These change one release, in order. Flux installs as Helm does.
		{"helm install", byHelm(server, "install --create-namespace"), nil},
		{"helm upgrade", byHelm(server, "upgrade"), nil},
		{"helm upgrade to gateways", byHelm(server, "upgrade --set expose=nodePort"), noTunnel},
		{"helm upgrade with a setting off", byHelm(server, "upgrade --set security.closeDenied=false"), keepsConnections},
		{"helm upgrade that reuses it", byHelm(server, "upgrade --reset-then-reuse-values"), keepsConnections},

		{"overlays/cluster", byOverlay("cluster"), nil},
		{"overlays/istio, which uses Istio's gateway", byOverlay("istio"), noTunnel},

		{"without Kubernetes", byGuide("without-kubernetes.md", "clusterset:"), neither},
		{"without Kubernetes, with the tunnel", byGuide("without-kubernetes.md", "clusterset:", "expose: tunnel"), noTenants},
		{"with your own CoreDNS", byGuide("gateways.md", "clusterset:"), neither},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got, err := config.Parse("watcher.yaml", []byte(tt.install(t)))
			require.NoError(t, err)

			want := config.Security{
				RequireTunnel: true, IsolateNamespaces: true, CheckLocalClients: true, CloseDenied: true,
				RestrictReports: true, RestrictWatcherReports: true,
			}
			if tt.declined != nil {
				tt.declined(&want)
			}
			require.Equal(t, want, got.Security)
		})
	}
}

func byConnect(kubeconfig string, flags ...string) func(*testing.T) string {
	return func(t *testing.T) string {
		dir := t.TempDir()
		args := []string{"connect", "--kubeconfig", kubeconfig, "--context", "west=x", "--image", "example.com/isthmus:v1"}
		args = append(args, "--pki", filepath.Join(dir, "pki"), "--dry-run", dir)
		out, err := exec.Command(testcluster.Binary(t), append(args, flags...)...).CombinedOutput()
		require.NoError(t, err, "%s", out)
		return mountedConfigs(t, kustomize(t, filepath.Join(dir, "west")))["watcher.yaml"]
	}
}

func byTemplate(flags string) func(*testing.T) string {
	return func(t *testing.T) string {
		line := "template isthmus . --kube-version 1.36.0 --set clusterset=prod,cluster=west " + flags
		out, err := run(tool(t, "helm"), strings.Fields(line)...)
		require.NoError(t, err, out)
		return mountedConfigs(t, decode(t, out))["watcher.yaml"]
	}
}

func byHelm(c *kubetest.Cluster, command string) func(*testing.T) string {
	return func(t *testing.T) string {
		args := append(strings.Fields(command), "isthmus", chart, unvalidated, "--set", "clusterset=prod,cluster=west")
		out, err := run(tool(t, "helm"), append(args, "--namespace", "isthmus", "--kubeconfig", adminKubeconfig(t, c))...)
		require.NoError(t, err, out)

		watchers, err := c.Client().AppsV1().Deployments("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
		require.NoError(t, err)
		name := watchers.Spec.Template.Spec.Volumes[0].ConfigMap.Name
		files, err := c.Client().CoreV1().ConfigMaps("isthmus").Get(t.Context(), name, metav1.GetOptions{})
		require.NoError(t, err)
		return files.Data["watcher.yaml"]
	}
}

func byOverlay(name string) func(*testing.T) string {
	return func(t *testing.T) string {
		text := mountedConfigs(t, kustomize(t, filepath.Join("overlays", name)))["watcher.yaml"]
		return strings.NewReplacer("CLUSTER", "west", "PEER", "192.0.2.1").Replace(text)
	}
}

// byGuide joins a page's first YAML blocks that begin with each of the texts.
func byGuide(page string, beginnings ...string) func(*testing.T) string {
	return func(t *testing.T) (file string) {
		text, err := os.ReadFile(filepath.Join(docs, page))
		require.NoError(t, err)
		for _, beginning := range beginnings {
			block := regexp.MustCompile("(?s)```yaml[^\n]*\n(" + beginning + ".*?)```").FindSubmatch(text)
			require.NotNil(t, block, beginning)
			file += string(block[1])
		}
		return file
	}
}

// TestChartDoesNotGuess: without a cluster, the chart can't tell a new installation from an upgrade.
func TestChartDoesNotGuess(t *testing.T) {
	meanings := map[string]string{
		"tunnel.enabled": "runs the tunnel", "podIdentity": "lets the watcher read all Pods", "importServices": "lets the watcher write",
	}
	for missing := range meanings {
		values := []string{"clusterset=prod", "cluster=west"}
		for name := range meanings {
			if name != missing {
				values = append(values, name+"=false")
			}
		}

		out, err := helm(t, values...)
		require.Error(t, err, missing)
		for name, meaning := range meanings {
			require.Equal(t, name == missing, strings.Contains(out, name+": "+meaning), "%s in %s", name, out)
		}
	}
}
