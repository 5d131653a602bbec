package install

import (
	"io"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/internal/config"
)

// kubeconfig writes a file with the contexts west and east.
func kubeconfig(t *testing.T, all ...*rest.Config) string {
	t.Helper()
	config := clientcmdapi.NewConfig()
	for i, access := range all {
		addContext(config, []string{"west", "east"}[i], access)
	}
	file := filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, clientcmd.WriteToFile(*config, file))
	return file
}

func addContext(config *clientcmdapi.Config, name string, access *rest.Config) {
	config.Clusters[name] = &clientcmdapi.Cluster{Server: access.Host, CertificateAuthorityData: access.CAData, CertificateAuthority: access.CAFile, InsecureSkipTLSVerify: access.Insecure}
	config.AuthInfos[name] = &clientcmdapi.AuthInfo{
		Token: access.BearerToken, ClientCertificateData: access.CertData, ClientKeyData: access.KeyData, ClientCertificate: access.CertFile, ClientKey: access.KeyFile,
		Impersonate: access.Impersonate.UserName, ImpersonateGroups: access.Impersonate.Groups,
	}
	config.Contexts[name] = &clientcmdapi.Context{Cluster: name, AuthInfo: name}
}

func watcherConfigOf(t *testing.T, objects []*unstructured.Unstructured) *config.Config {
	t.Helper()
	for _, object := range objects {
		if text, found, _ := unstructured.NestedString(object.Object, "data", "watcher.yaml"); found {
			c, err := config.Parse("watcher.yaml", []byte(text))
			require.NoError(t, err)
			return c
		}
	}
	require.FailNow(t, "no watcher.yaml")
	return nil
}

// reconnect runs connect's choices for west, with the ConfigMap of the last run (nil for a new cluster) and with --values. It
// returns the new ConfigMap and the chart's objects.
func reconnect(t *testing.T, out io.Writer, pkiDir pki.Dir, data map[string]string, values string) (map[string]string, []*unstructured.Unstructured) {
	t.Helper()
	c, _ := fakeCluster(t, "west")
	c.installed = data != nil
	if c.installed {
		require.NoError(t, c.restore(data))
	}
	f := &fleet{Options: Options{Out: out, PKI: pkiDir, Image: "example.com/isthmus:v1"}, clusters: []*cluster{c}}
	require.NoError(t, yaml.Unmarshal([]byte(values), &f.Values))
	require.NoError(t, f.prepare(true))
	require.NoError(t, f.exposeServices(t.Context(), c))
	objects, err := c.render()
	require.NoError(t, err)
	stored, err := c.configMap()
	require.NoError(t, err)
	data, _, err = unstructured.NestedStringMap(stored.Object, "data")
	require.NoError(t, err)
	return data, objects
}

// Tests spell out the paths that are stored, instead of using the keys of the package values.
const (
	security          = "security"
	requireTunnel     = "requireTunnel"
	isolateNamespaces = "isolateNamespaces"
	checkLocalClients = "checkLocalClients"
	closeDenied       = "closeDenied"
	restrictReports   = "restrictReports"
	restrictWatcher   = "restrictWatcherReports"
	podIdentity       = "podIdentity"
)
