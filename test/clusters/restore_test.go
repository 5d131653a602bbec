package clusters

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

// recovery is two connected clusters, whose clients each use a Service of the other.
type recovery struct {
	shop
	shell func(script string) (string, error)
	loads []load // the first URL of each is the control, a local Service
}

// TestBackupAndRestore follows docs/backup.md.
func TestBackupAndRestore(t *testing.T) {
	r := startRecovery(t)
	r.install(t, r.operator, r.images.product)

	t.Run("LostCA", r.testLostCA)
	t.Run("Namespace", r.testRestoredNamespace)
	t.Run("Etcd", r.testRestoredEtcd)
}

// startRecovery starts the clusters with their Services, but without Isthmus.
func startRecovery(t *testing.T) *recovery {
	t.Setenv(oneNodeEnv, "1")
	o, run := startReader(t)
	r := &recovery{shop: shop{o, o.clusters[0], o.clusters[1]}, shell: run}
	r.west.apply(t, o.renderManifest(r.west, orders))
	r.east.kubectl(t, "create namespace shop")
	pageStep{script: `sed s/west/east/ deploy/examples/echo.yaml | kubectl --context east apply -f -
kubectl --context east -n demo annotate service echo isthmus.dev/balance=request`}.follow(t, run)
	return r
}

// install connects the clusters with an operator's CLI and an image, and starts the clients.
func (r *recovery) install(t *testing.T, by *operator, image string) {
	values := filepath.Join(r.dir, "values.yaml")
	require.NoError(t, os.WriteFile(values, []byte(shortGrace), 0o600))
	by.run(t, "connect --context west --context east --image "+image+" --values "+values)

	// A client repeats no POST. Connections to orders are reset with the old CA, as the page says, and a client then repeats its GET.
	r.loads = []load{
		r.startLoad(t, r.west, "clients", "POST:"+ordersURL, "POST:http://echo.demo.global."),
		r.startLoad(t, r.east, "clients", "http://echo.demo.svc.cluster.local.", "http://orders.shop.global."),
	}
	r.awaitHealthy(t, time.Now())
	r.logDuration(t, "connected")
}

// rotationSteps returns the steps of "Rotate the root CA", with the test's configuration directory.
func rotationSteps(t *testing.T) []pageStep {
	const directories = "PKI=~/.config/isthmus NEW=~/.config/isthmus-new\n"
	section := readSection(t, "docs/certificates.md", "## Rotate the root CA")
	require.Contains(t, section, directories)

	steps := listedSteps(section)
	require.Len(t, steps, 5)
	for i := range steps {
		steps[i].script = replace(t, directories, "~/.config", "$XDG_CONFIG_HOME") + steps[i].script
	}
	return steps
}

func (r *recovery) testLostCA(t *testing.T) {
	began := time.Now()
	dir := filepath.Join(r.root, "isthmus")
	lost := dir + "-lost"
	require.NoError(t, os.Rename(dir, lost))
	r.runExpectingError(t, "pki secrets --cluster west --dir "+dir, pki.LostCAHint)
	connectWith := "connect --context west --context east --image " + r.images.product + " --pki "

	steps := rotationSteps(t)
	steps[0].follow(t, r.shell)
	r.runExpectingError(t, connectWith+dir+"-new", "does not trust the root CA", pki.LostCAHint)
	r.changeSecrets(t, steps[1])
	r.runExpectingError(t, connectWith+lost, "finish the rotation first")
	r.changeSecrets(t, steps[2])
	time.Sleep(30 * time.Second) // of the two minutes: until requests have left the streams of the old links
	r.changeSecrets(t, steps[3])
	steps[4].follow(t, r.shell)
	r.runExpectingError(t, connectWith+lost, "does not trust the root CA")

	r.followSection(t, "## Replace a lost CA")
	for _, name := range []string{"clusters.yaml", "west-security.yaml", "east-security.yaml"} {
		want, err := os.ReadFile(filepath.Join(lost, name))
		require.NoError(t, err)
		got, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Equal(t, string(want), string(got), name)
	}

	r.requireNoLoss(t, began)
}

// requireNoLoss waits until the clusters are healthy, and checks that no request has failed since a time.
func (r *recovery) requireNoLoss(t *testing.T, since time.Time) {
	t.Helper()
	r.awaitHealthy(t, since)
	for _, l := range r.loads {
		for _, got := range l.replies(t, since) {
			require.NotContains(t, got.from, "error", "in %s after %s", l.name, got.sent.Sub(since))
		}
	}
}

// changeSecrets follows a step. Instead of the page's two minutes, it then waits until all Pods have loaded their Secrets.
func (r *recovery) changeSecrets(t *testing.T, step pageStep) {
	began := time.Now()
	step.follow(t, r.shell)
	for _, c := range r.clusters { // a change of its Pod makes a kubelet update the files at once
		c.kubectl(t, fmt.Sprint("-n isthmus annotate pods --all --overwrite refresh=", began.UnixNano()))
	}

	for _, c := range r.clusters {
		pods, err := c.pods(t.Context(), "isthmus", "app.kubernetes.io/name in (isthmus-watcher,isthmus-agent,isthmus-tunnel)")
		require.NoError(t, err)
		require.NotEmpty(t, pods)
		for _, pod := range pods {
			awaitOutput(t, "certificate files reloaded", func() (string, error) {
				text, err := c.log(t.Context(), "isthmus", pod.Name, began)
				return pod.Name + ": " + string(text), err
			})
		}
	}
	time.Sleep(5 * time.Second) // for new links, and so that the next step does not find these lines
}

func (r *recovery) testRestoredNamespace(t *testing.T) {
	began := time.Now()
	oldAddress := r.west.awaitBalancerAddress(t, "isthmus", "isthmus-gossip")
	backup := r.west.backUpIsthmus(t)

	r.west.kubectl(t, "delete namespace isthmus --timeout="+waitTimeout.String())

	// The rig would give out the same address again.
	r.west.kubectl(t, "-n default create service loadbalancer placeholder --tcp=80")
	require.Equal(t, oldAddress, r.west.awaitBalancerAddress(t, "default", "placeholder"))

	r.west.apply(t, readSource(t, "deploy/base/namespace.yaml"))
	_, err := r.west.shell("", "kubectl -n isthmus create -f -", backup)
	require.NoError(t, err)
	const problem = "the cluster DNS does not forward to the agents"
	require.Contains(t, readSection(t, "docs/backup.md", "## Restore the namespace"), problem)
	pageStep{script: "isthmus status --context west || true", shown: problem}.await(t, r.shell)

	r.followSection(t, "## Restore the namespace")
	values := r.east.kubectl(t, `-n isthmus get configmap isthmus-values -o jsonpath='{.data.values\.yaml}'`)
	require.Contains(t, values, r.west.awaitBalancerAddress(t, "isthmus", "isthmus-gossip"))
	r.east.awaitIsthmus(t) // its watchers restart with the new address
	r.awaitHealthy(t, began)
}

// backUpIsthmus returns the namespace's objects as Velero restores them: without uids, owners, status and allocated addresses.
func (c *cluster) backUpIsthmus(t *testing.T) string {
	const kinds = "serviceaccounts,secrets,configmaps,roles,rolebindings,services,endpointslices,networkpolicies,leases," +
		"poddisruptionbudgets,deployments,daemonsets"
	var list unstructured.UnstructuredList
	require.NoError(t, list.UnmarshalJSON([]byte(c.kubectl(t, "-n isthmus get -o json "+kinds))))
	list.Items = slices.DeleteFunc(list.Items, func(o unstructured.Unstructured) bool { // Kubernetes creates these itself
		return o.GetName() == "default" || o.GetName() == "kube-root-ca.crt" ||
			o.GetLabels()[discoveryv1.LabelManagedBy] == "endpointslice-controller.k8s.io"
	})

	for _, o := range list.Items {
		o.Object["metadata"] = map[string]any{"name": o.GetName(), "labels": o.GetLabels(), "annotations": o.GetAnnotations()}
		delete(o.Object, "status")
		spec, _ := o.Object["spec"].(map[string]any)
		if o.GetKind() != "Service" || spec["clusterIP"] == "None" {
			continue
		}
		for _, field := range []string{"clusterIP", "clusterIPs", "healthCheckNodePort"} {
			delete(spec, field)
		}
		for _, port := range spec["ports"].([]any) {
			delete(port.(map[string]any), "nodePort")
		}
	}

	text, err := list.MarshalJSON()
	require.NoError(t, err)
	return string(text)
}

func (r *recovery) testRestoredEtcd(t *testing.T) {
	began := time.Now()
	r.rig.mustRun(t, "save-etcd", "1")
	r.run(t, "drain west")
	r.awaitDrained(t, true)

	r.rig.mustRun(t, "restore-etcd", "1")
	r.awaitDrained(t, false)
	r.followSection(t, "## Restore etcd")
	r.awaitDrained(t, true)

	r.run(t, "undrain west")
	r.awaitDrained(t, false)
	r.awaitHealthy(t, began)
}

// awaitDrained waits until east knows whether west is drained.
func (r *recovery) awaitDrained(t *testing.T, want bool) {
	t.Helper()
	await(t, waitTimeout, func() error {
		time.Sleep(time.Second)
		out, err := r.shell("isthmus list --context east")
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		if !strings.Contains(out, "orders") || strings.Contains(out, " drained") != want {
			return fmt.Errorf("want orders with drained=%t, got %s", want, out)
		}
		return nil
	})
}

// followSection runs the only block of commands under a heading.
func (r *recovery) followSection(t *testing.T, heading string) {
	steps := pageSteps(readSection(t, "docs/backup.md", heading))
	require.Len(t, steps, 1)
	steps[0].follow(t, r.shell)
}

// awaitHealthy waits until no cluster reports a problem and no request fails. It logs what the clients have got since a time.
func (r *recovery) awaitHealthy(t *testing.T, since time.Time) {
	t.Helper()
	for _, c := range r.clusters {
		r.run(t, "status --wait 2m --context "+c.name)
	}

	hasFailed := func(got reply) bool { return strings.Contains(got.from, "error") }
	await(t, waitTimeout, func() error {
		began := time.Now()
		time.Sleep(4 * time.Second) // twice the clients' timeout
		for _, l := range r.loads {
			if all := l.replies(t, began); len(all) == 0 || slices.ContainsFunc(all, hasFailed) {
				return fmt.Errorf("clients in %s got %v", l.name, countReplies(all))
			}
		}
		return nil
	})

	for _, l := range r.loads {
		sent, lost := map[string]int{}, map[string]int{}
		for _, got := range l.replies(t, since) {
			url, _, _ := strings.Cut(got.from, "/")
			sent[url]++
			if hasFailed(got) {
				lost[url]++
			}
		}
		t.Logf("in %s, the remote name lost %d of %d requests, the control %d of %d", l.name, lost["1"], sent["1"], lost["0"], sent["0"])
	}
}
