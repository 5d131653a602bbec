//go:build integration

package deploy_test

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// keysIn returns the names of the key files under the home directory whose key occurs in text.
func (w *workstation) keysIn(text string) (names []string) {
	w.t.Helper()
	text = decodeNested(text)
	files := strings.Fields(w.do(`find ~ -name '*.key'`))
	require.NotEmpty(w.t, files)
	for _, file := range files {
		key, err := os.ReadFile(file)
		require.NoError(w.t, err)
		if strings.Contains(text, strings.Split(string(key), "\n")[1]) {
			names = append(names, filepath.Base(file))
		}
	}
	return names
}

var base64Run = regexp.MustCompile(`[A-Za-z0-9+/]{100,}=*`)

// decodeNested appends all layers of base64 and gzip. A chart's file is four layers deep in a release's Secret.
func decodeNested(text string) string {
	layers := []string{text}
	for _, encoded := range base64Run.FindAllString(text, -1) {
		data, _ := base64.StdEncoding.DecodeString(encoded)
		if r, err := gzip.NewReader(bytes.NewReader(data)); err == nil {
			data, _ = io.ReadAll(r)
		}
		layers = append(layers, decodeNested(string(data)))
	}
	return strings.Join(layers, "\n")
}

// keysInChartDir leaves keys in deploy/pki, the default of `isthmus pki`, and in other places.
const keysInChartDir = `
isthmus pki init --clusterset prod --dir pki; isthmus pki issue --cluster west; isthmus pki issue --cluster east
isthmus pki init --clusterset prod --dir new
isthmus pki secrets --cluster east >overlays/cluster/secrets.yaml
isthmus pki secrets --cluster east | tee partner.yaml vendor.yaml vault.yaml values-east.yaml Customer.yaml >secrets.yaml
cp pki/ca.key ca-key.pem; cp pki/ca.key templates/_key.pem
tar -czf isthmus-0.0.1.tgz pki`

// TestReadmeHelmUploadsNoKeys follows README.md, and searches all objects of the cluster for keys.
func TestReadmeHelmUploadsNoKeys(t *testing.T) {
	t.Parallel()
	tool(t, "helm")
	w := newWorkstation(t)
	c := kubetest.Start(t)
	w.env = append(w.env, "KUBECONFIG="+newKubectl(t, c).kubeconfig)
	steps := installCommands(t) // 2 and 3 wait for a load balancer
	install := documented(t, "README.md", "kubectl -n isthmus set selector|helm install")
	requireOnlyLocalKeys := func() {
		t.Helper()
		text, err := json.Marshal(listObjects(t, c, metav1.ListOptions{}))
		require.NoError(t, err)
		require.Contains(t, string(text), "sh.helm.release.v1.isthmus.v1")
		require.Equal(t, []string{"west-agent.key", "west-tunnel.key", "west-watcher.key"}, slices.Sorted(slices.Values(w.keysIn(string(text)))))
	}
	w.do(slices.Concat(documented(t, "README.md", "isthmus pki (?:init|issue)"), []string{steps[0], steps[3], steps[4]}, install)...)
	requireOnlyLocalKeys()

	w.do(keysInChartDir, "helm upgrade isthmus . -n isthmus")
	requireOnlyLocalKeys()

	if need.FullSize() { // jq takes seconds to decode each revision
		check := keySearch(t)
		require.Empty(t, w.do(check...))

		// The check finds a release of a chart without these protections, also after the next upgrade.
		w.do("mv .helmignore templates/checks.yaml templates/NOTES.txt ~; echo /crds >.helmignore; helm upgrade isthmus . -n isthmus",
			"mv ~/.helmignore .; mv ~/checks.yaml ~/NOTES.txt templates; helm upgrade isthmus . -n isthmus")
		found := w.do(check...)
		require.Contains(t, found, "revision 3: pki/ca.key\n")
		require.Contains(t, found, "revision 3: partner.yaml\n")
	}

	const proxy = "helm upgrade isthmus . -n isthmus --reuse-values --set 'tunnel.extraEnv[0].name=HTTPS_PROXY,tunnel.extraEnv[0].value="
	require.Contains(t, w.do(proxy+"http://me:secret@proxy:3128'"), "Warning: tunnel.extraEnv puts the password of HTTPS_PROXY")
	require.NotContains(t, w.do(proxy+"http://me@proxy:3128'"), "Warning: tunnel")
	const private = "helm upgrade isthmus . -n isthmus --reuse-values --set 'via={hub=hub.example.net:443},proxy.url="
	require.Contains(t, w.do(private+"http://me:secret@proxy:3128'"), "Warning: proxy.url has a password")
	require.NotContains(t, w.do(private+"http://me@proxy:3128'"), "Warning: proxy.url")
}

// keySearch returns the command in SECURITY.md that finds keys in Helm's Secrets.
func keySearch(t *testing.T) []string {
	t.Helper()
	return documented(t, filepath.Join("..", "SECURITY.md"), "kubectl -n isthmus get secrets")
}

// TestKeySearchFindsOnlyKeys uses a chart of three files. At full size, TestReadmeHelmUploadsNoKeys searches the real one.
func TestKeySearchFindsOnlyKeys(t *testing.T) {
	t.Parallel()
	tool(t, "helm")
	w := newWorkstation(t)
	w.env = append(w.env, "KUBECONFIG="+newKubectl(t, kubetest.Start(t)).kubeconfig)
	w.do("mkdir ~/small; cp Chart.yaml ~/small; isthmus pki init --clusterset prod --dir ~/small/pki",
		"helm install isthmus ~/small -n isthmus --create-namespace "+unvalidated)
	require.Equal(t, "revision 1: pki/ca.key\n", w.do(keySearch(t)...))
}

func TestHelmPackageHasNoKeys(t *testing.T) {
	t.Parallel()
	tool(t, "helm")
	w := newWorkstation(t)
	w.do(keysInChartDir, "helm package . -d ~/out",
		"helm template ~/out/*.tgz --kube-version 1.36.0 --set clusterset=prod,cluster=west,"+withoutOptions)
	packaged, err := loader.Load(strings.TrimSpace(w.do("ls ~/out/*.tgz")))
	require.NoError(t, err)
	var text strings.Builder
	for _, file := range packaged.Raw {
		text.WriteString(base64.StdEncoding.EncodeToString(file.Data) + "\n")
	}
	require.Empty(t, w.keysIn(text.String()))

	w.do("isthmus pki secrets --dir pki --cluster west", "kustomize build overlays/cluster") // still work with keys in deploy/pki
}

func TestChartRefusesKeys(t *testing.T) {
	t.Parallel()
	tool(t, "helm")
	w := newWorkstation(t)
	w.do("isthmus pki init --clusterset prod --dir pki; isthmus pki issue --cluster west")
	for name, command := range map[string]string{
		"root.txt":            "cat pki/ca.crt pki/ca.key",
		"base/west.yaml":      "isthmus pki secrets --cluster west",
		"overlays/offset-one": "(printf x; cat pki/ca.key) | base64",
		"overlays/offset-two": "(printf xx; cat pki/ca.key) | base64",
		"backup":              "tar -cz pki",
	} {
		w.do(command + " >" + name)
		out, err := w.try("helm template . --kube-version 1.36.0 --set clusterset=prod,cluster=west," + withoutOptions)
		require.Error(t, err, name)
		require.Contains(t, out, name+" contains a private key")
		require.Empty(t, w.keysIn(out), name)
		w.do("rm " + name)
	}
}
