package clusters

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/test/clusters/probe"
	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// operator types isthmus on a machine that knows the clusters by a kubeconfig.
type operator struct {
	*fleet
	program    string
	kubeconfig string // a list of files
	root       string
}

func newOperator(t *testing.T, f *fleet) *operator {
	o := &operator{fleet: f, program: os.Getenv(binaryEnv), root: filepath.Join(f.dir, "root")}
	var files []string
	for _, c := range f.clusters {
		text, err := os.ReadFile(c.kubeconfig)
		require.NoError(t, err)
		file := filepath.Join(f.dir, c.name+".conf") // all of them are called rig
		named := regexp.MustCompile(`(?m)(: |@)rig$`).ReplaceAllString(string(text), "${1}"+c.name)
		require.NoError(t, os.WriteFile(file, []byte(named), 0o600))
		files = append(files, file)
	}
	o.kubeconfig = strings.Join(files, string(os.PathListSeparator))
	return o
}

func (o *operator) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, o.program, args...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+o.kubeconfig, "XDG_CONFIG_HOME="+o.root)
	return cmd
}

// run runs a command line that must succeed.
func (o *operator) run(t *testing.T, line string) string {
	t.Helper()
	t.Log("isthmus " + line)
	out, err := o.command(t.Context(), strings.Fields(line)...).CombinedOutput()
	require.NoError(t, err, "isthmus %s\n%s", line, out)
	return string(out)
}

// runExpectingError runs a command line that must fail.
func (o *operator) runExpectingError(t *testing.T, line string, want ...string) {
	t.Helper()
	out, err := o.command(t.Context(), strings.Fields(line)...).CombinedOutput()
	require.Error(t, err, "isthmus %s\n%s", line, out)
	// Omit the progress before the error. The report of status has no such prefix, and is kept whole.
	message := string(out)[max(0, strings.Index("\n"+string(out), "\nisthmus: ")):]
	t.Logf("isthmus %s\n%s", line, message)
	for _, text := range want {
		require.Contains(t, message, text, "isthmus %s\n%s", line, out)
	}
}

func (c *cluster) corefile(t *testing.T) string {
	t.Helper()
	config, err := c.client.CoreV1().ConfigMaps("kube-system").Get(t.Context(), "coredns", metav1.GetOptions{})
	require.NoError(t, err)
	return config.Data["Corefile"]
}

// ownBlock is an administrator's addition to a Corefile, without a final newline.
const ownBlock = "# ours: the old data centre\ncorp.example:53 {\n    forward . 192.0.2.53\n}   # don't touch"

// TestConnect checks that one command turns clusters into a clusterset, which grows and is upgraded under query load,
// and that clusters are restored when they leave. Another operator connects the fourth cluster, with the previous
// release.
func TestConnect(t *testing.T) {
	if os.Getenv(kubeconfigsEnv) != "" {
		t.Skip("it must be able to break the clusters")
	}
	t.Setenv(clustersEnv, "4")
	t.Setenv(keepEnv, "")
	f := start(t, "1.12.1", "1.10.1", "1.12.1", "1.15.0")
	west, east, central, north := f.clusters[0], f.clusters[1], f.clusters[2], f.clusters[3]
	f.deployDemo(t)
	config, err := west.client.CoreV1().ConfigMaps("kube-system").Get(t.Context(), "coredns", metav1.GetOptions{})
	require.NoError(t, err)
	config.Data["Corefile"] += ownBlock
	_, err = west.client.CoreV1().ConfigMaps("kube-system").Update(t.Context(), config, metav1.UpdateOptions{})
	require.NoError(t, err)
	before := map[*cluster]string{}
	for _, c := range f.clusters {
		before[c] = c.corefile(t)
	}
	for _, c := range f.clusters {
		c.kubectl(t, "-n demo wait --for=condition=Ready pod/client --timeout=2m")
	}
	o := newOperator(t, f)
	wire := f.rig.startCapture(t)
	// No load balancer serves this class.
	values := filepath.Join(f.dir, "values.yaml")
	require.NoError(t, os.WriteFile(values, []byte("gossipService: {loadBalancerClass: example.net/none}\n"), 0o600))
	f.logDuration(t, "prepared")

	t.Run("Errors", func(t *testing.T) { testConnectErrors(t, o) })

	f.began = time.Now()
	t.Log(o.run(t, "connect --context west --context east --values "+values+" --image "+f.images.product))
	east.apply(t, f.renderManifest(east, web))
	east.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	west.awaitCurl(t, "http://web.demo.global", "Name: east")
	f.logDuration(t, "two clusters without load balancers, up to the first request")
	wire.requireEncrypted(t, east.tunnelPort(t))

	dir := t.TempDir()
	o.run(t, "connect --context west --context east --image "+f.images.product+" --dry-run "+dir)
	differences, err := west.shell(dir, "kubectl diff --server-side --force-conflicts --field-manager isthmus-connect -f west/isthmus.yaml", "")
	require.NoError(t, err, "a dry run writes what connect applies: %s", differences)

	add := pageSteps(readSection(t, "docs/connect.md", "### Add a cluster"))
	require.Len(t, add, 1)
	o.run(t, add[0].arguments())
	central.awaitCurl(t, "http://web.demo.global", "Name: east")
	f.logDuration(t, "a third one, with load balancers")
	t.Run("OnlyWest", func(t *testing.T) { testOnlyWest(t, o) })

	// The name is east's, and is not kept for the next try.
	o.runExpectingError(t, "connect --context west --context east=north --image "+f.images.product, "another running cluster is named east", "--context NAME=north")
	invitation := o.invite(t, "partner")
	partner := *o
	partner.root = t.TempDir()
	partner.program = testcluster.Previous(t).Binary()
	released := o.load(t, "rig.local/isthmus:released", partner.program)
	partner.run(t, "connect --context north --invitation "+invitation+" --image "+released)
	north.awaitCurl(t, "http://web.demo.global", "Name: east")
	partner.run(t, "connect --context north --image "+released) // without the CA key
	f.logDuration(t, "a fourth one, by invitation and with the previous release")

	all := "--context west --context east --context central --context north"
	testConnectUpgrade(t, o, all)
	f.logDuration(t, "upgraded")

	require.Equal(t, 12, strings.Count(o.run(t, "test "+all), "a Pod reached http://"), "every cluster reaches every other")
	for _, c := range f.clusters {
		require.True(t, strings.HasPrefix(c.corefile(t), before[c]), "what was there stays: %s", c.corefile(t))
	}
	require.Regexp(t, `demo +web +`, o.run(t, "list --context west"))
	f.logDuration(t, "connectivity tested between all pairs")

	require.Contains(t, o.run(t, "retire south --context west"), "west has no record of south, so it stores no retirement")
	testConnectRebuilt(t, o)
	f.logDuration(t, "rebuilt under its old name")

	o.run(t, "disconnect "+all)
	for _, c := range f.clusters {
		require.Equal(t, before[c], c.corefile(t))
		_, err := c.client.CoreV1().Namespaces().Get(t.Context(), "isthmus", metav1.GetOptions{})
		require.True(t, apierrors.IsNotFound(err))
		require.NotContains(t, c.kubectl(t, "get clusterroles,clusterrolebindings -o name"), "isthmus")
		await(t, waitTimeout, func() error { // the garbage collector's work
			if left := c.kubectl(t, "get services -A -l app.kubernetes.io/managed-by=isthmus -o name"); left != "" {
				return leftoverError(left)
			}
			return nil
		})
	}
	f.logDuration(t, "disconnected")
}

// invite returns the file of an invitation without restrictions. The command's report about each cluster is not part of it.
func (o *operator) invite(t *testing.T, name string) (file string) {
	t.Helper()
	cmd := o.command(t.Context(), "invite", name, "--namespaces", "*", "--allow-all-exports")
	cmd.Stderr = t.Output()
	text, err := cmd.Output()
	require.NoError(t, err)

	file = filepath.Join(o.dir, name+".yaml")
	require.NoError(t, os.WriteFile(file, text, 0o600))
	return file
}

// testConnectRebuilt replaces the lost cluster central with what was north, and after its retirement with the first one again.
func testConnectRebuilt(t *testing.T, o *operator) {
	central, north := o.clusters[2], o.clusters[3]
	o.run(t, "disconnect --context north")
	central.kubectl(t, "delete namespace isthmus")
	time.Sleep(30 * time.Second) // until it counts as unreachable
	text, err := os.ReadFile(filepath.Join(o.dir, "north.conf"))
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, os.WriteFile(file, regexp.MustCompile(`(: |@)north\b`).ReplaceAll(text, []byte("${1}central")), 0o600))
	later := *o
	later.kubeconfig = file + string(os.PathListSeparator) + o.kubeconfig // the first one counts
	require.Contains(t, later.run(t, "connect --context central --context west --image "+o.images.product), "central: cluster was rebuilt")
	north.awaitCurl(t, "http://web.demo.global", "Name: east")
	later.run(t, "disconnect --context central")

	o.run(t, "connect --context central --context west --image "+o.images.product)
	central.awaitCurl(t, "http://web.demo.global", "Name: east")
}

type leftoverError string

func (e leftoverError) Error() string { return "still there: " + string(e) }

// testConnectErrors checks that each error includes its remedy, and that the next run resumes. The slow cases run
// only in make e2e-faults.
func testConnectErrors(t *testing.T, o *operator) {
	both := "connect --context west --context east --image "
	o.runExpectingError(t, "connect --context wst --image a", `no context "wst"`, `did you mean "west"?`)
	o.runExpectingError(t, "connect --context a=west --context b=west --image a", "point to the same cluster")
	o.runExpectingError(t, "connect --context a=west --context a=east --image a", "would both be named a", "--context NAME=")
	o.runExpectingError(t, "connect --context west", "--image is missing")
	o.runExpectingError(t, "test --context west", "the test needs at least two clusters")
	if !full() {
		return
	}
	west := o.clusters[0]

	o.runExpectingError(t, both+"rig.local/none:1", "rig.local/none:1 can't be pulled", "--image")

	west.apply(t, "{apiVersion: v1, kind: ResourceQuota, metadata: {name: none, namespace: isthmus}, spec: {hard: {pods: '0'}}}")
	west.kubectl(t, "-n isthmus delete pods --all --now")
	o.runExpectingError(t, both+o.images.product, "west: the cluster rejects Pods", "exceeded quota", "allow them in the namespaces isthmus")
	west.kubectl(t, "-n isthmus delete quota none")

	o.rig.mustRun(t, "stop-api", "2")
	o.runExpectingError(t, both+o.images.product, "east: API server unreachable", "check that `kubectl get nodes` works")
	o.rig.mustRun(t, "start-api", "2")

	for _, after := range []time.Duration{time.Second, 4 * time.Second, 12 * time.Second} {
		ctx, cancel := context.WithTimeout(t.Context(), after)
		cmd := o.command(ctx, strings.Fields(both+o.images.product)...)
		cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) }
		out, err := cmd.CombinedOutput()
		cancel()
		if err != nil { // it may have been faster
			require.Contains(t, string(out), "interrupted: run the same command again to resume")
		}
	}
	o.run(t, both+o.images.product)

	o.rig.mustRun(t, "partition", "1", "2")
	time.Sleep(31 * time.Second) // until they count as unreachable
	o.runExpectingError(t, "test --context west --context east", "waiting for a heartbeat from", "TCP port 7946 is open between the clusters")
	o.rig.mustRun(t, "heal")
	o.run(t, "disconnect --context west --context east")
}

// load builds an image from a binary and loads it into all clusters.
func (f *fleet) load(t *testing.T, image, program string) string {
	t.Helper()
	archive := filepath.Join(f.dir, "next.tar")
	f.rig.mustRun(t, "image", "-user", "65532", image, archive, program+":/isthmus")
	f.rig.mustRun(t, "load", archive)
	return image
}

// testConnectUpgrade: a second connect brings another image, and no Pod notices.
func testConnectUpgrade(t *testing.T, o *operator, all string) {
	next := o.load(t, "rig.local/isthmus:2", o.program)
	for _, c := range o.clusters {
		agents := c.service(t, "isthmus", "isthmus-dns").Spec.ClusterIP
		c.apply(t, replace(t, o.renderManifest(c, proberManifest), "NAMES", `"web.demo.global."`, "AGENT_ADDRESS", agents))
		c.awaitRollout(t, "demo", "daemonset/ask")
	}
	probers, err := o.probers(t.Context())
	require.NoError(t, err)
	time.Sleep(time.Second)
	begin := time.Now()
	out := o.run(t, "connect "+all+" --image "+next)
	end := time.Now()
	require.Regexp(t, "west: exported Services use the tunnel, unless", out)
	require.Regexp(t, "partner: exported Services use the tunnel, unless", out)
	queries, lost := 0, 0
	for _, a := range probers {
		var answers map[string]bool
		count, unanswered := 0, 0
		await(t, waitTimeout, func() error {
			runs, until, err := a.results(t.Context(), begin)
			if err != nil || until.Before(end) {
				return leftoverError("the log of " + a.pod)
			}
			answers, count, unanswered = map[string]bool{}, 0, 0
			for _, run := range runs {
				count += run.Count
				if strings.HasPrefix(run.Answer, probe.Lost) {
					unanswered += run.Count
				} else {
					answers[run.Answer] = true
				}
			}
			return nil
		})
		queries, lost = queries+count, lost+unanswered
		require.Len(t, answers, 1, "%s on %s always gets the same answer: %v", a.pod, a.node, answers)
	}
	t.Logf("%d queries during the upgrade, none wrong, %d lost", queries, lost)
	require.Greater(t, queries, 100)
	// On an idle machine none are lost. During a compilation, 14 of 4,235 were.
	require.LessOrEqual(t, lost, queries/100)
}
