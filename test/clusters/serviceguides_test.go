package clusters

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// TestServiceGuides runs the guides that restrict, export, debug, monitor and publish the tutorial's Service, and make one cluster active.
// A subtest defers the repair of what would break the later ones.
func TestServiceGuides(t *testing.T) {
	o, run := startReader(t)
	tutorial := guide{t, "docs/tutorial.md", run}
	onlyInEast, _, found := strings.Cut(readSource(t, tutorial.file), "\n## 4. ")
	require.True(t, found)

	tutorial.follow(pageSteps(onlyInEast)...)
	t.Run("ClientRules", func(t *testing.T) { followClientRules(guide{t, "docs/access-control.md", run}) })
	t.Run("DenyByDefault", func(t *testing.T) { followDenyByDefault(guide{t, "docs/access-control.md", run}) })
	t.Run("Export", func(t *testing.T) { followExport(guide{t, tutorial.file, run}) })

	tutorial.followSection("## 4. Run the Service in both clusters", 3)
	t.Run("DebugDNS", func(t *testing.T) { followDebugDNS(guide{t, "docs/names.md", run}) })
	t.Run("FailoverCheck", func(t *testing.T) { followFailoverCheck(guide{t, "docs/failover.md", run}) })
	t.Run("Alerts", func(t *testing.T) { followAlerts(guide{t, "docs/operation.md", run}) })
	t.Run("PublishedHost", func(t *testing.T) { followPublishedHost(guide{t, "docs/published-hosts.md", run}, o.fleet) })

	// This is last because it leaves the Service routed.
	t.Run("ActiveCluster", func(t *testing.T) { followActiveCluster(guide{t, "docs/stateful-services.md", run}) })
}

func followClientRules(g guide) {
	defer g.do("kubectl --context east -n demo annotate service echo isthmus.dev/clients-")

	g.await(curlGlobal, "Name: east") // a Pod's first connection may have had no identity
	g.followSection("## Allow specific clients", 7)
	g.await("isthmus explain echo.demo --context east --as west/ads/default", "west/ads/default is allowed in east")
	g.followSection("## Read the access log", 1)
}

// followDenyByDefault uses the tutorial's client, which is not in the Service's namespace.
func followDenyByDefault(g guide) {
	const apply = "isthmus connect --context east --values security.yaml"
	defer func() {
		g.do("echo 'security: {defaultClients: all}' >security.yaml; " + apply)
		g.await(curlGlobal, "Name: east")
	}()

	g.saveYAML("## Deny by default", "security.yaml")
	g.do(apply)
	g.await(curlGlobal+"; isthmus calls --context east", "echo.demo in west default default audited")

	g.do("sed -i 's/auditClients: default/auditClients: none/' security.yaml; " + apply)
	g.await(curlGlobal+" || isthmus calls --context east", "echo.demo in west default default denied")
}

// followExport takes the sections in reverse order, because the tutorial's Service is already exported.
func followExport(g guide) {
	defer func() {
		g.followSection("## Export a Service of your own", 2)
		g.await(curlGlobal, "Name: east")
	}()

	g.followSection("## Stop exporting", 1)
	g.await(curlGlobal+" || true", "Could not resolve host")
}

// followFailoverCheck gives the standby the wrong targetPort, as the page assumes.
func followFailoverCheck(g guide) {
	setTargetPort := func(value string) {
		g.do(`kubectl --context east -n demo patch service echo -p '{"spec": {"ports": [{"port": 80, "targetPort": ` + value + `}]}}'`)
	}
	check := g.steps("## Check a failover", 1)[0]

	g.do("kubectl --context west -n demo annotate service echo isthmus.dev/import=true")
	defer g.do("kubectl --context west -n demo annotate service echo isthmus.dev/import-")

	setTargetPort("8099")
	defer func() {
		setTargetPort(`"http"`)
		g.await(check.script, "echo.demo.svc has a standby")
	}()

	g.follow(check)
}

func followDebugDNS(g guide) {
	steps := g.steps("## Debug DNS with dig and nslookup", 3)
	startPod, queryClusterDNS, queryAgent := steps[0], steps[1], steps[2]

	g.follow(startPod, queryClusterDNS)
	g.await(queryAgent.script, queryClusterDNS.shown)
	g.followSection("### The `_why` record", 1)
}

// followAlerts checks only the objects, because the clusters have the Prometheus Operator's CRDs but no Prometheus.
func followAlerts(g guide) {
	crds := filepath.Join(need.Path(g.t, "ISTHMUS_DEPLOY_TOOLS", "deploy-tools"), "crds")
	for _, resource := range []string{"servicemonitors", "prometheusrules"} {
		g.do("kubectl --context west apply --server-side -f " + filepath.Join(crds, "monitoring.coreos.com_"+resource+".yaml"))
	}
	g.do("kubectl --context west create namespace monitoring")
	g.do("kubectl --context west wait --for=condition=Established crd --all")

	const list = "kubectl --context west -n isthmus get servicemonitors,prometheusrules"
	g.followSection("## Alerts", 2)
	g.await(list+" -l release=NAME", "servicemonitor.monitoring.coreos.com/isthmus-watcher\nprometheusrule.monitoring.coreos.com/isthmus")

	g.do("sed -i s/true/false/ monitoring.yaml; isthmus connect --context west --values monitoring.yaml")
	g.await(list, "No resources found")
}

func followActiveCluster(g guide) {
	g.followSection("### 1. Rank the standby", 1)
	g.followSection("### 2. Set the delays", 1)
	g.followSection("### 3. Route the Service in each cluster", 2)
	g.await(curlOrdinary, "Name: west")

	// A request can fail without a delay too, but not once the watcher knows that the Pod is gone.
	steps := g.steps("### 4. Check that clients wait for a restart", 3)
	stop, request, restart := steps[0], steps[1], steps[2]
	g.follow(stop, request)
	g.await("isthmus status --context west || true", "its clients wait for isthmus.dev/failover-delay")
	request.attempt(g.t, g.run)
	g.follow(restart)
	g.await(curlOrdinary, "Name: west")

	steps = g.steps("### Switch clusters by hand", 2)
	drain, demote := steps[0], steps[1]
	g.follow(drain)
	g.await(curlOrdinary, "Name: east")
	g.follow(demote)
	g.await(explainEcho, "west standby … a cluster with a lower priority number is available")
	g.await(curlOrdinary, "Name: east")

	g.followSection("### Undo", 1)
	g.await(curlOrdinary, "Name: west")
}
