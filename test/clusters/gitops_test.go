package clusters

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// recipesEnv names the directory in which `make recipes` installs its servers.
const recipesEnv = "ISTHMUS_RECIPES"

// TestFleetFromGit follows deploy/examples/fleet/README.md: a third cluster joins two others by
// `helm template | kubectl apply` alone.
func TestFleetFromGit(t *testing.T) {
	if os.Getenv(kubeconfigsEnv) != "" {
		t.Skip("it needs clusters of its own")
	}
	need.Path(t, recipesEnv, "recipes")
	t.Setenv(clustersEnv, "3")
	t.Setenv(keepEnv, "")
	f := start(t, "1.12.1")
	o := newOperator(t, f)
	west, east, central := f.clusters[0], f.clusters[1], f.clusters[2]
	for _, c := range f.clusters {
		c.apply(t, f.renderManifest(c, client))
	}
	east.apply(t, f.renderManifest(east, web))
	east.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	o.run(t, "connect --context west --context east --image "+f.images.product)
	generations := func() string {
		const list = "-n isthmus get deployments,daemonsets -o jsonpath={..metadata.generation}"
		return west.kubectl(t, list) + east.kubectl(t, list)
	}
	before := generations()

	vault := startVault(t, central, filepath.Join(o.root, "isthmus"))
	central.startCertManager(t)
	values := filepath.Join(t.TempDir(), "values.yaml")
	require.NoError(t, os.WriteFile(values, []byte(fleetValues(t, vault, west, east)), 0o600))
	corefile := central.corefile(t)
	central.pipeChart(t, values, "", "apply")
	central.awaitCurl(t, "http://web.demo.global", "Name: east")
	require.Equal(t, before, generations(), "the others have not changed")
	f.logDuration(t, "joined from Git")

	central.apply(t, `
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: forged, namespace: isthmus}
spec: {secretName: forged, commonName: central watcher, issuerRef: {name: isthmus}, uris: ["spiffe://prod/cluster/west/watcher"],
  privateKey: {algorithm: ECDSA, size: 384}}`)
	awaitOutput(t, "URI Subject Alternative Names were provided via CSR which are not valid for this role", func() (string, error) {
		return central.shell("", "kubectl -n isthmus get certificaterequests -o yaml", "")
	})

	central.awaitRollout(t, "isthmus", "deployment/isthmus-dns-forwarder")
	central.setCorefile(t, corefile)
	central.restartCoreDNS(t)
	awaitOutput(t, "global:53", func() (string, error) { return central.corefile(t), nil })
	central.awaitCurl(t, "http://web.demo.global", "Name: east")
	f.logDuration(t, "names are back after a reset of the Corefile")

	central.pipeChart(t, values, "--set dnsForwarding.remove=true", "apply")
	central.awaitRollout(t, "isthmus", "deployment/isthmus-dns-forwarder")
	require.Equal(t, corefile, central.corefile(t))

	central.pipeChart(t, values, "", "delete --ignore-not-found --wait=false") // the tunnel's Pods take minutes to end
	central.kubectl(t, "-n isthmus wait --for=delete pods -l app.kubernetes.io/name=isthmus-watcher --timeout=2m")
	require.Equal(t, corefile, central.corefile(t))
	require.Contains(t, o.run(t, "retire central --context west --yes"), "retired")
}

// fleetValues returns those of the example, for a Vault and two clusters to join.
func fleetValues(t *testing.T, vault string, first, second *cluster) string {
	text, err := os.ReadFile(filepath.Join(deployDir, "examples/fleet/values.yaml"))
	require.NoError(t, err)
	return replace(t, string(text), "https://vault.example.net:8200", vault, "registry.example.com", "rig.local", "v0.1.0", `"1"`,
		"west.example.net", first.awaitBalancerAddress(t, "isthmus", "isthmus-gossip"),
		"east.example.net", second.awaitBalancerAddress(t, "isthmus", "isthmus-gossip"))
}

// pipeChart gives kubectl what `helm template` prints for a file of values.
func (c *cluster) pipeChart(t *testing.T, values, flags, verb string) {
	const line = "%s/helm template isthmus %s -n isthmus -f %s --set cluster=%s --kube-version 1.34 %s | kubectl %s -f -"
	_, err := c.shell("", fmt.Sprintf(line, os.Getenv("ISTHMUS_DEPLOY_TOOLS"), deployDir, values, c.name, flags, verb), "")
	require.NoError(t, err)
}

// startCertManager runs cert-manager's controller beside the cluster.
func (c *cluster) startCertManager(t *testing.T) {
	crds, err := filepath.Glob(filepath.Join(os.Getenv("ISTHMUS_DEPLOY_TOOLS"), "crds", "cert-manager.io_*"))
	require.NoError(t, err)
	c.kubectl(t, "apply --server-side -f "+strings.Join(crds, ","))
	c.kubectl(t, "wait --for=condition=Established crd --all")
	testcluster.Program(t, t.TempDir(), "cert-manager", os.Getenv("ISTHMUS_CERT_MANAGER"), "-kubeconfig", c.kubeconfig).Start()
}
