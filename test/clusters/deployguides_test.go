package clusters

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// TestDNSGuides installs with kustomize, and runs the alternatives to step 9 of deploy/README.md. Isthmus replaces the cluster DNS in east.
// West forwards the zone in one way after the other.
func TestDNSGuides(t *testing.T) {
	need.Program(t, "jq")
	t.Setenv(oneNodeEnv, "1")
	o, _ := startReader(t)
	west, east := o.clusters[0], o.clusters[1]
	o.createOverlays(t)
	reference := manual(readSource(t, "docs/operation-reference.md"))

	o.edit(t, "overlays/west/kustomization.yaml", "components:\n", "components:\n  - ../../components/dns-forwarder\n")
	require.NoError(t, o.runSteps(west, o.steps.rest[0]))
	west.apply(t, o.renderManifest(west, client))
	east.apply(t, o.renderManifest(east, client))
	require.NoError(t, o.runSteps(east, o.manual.commands(t, "### Verify the installation")[0]))

	o.edit(t, "overlays/east/kustomization.yaml", "[../../base]", "[../main-dns]")
	require.NoError(t, o.runSteps(east, reference.commands(t, "### Replace the cluster DNS")...))
	east.awaitNone(t, "-n kube-system get pods -l k8s-app=kube-dns,app.kubernetes.io/name!=isthmus-dns")
	east.awaitCurl(t, "http://echo.demo.global", "Name: east")
	east.awaitCurl(t, "http://echo.demo.svc.cluster.local", "Name: east")
	o.logDuration(t, "replaced the cluster DNS")

	west.awaitRollout(t, "isthmus", "deployment/isthmus-dns-forwarder")
	west.restartCoreDNS(t)
	west.awaitCurl(t, "http://echo.demo.global", "Name: east")
	require.NoError(t, o.runSteps(west, o.manual.commands(t, "### Remove DNS forwarding")...))
	west.awaitNoForwarding(t)
	west.kubectl(t, "-n isthmus delete deployment isthmus-dns-forwarder --cascade=foreground") // it must not undo the manual edits
	o.logDuration(t, "the controller has removed its forwarding")

	o.forwardManually(t, west, reference)
}

// createOverlays runs deploy/README.md up to step 6.
func (f *fleet) createOverlays(t *testing.T) {
	f.steps = readSteps(t, f.manual)
	f.copyDeployDir(t)
	f.followFirstSteps(t)
	each(t, f.clusters, func(c *cluster) error { return f.runSteps(c, slices.Concat(f.steps.secrets, f.steps.overlay)...) })
}

// fakeAWS stands in for the EKS add-on, which copies the Corefile from its configuration to the ConfigMap.
const fakeAWS = `aws() {
  while [ "$1" != --configuration-values ]; do shift; done
  kubectl -n kube-system patch configmap coredns -p "$(jq '{data: {Corefile: .corefile}}' "${2#file://}")"
}`

// mountCustomConfig gives CoreDNS the ConfigMap that it has on AKS and k3s.
const mountCustomConfig = `
spec:
  template:
    spec:
      containers: [{name: coredns, volumeMounts: [{name: custom, mountPath: /etc/custom}]}]
      volumes: [{name: custom, configMap: {name: coredns-custom, optional: true}}]
`

// forwardManually runs the commands for managed platforms, in a cluster that does not forward the zone yet.
func (f *fleet) forwardManually(t *testing.T, c *cluster, reference manual) {
	const heading = "### Forward the zone manually"
	address := reference.commands(t, heading)[0]
	blocks := pageSteps(readSection(t, "docs/operation-reference.md", heading))
	require.Len(t, blocks, 3)
	eks, gke, aks := blocks[0].script, blocks[1].script, blocks[2].script

	c.setCorefile(t, c.corefile(t)+"\nimport /etc/custom/*.server\n")
	c.kubectl(t, "-n kube-system patch deployment coredns -p '"+mountCustomConfig+"'")
	c.awaitRollout(t, "kube-system", "deployment/coredns")
	require.NoError(t, f.runSteps(c, address, aks))
	c.awaitRollout(t, "kube-system", "deployment/coredns")
	c.awaitCurl(t, "http://echo.demo.global", "Name: east")

	_, removal, found := strings.Cut(readSource(t, "deploy/stub/aks.yaml"), "# To remove it: ")
	require.True(t, found)
	removal, _, _ = strings.Cut(removal, "\napiVersion:")
	require.NoError(t, f.runSteps(c, strings.ReplaceAll(removal, "\n#", "\n")))
	c.awaitNoForwarding(t)

	require.NoError(t, f.runSteps(c, fakeAWS, address, eks))
	c.restartCoreDNS(t)
	c.awaitCurl(t, "http://echo.demo.global", "Name: east")

	// If corefile.sh refuses the address, aws must not get the file of the previous run.
	require.NoError(t, f.runSteps(c, "aws() { test ! -e coredns-eks.json; }", "DNS=None", eks))

	// The rig has no kube-dns that would read the stub domain.
	require.NoError(t, f.runSteps(c, address, gke))
	want := fmt.Sprintf(`{"global": [%q]}`, c.service(t, "isthmus", "isthmus-dns").Spec.ClusterIP)
	require.JSONEq(t, want, c.kubectl(t, "-n kube-system get configmap kube-dns -o jsonpath={.data.stubDomains}"))
}

// restartCoreDNS replaces the wait for a reload, which takes up to two minutes.
func (c *cluster) restartCoreDNS(t *testing.T) {
	t.Helper()
	c.kubectl(t, "-n kube-system delete pods -l k8s-app=kube-dns --now")
}

// awaitNoForwarding checks that the cluster DNS resolves ordinary names, and leaves the zone to the rig's upstream name server,
// which answers 192.0.2.1 to everything.
func (c *cluster) awaitNoForwarding(t *testing.T) {
	t.Helper()
	c.restartCoreDNS(t)
	c.awaitDNS(t, "kubernetes.default.svc.cluster.local", "10.96.0.1")
	c.awaitDNS(t, "echo.demo.global", "192.0.2.1")
}

// TestFleetGuide runs the commands of deploy/examples/fleet/README.md: west joins east, and is removed again.
func TestFleetGuide(t *testing.T) {
	helm := filepath.Join(need.Path(t, "ISTHMUS_DEPLOY_TOOLS", "deploy-tools"), "helm")
	need.Path(t, recipesEnv, "recipes")
	o, run := startReader(t)
	west, east := o.clusters[0], o.clusters[1]
	o.copyDeployDir(t)
	o.run(t, "connect --context east --image "+o.images.product)
	require.NoError(t, o.runSteps(east, o.manual.commands(t, "### Verify the installation")[0]))

	west.useHelm(t, helm)
	west.apply(t, o.renderManifest(west, client))
	west.startCertManager(t)
	vault, login := startEmptyVault(t, west)

	placeholders := strings.NewReplacer("~/.config", o.root, "https://oidc.example.net/west", west.serveOIDCDiscovery(t))
	g := guide{t, "deploy/examples/fleet/README.md", func(script string) (string, error) {
		return west.shell(o.dir, login+placeholders.Replace(script), "")
	}}

	// With the default grace period, deleting the tunnel takes minutes.
	values := fleetValues(t, vault, east, east)
	values = replace(t, values, "tunnel: {enabled: true}", "tunnel: {enabled: true, graceSeconds: 10}")
	require.NoError(t, os.WriteFile(filepath.Join(o.dir, "values.yaml"), []byte(values), 0o600))

	blocks := listedSteps(readSource(t, g.file))
	require.Len(t, blocks, 5)
	install, restoreDNS, uninstall := blocks[:3], blocks[3], blocks[4]

	g.follow(install...)
	west.awaitRollout(t, "isthmus", "deployment/isthmus-dns-forwarder")
	west.restartCoreDNS(t)
	west.awaitCurl(t, "http://echo.demo.global", "Name: east")
	guide{t, "docs/connect.md", run}.followSection("## Check the connection", 2)
	o.logDuration(t, "joined")

	g.follow(restoreDNS)
	west.awaitNoForwarding(t)

	g.follow(uninstall)
	west.awaitNone(t, "get namespaces,clusterroles,clusterrolebindings -l app.kubernetes.io/part-of=isthmus")
	west.awaitDNS(t, "kubernetes.default.svc.cluster.local", "10.96.0.1")
}
