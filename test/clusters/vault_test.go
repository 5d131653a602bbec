package clusters

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
)

// startVault configures a Vault for one cluster with vault.sh, and returns its URL.
func startVault(t *testing.T, c *cluster, pki string) string {
	url, login := startEmptyVault(t, c)
	script := fmt.Sprintf("./vault.sh init %s && ./vault.sh cluster prod %s jwks_url=%s/keys", pki, c.name, c.serveOIDCDiscovery(t))
	_, err := c.shell(filepath.Join(deployDir, "examples/fleet"), login+script, "")
	require.NoError(t, err)
	return url
}

// startEmptyVault returns the URL of a new Vault, and the line with which a script gets its CLI and its root token.
func startEmptyVault(t *testing.T, c *cluster) (url, login string) {
	bin := filepath.Join(os.Getenv(recipesEnv), "bin")
	address := freeport.Addr(t)
	testcluster.Program(t, t.TempDir(), "vault", filepath.Join(bin, "vault"),
		"server", "-dev", "-dev-no-store-token", "-dev-root-token-id=root", "-dev-listen-address="+address).Start()

	url = "http://" + address
	login = fmt.Sprintf("export PATH=%s:$PATH VAULT_ADDR=%s VAULT_TOKEN=root\n", bin, url)
	awaitOutput(t, "secret/", func() (string, error) { return c.shell("", login+"vault secrets list", "") })
	return url, login
}

// serveOIDCDiscovery publishes the cluster's service account keys as a cloud provider does, and returns the issuer's URL.
func (c *cluster) serveOIDCDiscovery(t *testing.T) string {
	keys := c.kubectl(t, "get --raw /openid/v1/jwks")
	mux := http.NewServeMux()
	issuer := httptest.NewServer(mux)
	t.Cleanup(issuer.Close)

	discovery, err := json.Marshal(map[string]string{"issuer": issuer.URL, "jwks_uri": issuer.URL + "/keys"})
	require.NoError(t, err)
	mux.HandleFunc("/.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(discovery) })
	mux.HandleFunc("/keys", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(keys)) })
	return issuer.URL
}
