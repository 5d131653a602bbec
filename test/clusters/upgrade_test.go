package clusters

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// installOldestRelease applies the oldest release's own manifests over the installation in all clusters.
func installOldestRelease(t *testing.T, f *fleet) {
	t.Helper()
	oldest := testcluster.Baseline(t, testcluster.Oldest)
	dir := filepath.Join(f.dir, "earlier")
	require.NoError(t, os.RemoveAll(dir))
	require.NoError(t, os.CopyFS(filepath.Join(dir, "deploy"), os.DirFS(filepath.Join(oldest.Source, "deploy"))))
	f.load(t, "rig.local/isthmus:0", oldest.Binary())

	base, err := os.ReadFile(filepath.Join(dir, "deploy", "base", "kustomization.yaml"))
	require.NoError(t, err)
	name := regexp.MustCompile(`- name: (\S+)\n\s+namespace: isthmus\n\s+files: \[watcher\.yaml\]`).FindSubmatch(base)
	require.NotNil(t, name, "no ConfigMap of watcher.yaml in the base")
	for _, c := range f.clusters {
		settings, err := os.ReadFile(filepath.Join(f.dir, "deploy", "overlays", c.name, "watcher.yaml"))
		require.NoError(t, err)
		// The form that all versions have.
		text := replace(t, regexp.MustCompile(`(?m)^expose: tunnel.*\n|^security:.*\n(  .*\n)*`).ReplaceAllString(string(settings), ""), "service: demo/gateway", "addresses: ["+c.awaitBalancerAddress(t, "demo", "gateway")+"]")
		overlay := filepath.Join(dir, "deploy", c.name)
		require.NoError(t, os.Mkdir(overlay, 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(overlay, "watcher.yaml"), []byte(text), 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(overlay, "kustomization.yaml"), fmt.Appendf(nil, `
resources: [../base]
configMapGenerator:
  - {name: %s, namespace: isthmus, behavior: replace, files: [watcher.yaml]}
images:
  - {name: isthmus, newName: rig.local/isthmus, newTag: "0"}
`, name[1]), 0o600))
		c.kubectl(t, "apply -k "+overlay)
	}
	f.awaitRollout(t)
}

// upgraded: from the oldest release's manifests to these.
func upgraded(t *testing.T, f *fleet, m *measurement) {
	each(t, f.clusters, func(c *cluster) error { return f.runSteps(c, "kubectl apply -k overlays/$CLUSTER") })
	f.awaitRollout(t)
	m.changeAll(t, f)
}
