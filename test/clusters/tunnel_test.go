package clusters

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// testOnlyWest checks that a Service that east exports only to west does not resolve in central, and that connections
// from central or any other client are refused.
func testOnlyWest(t *testing.T, o *operator) {
	west, east, central := o.clusters[0], o.clusters[1], o.clusters[2]
	east.kubectl(t, "-n demo annotate service web isthmus.dev/clients=west")
	t.Cleanup(func() { east.kubectl(t, "-n demo annotate service web isthmus.dev/clients-") })
	await(t, waitTimeout, func() error {
		out, err := central.exec("dig web.demo.global.")
		if err == nil && !strings.Contains(out, "status: NXDOMAIN") {
			err = errors.New(out)
		}
		return err
	})
	west.awaitCurl(t, "http://web.demo.global", "Name: east")

	address := fmt.Sprintf("%s:%d", east.nodeAddresses(t), east.tunnelPort(t))
	stranger := filepath.Join(t.TempDir(), "pki")
	o.run(t, "pki init --clusterset prod --dir "+stranger)
	o.run(t, "pki issue --cluster west --dir "+stranger)
	node := []string{"ip", "netns", "exec", o.rig.mustRun(t, "netns", strconv.Itoa(central.number), "1")}
	call := func(certDir string) []string {
		return append(node, filepath.Join(o.dir, "pod"), "call", "east", address, "web.demo", certDir)
	}
	pod := []string{filepath.Join(o.dir, "bin", "kubectl"), "--kubeconfig", central.kubeconfig, "-n", "demo", "exec", "client", "--"}
	curl := []string{"curl", "-sSk", "--max-time", "5"}
	for _, tt := range []struct {
		name    string
		command []string
		want    string
	}{
		{"plain text from a Pod", append(append(pod, curl...), "http://"+address), "curl: "},
		{"TLS from a Pod", append(append(pod, curl...), "https://"+address), "curl: "},
		{"TLS from a node", append(append(node, curl...), "https://"+address), "curl: "},
		{"certificate of central", call(central.writeCertificate(t, "isthmus-tunnel-tls")), "no rule matches central"},
		{"certificate of west's agents", call(west.writeCertificate(t, "isthmus-agent-tls")), "refuses our certificate"},
		{"certificate of another CA", call(west.writeForeignCertificate(t, stranger)), "refuses our certificate"},
		{"certificate of west", call(west.writeCertificate(t, "isthmus-tunnel-tls")), "Name: east"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			out, _ := exec.Command(tt.command[0], tt.command[1:]...).CombinedOutput()
			require.Contains(t, string(out), tt.want)
			require.Equal(t, tt.want == "Name: east", strings.Contains(string(out), "Name: "), string(out))
		})
	}
}

// tunnelPort returns the node port at which remote clusters reach the tunnel.
func (c *cluster) tunnelPort(t testing.TB) int32 {
	t.Helper()
	for _, port := range c.service(t, "isthmus", "isthmus-gossip").Spec.Ports {
		if port.Name == "tunnel" {
			return port.NodePort
		}
	}
	require.Fail(t, "no tunnel in "+c.name)
	return 0
}

// writeCertificate writes one of the product's Secrets to a directory.
func (c *cluster) writeCertificate(t testing.TB, name string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	secret, err := c.client.CoreV1().Secrets("isthmus").Get(t.Context(), name, metav1.GetOptions{})
	require.NoError(t, err)
	for file, text := range secret.Data {
		require.NoError(t, os.WriteFile(filepath.Join(dir, file), text, 0o600))
	}
	return dir
}

// writeForeignCertificate writes a tunnel certificate that another CA has signed to a directory. The directory trusts both CAs.
func (c *cluster) writeForeignCertificate(t testing.TB, pki string) (dir string) {
	t.Helper()
	dir = c.writeCertificate(t, "isthmus-tunnel-tls")
	read := func(name string) []byte {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		return text
	}
	for file, text := range map[string][]byte{
		"tls.crt": read(filepath.Join(pki, c.name+"-tunnel.crt")),
		"tls.key": read(filepath.Join(pki, c.name+"-tunnel.key")),
		"ca.crt":  append(read(filepath.Join(dir, "ca.crt")), read(filepath.Join(pki, "ca.crt"))...),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, file), text, 0o600))
	}
	return dir
}
