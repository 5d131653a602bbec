package clusters

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// replacement has the clusters of "Replace a cluster". Clients in east use a Service that only west and green export.
type replacement struct {
	shop
	green *cluster
}

const replacedURL = "http://orders.shop.global."

// TestReplaceCluster follows both procedures under load. The control is a plain Service in the clients' cluster.
func TestReplaceCluster(t *testing.T) {
	if os.Getenv(kubeconfigsEnv) != "" {
		t.Skip("it needs clusters of its own")
	}
	t.Setenv(clustersEnv, "3")
	t.Setenv(oneNodeEnv, "1")
	t.Setenv(keepEnv, "")
	f := start(t, "1.12.1")
	f.clusters[2].name = "green"
	r := replacement{shop{newOperator(t, f), f.clusters[0], f.clusters[1]}, f.clusters[2]}
	r.west.apply(t, f.renderManifest(r.west, tcpOrders(t)))
	r.east.apply(t, f.renderManifest(r.east, replace(t, orders, `export: "true"`, `export: "false"`)))
	r.run(t, "connect --context west --context east --image "+f.images.product)

	control := f.startLoad(t, r.east, "clients", ordersURL)
	control.awaitOnly(t, "east")
	began := time.Now()
	f.logDuration(t, "installed")

	t.Run("SameName", r.testSameName)
	f.logDuration(t, "same name")
	t.Run("NewName", r.testNewName)
	control.requireNoErrors(t, began)
}

// tcpOrders omits the UDP port, for which `isthmus failover check` would exit with "not tested".
func tcpOrders(t *testing.T) string {
	return replace(t, orders, "    - {name: udp, port: 53, targetPort: 8080, protocol: UDP}\n", "")
}

// script runs the commands of a page.
func (r replacement) script(text string) (string, error) {
	environment := fmt.Sprintf("exec 2>&1; export KUBECONFIG=%s XDG_CONFIG_HOME=%s IMAGE=%s\n", r.kubeconfig, r.root, r.images.product)
	return r.east.shell("", environment+text, "")
}

// testSameName makes green a twin of west, and ends with the name in west.
func (r replacement) testSameName(t *testing.T) {
	steps := listedSteps(readSection(t, "docs/replace-and-restore.md", "### With the same name"))
	require.Len(t, steps, 3)
	check, handOver, back := steps[0], steps[1], steps[2]

	clients := r.startLoad(t, r.east, "clients", replacedURL)
	clients.awaitOnly(t, "west")
	began := time.Now()
	r.green.apply(t, r.renderManifest(r.green, tcpOrders(t)))
	r.installTwin(t)
	check.await(t, r.script)
	r.awaitReport(t, "status --context west", "waits for the name west")
	time.Sleep(25 * time.Second) // with the next wait, longer than a twin waits for a silent cluster
	for from := range clients.requireNoErrors(t, began) {
		require.Contains(t, from, "west")
	}

	for range 3 {
		r.switchTo(t, "green", handOver, clients)
		require.Contains(t, r.run(t, "retire west --context green --yes"), "stays with")
		r.switchTo(t, "west", back, clients)
	}

	// Neither a repeated command nor the removal of the waiting cluster touches the one that has the name.
	began = time.Now()
	clients = r.startLoad(t, r.east, "clients", replacedURL) // without connections to green
	back.follow(t, r.script)
	r.awaitReport(t, "status --context green", "cluster name is taken")
	require.NotContains(t, r.run(t, "disconnect --context green --dry-run"), "isthmus retire")
	r.runIn(t, r.green, "helm uninstall isthmus -n isthmus && kubectl delete namespace isthmus")
	clients.requireNoErrors(t, began)
}

func (r replacement) installTwin(t *testing.T) {
	r.green.useHelm(t, filepath.Join(need.Path(t, "ISTHMUS_DEPLOY_TOOLS", "deploy-tools"), "helm"))
	repository, tag, _ := strings.Cut(r.images.product, ":")
	uid := r.west.kubectl(t, "get namespace kube-system -o jsonpath={.metadata.uid}")
	seed := r.east.awaitBalancerAddress(t, "isthmus", "isthmus-gossip")
	out, _ := r.script("isthmus status --context east -o json") // a problem leaves the output valid
	var status api.Status
	require.NoError(t, json.NewDecoder(strings.NewReader(out)).Decode(&status), out)

	values := fmt.Sprintf(`{clusterset: %q, cluster: west, uid: %q, gossip: {join: ["%s:7946"]}, image: {repository: %q, tag: %q}, %s}`,
		status.Clusterset, uid, seed, repository, tag, shortGrace)
	r.runIn(t, r.green, fmt.Sprintf(`kubectl create namespace isthmus
isthmus pki secrets --dir "$XDG_CONFIG_HOME/isthmus" --cluster west | kubectl apply --server-side -f -
echo '%s' | helm install isthmus %s -n isthmus -f -`, values, deployDir))
}

// switchTo hands the name to a cluster, and checks that errors end within 10 s of the command's start.
func (r replacement) switchTo(t *testing.T, context string, step pageStep, clients load) {
	r.awaitReport(t, "status --context "+context, "cluster name is taken")
	began := time.Now()
	step.follow(t, r.script)
	time.Sleep(20 * time.Second)

	var last time.Duration
	replies := clients.replies(t, began)
	assert.Greater(t, countReplies(replies)["0/new "+context], 50)
	for _, reply := range replies {
		isNewElsewhere := strings.HasPrefix(reply.from, "0/new ") && reply.from != "0/new "+context // open connections may stay
		if isNewElsewhere || strings.Contains(reply.from, "error") {
			last = max(last, reply.sent.Sub(began))
		}
	}
	t.Logf("to %s: the last wrong result came after %s: %.1000s", context, last, fmt.Sprint(countReplies(replies)))
	assert.Less(t, last, 10*time.Second)
}

func (r replacement) testNewName(t *testing.T) {
	steps := listedSteps(readSection(t, "docs/replace-and-restore.md", "### With a new name"))
	require.Len(t, steps, 4)
	add, drain, back, remove := steps[0], steps[1], steps[2], steps[3]

	clients := r.startLoad(t, r.east, "load", replacedURL)
	clients.awaitOnly(t, "west")
	began := time.Now()
	add.follow(t, r.script)
	r.green.apply(t, r.renderManifest(r.green, tcpOrders(t)))
	r.green.awaitRollout(t, "shop", "deployment/orders")
	r.awaitReport(t, "explain orders.shop --context east", `(?m)^green +in `)

	drain.follow(t, r.script)
	clients.awaitOnly(t, "green")
	back.follow(t, r.script)
	clients.awaitOnly(t, "west")

	r.run(t, "undrain green")
	drain.follow(t, r.script)
	clients.awaitOnly(t, "green")
	remove.follow(t, r.script)
	clients.requireNoErrors(t, began)
}
