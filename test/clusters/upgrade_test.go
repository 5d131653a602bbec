package clusters

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// installPreviousRelease applies the previous release's own manifests over the installation in all clusters.
func installPreviousRelease(t *testing.T, f *fleet) {
	t.Helper()
	previous := testcluster.Previous(t)
	dir := filepath.Join(t.TempDir(), "deploy")
	require.NoError(t, os.CopyFS(dir, os.DirFS(filepath.Join(previous.Source, "deploy"))))
	f.load(t, "rig.local/isthmus:previous", previous.Binary())

	overlay := filepath.Join(dir, "overlays", "cluster")
	kustomization := filepath.Join(overlay, "kustomization.yaml")
	text, err := os.ReadFile(kustomization)
	require.NoError(t, err)
	withImage := replace(t, string(text), "registry.example.com/isthmus", "rig.local/isthmus", "newTag: v0.1.0", "newTag: previous")
	require.NoError(t, os.WriteFile(kustomization, []byte(withImage), 0o600))

	for _, c := range f.clusters {
		settings, err := os.ReadFile(filepath.Join(f.dir, "deploy", "overlays", c.name, "watcher.yaml"))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(overlay, "watcher.yaml"), settings, 0o600))
		c.kubectl(t, "apply -k "+overlay)
	}
	f.awaitRollout(t)
}

// upgraded applies these manifests over those of the previous release.
func upgraded(t *testing.T, f *fleet, m *measurement) {
	each(t, f.clusters, func(c *cluster) error { return f.runSteps(c, "kubectl apply -k overlays/$CLUSTER") })
	f.awaitRollout(t)
	m.changeAll(t, f)
}
