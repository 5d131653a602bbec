//go:build integration

package deploy_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestReadmeWithHelm4 follows README.md, where Helm adopts a Service that kubectl has created. An upgrade must be able to change it.
func TestReadmeWithHelm4(t *testing.T) {
	t.Parallel()
	w := newWorkstation(t)
	w.env = append(w.env, "KUBECONFIG="+newKubectl(t, kubetest.Start(t)).kubeconfig)
	bin := t.TempDir()
	require.NoError(t, os.Symlink(tool(t, "helm4"), filepath.Join(bin, "helm"))) // its field manager has the name of its file
	useHelm4 := "PATH=" + bin + ":$PATH"

	steps := installCommands(t) // 2 and 3 wait for a load balancer
	install := documented(t, "README.md", "kubectl -n isthmus set selector|helm install")
	w.do(documented(t, "README.md", "isthmus pki (?:init|issue)")...)
	w.do(append([]string{useHelm4, steps[0], steps[3], steps[4]}, install...)...)
	const get = "kubectl -n isthmus get service isthmus-gossip -o jsonpath='{.spec.type} {.spec.selector}'"
	require.Equal(t, `LoadBalancer {"app.kubernetes.io/part-of":"isthmus"}`, w.do(get))

	// This changes a field of each of kubectl's commands.
	w.do(useHelm4, "helm upgrade isthmus . -n isthmus --reuse-values --set 'via={hub=hub.example.net:443}'")
	require.Equal(t, `ClusterIP {"app.kubernetes.io/name":"isthmus-watcher"}`, w.do(get))
}
