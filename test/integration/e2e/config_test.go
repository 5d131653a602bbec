package e2e

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
)

// clustersetName is that of deploy/base.
const clustersetName = "prod"

var deploy = filepath.Join("..", "..", "..", "deploy")

// base is a file of deploy/base.
func base(name string) string { return filepath.Join(deploy, "base", name) }

// writeWatcher writes deploy/base/watcher.yaml with other values for some
// fields.
func writeWatcher(t testing.TB, dir, name string, values map[string]any) string {
	t.Helper()
	text, err := os.ReadFile(base("watcher.yaml"))
	require.NoError(t, err)
	fields := map[string]any{}
	require.NoError(t, yaml.Unmarshal(text, &fields))
	fields["security"] = map[string]any{"trustedNamespaces": []string{shop}} // the tests write its EndpointSlices
	maps.Copy(fields, values)
	text, err = yaml.Marshal(fields)
	require.NoError(t, err)
	file := filepath.Join(dir, name+".yaml")
	require.NoError(t, os.WriteFile(file, text, 0o600))
	return file
}

// writeCorefile writes deploy/base/Corefile for an agent on loopback, and
// returns the file and the agent's address.
func writeCorefile(t testing.TB, dir, cluster, watchers string) (file, address string) {
	t.Helper()
	data, err := os.ReadFile(base("Corefile"))
	require.NoError(t, err)
	text := string(data)
	address = freeport.Addr(t)
	tls := tlsFiles(cluster, "agent")
	for from, to := range map[string]string{
		".:53 {":                            fmt.Sprintf(".:%s {\n    bind 127.0.0.1", address[strings.LastIndex(address, ":")+1:]),
		"ready :8181":                       "ready " + freeport.Addr(t),
		"health :8080":                      "health " + freeport.Addr(t),
		"lameduck 20s":                      "lameduck 1ms", // there is no kubelet whose Pods need it
		"prometheus :9153":                  "prometheus " + freeport.Addr(t),
		"pprof 127.0.0.1:6053":              "pprof " + freeport.Addr(t),
		" isthmus-watcher.isthmus.svc:7946": watchers,
		"/etc/isthmus-tls/tls.crt":          filepath.Join(dir, tls["cert"]),
		"/etc/isthmus-tls/tls.key":          filepath.Join(dir, tls["key"]),
		"/etc/isthmus-tls/ca.crt":           filepath.Join(dir, tls["ca"]),
		"/var/lib/isthmus":                  filepath.Join(dir, cluster+"-snapshot"),
	} {
		require.Equal(t, 1, strings.Count(text, from), "%q in deploy/base/Corefile", from)
		text = strings.Replace(text, from, to, 1)
	}
	file = filepath.Join(dir, cluster+"-Corefile")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return file, address
}

// kubeconfig writes a kubeconfig with a token of the watcher's ServiceAccount, as the kubelet would mount it.
func (s *site) kubeconfig(t testing.TB, dir string) string {
	t.Helper()
	return s.kube.WriteKubeconfig(filepath.Join(dir, s.name+"-kubeconfig"), s.kube.Token("isthmus", "isthmus-watcher"))
}

// check runs `isthmus check`.
func check(t *testing.T, args ...string) (output string, code int) {
	t.Helper()
	cmd := exec.Command(cluster.Binary(t), append([]string{"check"}, args...)...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		require.NoError(t, err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// TestBaseIsWellFormed validates the unmodified deploy/base with the binary. Only the certificate files may be missing.
func TestBaseIsWellFormed(t *testing.T) {
	t.Run("watcher.yaml", func(t *testing.T) {
		out, code := check(t, "-c", base("watcher.yaml"))
		require.Zero(t, code, out)
		require.Regexp(t, `^.*: tls: not checked, .*\nencrypted: .*\n.*: ok\n$`, out)
	})
	t.Run("Corefile", func(t *testing.T) {
		out, code := check(t, "--conf", base("Corefile"))
		require.Zero(t, code, out)
		require.Regexp(t, `^.*: tls: not checked, .*\n.*: ok\n$`, out)
	})
}

// TestBaseIsAcceptedWithFiles reads both again where the certificates are.
func TestBaseIsAcceptedWithFiles(t *testing.T) {
	dir := t.TempDir()
	writePKI(t, dir, "west")
	config := writeWatcher(t, dir, "watcher", map[string]any{"tls": tlsFiles("west", "watcher")})
	corefile, _ := writeCorefile(t, dir, "west", " isthmus-watcher.isthmus.svc:7946")
	out, code := check(t, "-c", config, "--conf", corefile)
	require.Zero(t, code, out)
	require.Equal(t, "encrypted: only exports that select the tunnel. Set expose: tunnel for all\n"+config+": ok\n"+corefile+": ok\n", out)
}
