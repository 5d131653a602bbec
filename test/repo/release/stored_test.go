//go:build integration

package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestStoredByConnect checks that each version opens the CA directory and the invitations that the other one has written.
func TestStoredByConnect(t *testing.T) {
	t.Parallel()
	current, released := cluster.Binary(t), cluster.Previous(t).Binary()
	pairs := map[string]struct{ writer, reader string }{"upgrade": {released, current}, "rollback": {current, released}}
	server := kubetest.Start(t)
	server.ApplyYAML(`{apiVersion: v1, kind: ServiceAccount, metadata: {name: admin}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: admin}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: admin, namespace: default}]`)
	kubeconfig := server.WriteKubeconfig(filepath.Join(t.TempDir(), "kubeconfig"), server.Token("default", "admin"))
	for name, tt := range pairs {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			run := func(binary string, args ...string) []byte {
				cmd := exec.Command(binary, args...)
				cmd.Dir, cmd.Stderr = dir, t.Output()
				cmd.Env = append(os.Environ(), "KUBECONFIG="+kubeconfig, "XDG_CONFIG_HOME="+dir)
				out, err := cmd.Output()
				require.NoError(t, err, "isthmus %v\n%s", args, out)
				return out
			}
			invite := func(binary, name string) []byte {
				// A dry run has installed nothing in which the restriction could be applied, so the exit code is 1.
				cmd := exec.Command(binary, "invite", name, "--namespaces", "shop", "--allow-all-exports")
				cmd.Env = append(os.Environ(), "KUBECONFIG="+kubeconfig, "XDG_CONFIG_HOME="+dir)
				out, err := cmd.Output()
				var exit *exec.ExitError
				require.ErrorAs(t, err, &exit)
				require.Contains(t, string(exit.Stderr), "--namespaces is not active in")
				return out
			}
			values := filepath.Join(dir, "values.yaml")
			require.NoError(t, os.WriteFile(values, []byte("gossip: {advertise: '192.0.2.1:7946'}\n"), 0o600))
			connect := []string{"connect", "--image", "example.com/isthmus:v1", "--values", values, "--dry-run", "out"}
			run(tt.writer, append(connect, "--context", "west=x")...)
			ca, err := os.ReadFile(filepath.Join(dir, "isthmus", "ca.crt"))
			require.NoError(t, err)

			require.Contains(t, string(invite(tt.reader, "north")), "west: 192.0.2.1:7946")
			run(tt.reader, append(connect, "--context", "east=x")...)
			require.Contains(t, read(t, dir, "out/east/isthmus.yaml"), "192.0.2.1:7946")
			require.Equal(t, string(ca), read(t, dir, "isthmus/ca.crt"))

			require.NoError(t, os.WriteFile(filepath.Join(dir, "partner.yaml"), invite(tt.writer, "partner"), 0o600))
			run(tt.reader, append(connect, "--context", "x", "--invitation", "partner.yaml", "--pki", "empty")...)
			require.Contains(t, read(t, dir, "out/partner/isthmus.yaml"), "cluster: partner")
			require.Contains(t, read(t, dir, "out/partner/secrets.yaml"), "isthmus-watcher-tls")
		})
	}
}

func read(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	require.NoError(t, err)
	return string(text)
}
