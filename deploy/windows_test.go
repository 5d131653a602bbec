package deploy_test

import (
	"bytes"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"helm.sh/helm/v4/pkg/chart/common"
	commonutil "helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// allFeatures are values with which the chart reads all its files.
const allFeatures = `{clusterset: prod, cluster: west, expose: nodePort, tunnel: {enabled: true}, namespace: {create: true}, mcs: true,
  podIdentity: true, importServices: true, dnsForwarding: {enabled: true}, tls: {certManager: {enabled: true}},
  serviceMonitor: {enabled: true}, prometheusRule: {enabled: true}}`

// copyChart copies the chart's directory. edit returns the new content of each file, or nil to leave it out.
func copyChart(t *testing.T, edit func(name string, data []byte) []byte) (dir string) {
	t.Helper()
	dir = t.TempDir()
	require.NoError(t, fs.WalkDir(os.DirFS(chart), ".", func(name string, entry fs.DirEntry, err error) error {
		require.NoError(t, err)
		if entry.IsDir() {
			return os.MkdirAll(filepath.Join(dir, name), 0o700)
		}
		data, err := os.ReadFile(name)
		require.NoError(t, err)
		data = edit(name, data)
		if data == nil {
			return nil
		}
		return os.WriteFile(filepath.Join(dir, name), data, 0o600)
	}))
	return dir
}

// renderDirectory loads and renders a chart with Helm's library, and returns the objects of each template.
func renderDirectory(t *testing.T, dir string) (map[string][]*unstructured.Unstructured, error) {
	t.Helper()
	loaded, err := loader.Load(dir)
	require.NoError(t, err)
	var given map[string]any
	require.NoError(t, yaml.Unmarshal([]byte(allFeatures), &given))
	values, err := commonutil.ToRenderValues(loaded, given, common.ReleaseOptions{Name: "isthmus", Namespace: "isthmus"}, nil)
	require.NoError(t, err)
	texts, err := engine.Render(loaded, values)
	objects := map[string][]*unstructured.Unstructured{}
	for name, text := range texts {
		if path.Ext(name) == ".yaml" {
			some, err := kubetest.Decode([]byte(text))
			require.NoError(t, err, name)
			objects[name] = some
		}
	}
	return objects, err
}

func requireSameObjects(t *testing.T, dir string) {
	t.Helper()
	want, err := renderDirectory(t, chart)
	require.NoError(t, err)
	require.NotEmpty(t, want["isthmus/templates/objects.yaml"])
	got, err := renderDirectory(t, dir)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

// isIgnoredOnWindows applies the patterns of .helmignore that begin with a slash. Helm passes filepath.Match a name with slashes,
// which are ordinary characters on Windows. The other patterns see only the base name, and mean the same on all systems.
func isIgnoredOnWindows(t *testing.T, name string) bool {
	t.Helper()
	text, err := os.ReadFile(".helmignore")
	require.NoError(t, err)
	ordinary := strings.NewReplacer("/", "|")
	for line := range strings.Lines(string(text)) {
		pattern, isRooted := strings.CutPrefix(strings.TrimSpace(line), "/")
		if !isRooted {
			continue
		}
		matches, err := path.Match(ordinary.Replace(pattern), ordinary.Replace(name))
		require.NoError(t, err)
		if matches {
			return true
		}
	}
	return false
}

func TestChartOnWindows(t *testing.T) {
	requireSameObjects(t, copyChart(t, func(name string, data []byte) []byte {
		if isIgnoredOnWindows(t, name) {
			return nil
		}
		return data
	}))
}

// TestChartIgnoresUsersYAML: invitations and values files are not uploaded, even if their names resemble the chart's directories.
func TestChartIgnoresUsersYAML(t *testing.T) {
	dir := copyChart(t, func(_ string, data []byte) []byte { return data })
	names := []string{"partner.yaml", "base.yaml", "config.yaml", "overlays.yaml", "test.yaml"}
	for length := 1; length <= len("components-of-east"); length++ {
		names = append(names, "components-of-east"[:length]+".yaml")
	}
	for _, name := range names {
		require.True(t, isIgnoredOnWindows(t, name), name)
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte("cluster: east\n"), 0o600))
	}
	loaded, err := loader.Load(dir)
	require.NoError(t, err)
	for _, file := range loaded.Files {
		require.NotContains(t, names, file.Name)
	}
}

func TestChartWithCRLF(t *testing.T) {
	requireSameObjects(t, copyChart(t, func(_ string, data []byte) []byte {
		return bytes.ReplaceAll(data, []byte("\n"), []byte("\r\n"))
	}))
}

// TestChartWithEditedManifests: Helm reads only the first object of a text, so the chart must find every separator.
func TestChartWithEditedManifests(t *testing.T) {
	for name, editor := range map[string]*strings.Replacer{
		"CR":                      strings.NewReplacer("\n", "\r"),
		"space after separator":   strings.NewReplacer("\n---\n", "\n--- \n"),
		"comment after separator": strings.NewReplacer("\n---\n", "\n--- # next\n"),
	} {
		t.Run(name, func(t *testing.T) {
			requireSameObjects(t, copyChart(t, func(name string, data []byte) []byte {
				if name != "base/rbac.yaml" {
					return data
				}
				return []byte(editor.Replace(string(data)))
			}))
		})
	}
}

func TestIncompleteChartFails(t *testing.T) {
	templates, err := filepath.Glob("templates/*.yaml")
	require.NoError(t, err)
	for _, missing := range append(templates, "*/*.yaml", "base/rbac.yaml", "components/tunnel/tunnel.yaml") {
		t.Run(missing, func(t *testing.T) {
			_, err := renderDirectory(t, copyChart(t, func(name string, data []byte) []byte {
				if matches, _ := path.Match(missing, name); matches {
					return nil
				}
				return data
			}))
			require.ErrorContains(t, err, "use a complete copy of the chart")
		})
	}
}

// TestCheckoutKeepsLF checks out the chart with the default of Git for Windows. `isthmus connect` and releases embed these files.
func TestCheckoutKeepsLF(t *testing.T) {
	out, err := run("git", "ls-files", "--error-unmatch", "Chart.yaml")
	if err != nil {
		t.Skip("not a Git clone: ", out)
	}
	for _, name := range []string{"values.yaml", "templates/_helpers.tpl", "base/Corefile", "stub/global.corefile", "stub/corefile.sh"} {
		out, err := run("git", "-c", "core.autocrlf=true", "cat-file", "--filters", ":./"+name)
		require.NoError(t, err, out)
		require.NotContains(t, out, "\r", name)
	}
}
