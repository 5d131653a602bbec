package scale

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// size describes a clusterset, and the resource limits of a watcher and an agent in it.
type size struct {
	clusters, services, agents int
	watchers                   int // of a light cluster. Two processors can't carry a thousand members in real time
	watcherMemory, agentMemory int64
	watcherSync, agentSync     time.Duration
	env                        []string // beside that of deploy/
}

// waitTimeout bounds waits. No passing test waits that long.
const waitTimeout = 2 * time.Minute

// BenchmarkScale measures a usual and a large clusterset, and fails when a bar is missed. Each cluster has ten changes
// a minute.
func BenchmarkScale(b *testing.B) {
	for _, s := range []size{
		{100, 1000, 5000, 2, 200 << 20, 150 << 20, 10 * time.Second, 5 * time.Second, nil},
		{500, 2000, 5000, 1, 512 << 20, 384 << 20, 100 * time.Second, 50 * time.Second, []string{"GOGC=25", "GOMEMLIMIT=900MiB"}},
	} {
		b.Run(fmt.Sprint(s.clusters), func(b *testing.B) {
			for b.Loop() {
				w := newWorld(b, s, 10*s.clusters)
				b.Cleanup(w.report.print)
				w.measure(time.Minute)
				w.report.checkLimits(b)
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

// BenchmarkScalePage measures what an open web UI costs a watcher with 500 clusters and 100,000 services.
func BenchmarkScalePage(b *testing.B) {
	for b.Loop() {
		w := newWorld(b, size{clusters: 500, services: 200, watchers: 1}, 5000)
		b.Cleanup(w.report.print)
		w.west.Watcher.Start()
		w.wait("watcher has all", func() bool { return w.hasFullTable(w.west, w.clusters-1) })
		w.page()
	}
	b.ReportMetric(0, "ns/op")
}

// TestSmallClusterset runs the benchmark with a few clusters to keep it working. It checks convergence, but not cost.
func TestSmallClusterset(t *testing.T) {
	w := newWorld(t, size{clusters: 6, services: 20, agents: 30, watchers: 2}, 600)
	w.measure(0)
	require.Len(t, w.report.rows, 10)
	for _, r := range w.report.rows {
		require.Positive(t, r.value, r.what)
	}
}

// world is the light clusters and the real ones among them.
type world struct {
	size
	t          testing.TB
	set        *cluster.Set
	west, late *cluster.Cluster
	crowd      *crowd
	report     *report
}

// newWorld starts so many light clusters less two, and writes what the two real
// ones need.
func newWorld(t testing.TB, s size, changesPerMinute int) *world {
	w := &world{t: t, size: s, report: &report{}}
	kube, base := kubetest.Start(t), filepath.Join("..", "..", "..", "deploy", "base")
	kube.Apply(filepath.Join(base, "namespace.yaml"), filepath.Join(base, "rbac.yaml"))
	access := filepath.Join(t.TempDir(), "kubeconfig")
	kube.WriteKubeconfig(access, kube.Token("isthmus", "isthmus-watcher"))
	w.set = cluster.New(t)
	w.crowd = newCrowd(t, w.set.Authority, crowdSize{clusters: s.clusters - 2, services: s.services, watchers: s.watchers}, makeService)
	w.west = w.set.Add(cluster.Spec{
		Name: "west", Seeds: w.crowd.seeds(), Source: "kubernetes: {kubeconfig: " + access + ", namespace: isthmus}",
		WatcherEnv: append(cluster.DeployedWatcher(t).Env, s.env...), AgentEnv: append(cluster.DeployedAgent(t).Env, s.env...),
	})
	w.west.Rewrite("cluster: west", "security: {isolateNamespaces: false}\ncluster: west") // its Services select no Pods

	// This one will have thousands of agents.
	w.late = w.set.Add(cluster.Spec{Name: "late", Seeds: w.crowd.seeds(), WatcherEnv: slices.Concat(cluster.DeployedWatcher(t).Env, s.env, []string{"GOMEMLIMIT=1800MiB"})})
	w.apply(kube, w.west)
	w.export(w.late)
	w.crowd.change(changesPerMinute)
	return w
}

// apply creates a real cluster's services in its API server.
func (w *world) apply(kube *kubetest.Cluster, c *cluster.Cluster) {
	var namespaces, services strings.Builder
	for i := range w.services {
		namespace, name := serviceName(w.clusters, i)
		if i < teams {
			fmt.Fprintf(&namespaces, "---\n{apiVersion: v1, kind: Namespace, metadata: {name: %s}}\n", namespace)
		}
		text := cluster.Service{Namespace: namespace, Name: name, Ready: 3}.YAML(c)
		services.WriteString("---\n" + strings.Replace(text, c.ClusterIP(name), `""`, 1)) // the API server chooses one
	}
	kube.ApplyYAML(namespaces.String() + services.String())
}

// export writes a real cluster's services, beside the one that it has from its
// beginning.
func (w *world) export(c *cluster.Cluster) {
	var b strings.Builder
	for i := range w.services - 1 {
		if i > 0 {
			b.WriteString("---\n")
		}
		namespace, name := serviceName(w.clusters, i)
		b.WriteString(cluster.Service{Namespace: namespace, Name: name, Ready: 3}.YAML(c))
		if i%100 == 99 || i == w.services-2 {
			file := filepath.Join(c.Dir, "manifests", fmt.Sprintf("services-%04d.yaml", i))
			require.NoError(w.t, cluster.Replace(file, b.String()))
			b.Reset()
		}
	}
}

// measure starts the real processes one after the other; steady is how long
// they are watched when all is in step.
func (w *world) measure(steady time.Duration) {
	w.t.Logf("%d light clusters with %d watchers each run", len(w.crowd.clusters), w.watchers)
	w.west.Watcher.Start()
	w.wait("first watcher has all", func() bool { return w.hasFullTable(w.west, w.clusters-1) })

	begun := time.Now()
	w.west.Agent.Start()
	w.wait("new agent is ready", w.west.AgentReady)
	w.report.took("new agent in sync, from exec", time.Since(begun), w.agentSync)
	w.answers("after the first sync")
	require.True(w.t, w.says("shared-service-0000.team-00.global.", "west"), "the local cluster exports nothing")

	begun = time.Now()
	w.late.Watcher.Start()
	w.wait("new watcher is ready", func() bool { return w.late.WatcherReady() })
	ready := time.Since(begun)
	w.wait("new watcher has all", func() bool { return w.hasFullTable(w.late, w.clusters) })
	w.report.took("new watcher has everything, from exec", time.Since(begun), w.watcherSync)
	w.report.note("its /readyz after %.2f s", ready.Seconds())
	w.wait("agent has the new cluster", func() bool { return w.says("shared-service-0000.team-00.global.", "late") })

	w.steady(steady)
	if steady > 0 {
		w.rest(steady / 3)
		w.page()
	}

	w.west.Agent.Stop()
	begun = time.Now()
	w.west.Agent.Start()
	w.wait("agent answers from disk", func() bool { return w.says("shared-service-0000.team-00.global.", "light-000") })
	w.report.took("agent restarted with its copy: first right answer", time.Since(begun), w.agentSync)
	if info, err := os.Stat(filepath.Join(w.west.Snapshot(), "table.isthmus")); err == nil {
		w.report.note("its copy on disk: %.1f MiB", float64(info.Size())/(1<<20))
	}
	w.west.Agent.Stop()
	w.manyAgents(steady / 3)
}

// rest watches the processes while nothing changes.
func (w *world) rest(d time.Duration) {
	w.crowd.resting.Store(true)
	defer w.crowd.resting.Store(false)
	const rounds = 5 // in one of them, the agent may write its copy
	var watcher, agent []float64
	for range rounds {
		x, y := w.usage(w.west.Watcher), w.usage(w.west.Agent)
		time.Sleep(d / rounds)
		watcher = append(watcher, percent(w.usage(w.west.Watcher).processor-x.processor, d/rounds))
		agent = append(agent, percent(w.usage(w.west.Agent).processor-y.processor, d/rounds))
	}
	slices.Sort(watcher)
	slices.Sort(agent)
	w.report.note("at rest, medians: watcher %.1f %% of a processor, agent %.1f %%", watcher[rounds/2], agent[rounds/2])
}

// hasFullTable reports whether a watcher's table has all clusters and services.
func (w *world) hasFullTable(c *cluster.Cluster, clusters int) bool {
	return c.WatcherReady() && c.Metric("isthmus_table_clusters") >= float64(clusters) &&
		c.Metric("isthmus_table_services") >= float64(clusters*w.services)
}

// says reports whether west's agent resolves a name to a cluster's part.
func (w *world) says(name, of string) bool {
	a, err := w.west.Ask(cluster.Query{Name: of + "." + name, Type: "A"})
	return err == nil && a.Rcode == "NOERROR" && len(a.Data) > 0
}

// answers queries a service of each lightweight cluster.
func (w *world) answers(when string) {
	for _, lc := range w.crowd.clusters {
		namespace, name := serviceName(lc.index, 1)
		require.True(w.t, w.says(name+"."+namespace+".global.", lc.name), "%s: nothing of %s", when, lc.name)
	}
}

// steady watches the processes for a while.
func (w *world) steady(d time.Duration) {
	watcher, agent := w.usage(w.west.Watcher), w.usage(w.west.Agent)
	in, out, lateBefore := w.bytes("in"), w.bytes("out"), w.usage(w.late.Watcher)
	begun := time.Now()
	time.Sleep(d) // the load, not a wait: memory grows with time
	took := time.Since(begun)
	watcher2, agent2, late := w.usage(w.west.Watcher), w.usage(w.west.Agent), w.usage(w.late.Watcher)
	w.report.takes("watcher, resident", watcher2.resident, w.watcherMemory)
	w.report.takes("watcher that came late, resident", late.resident, w.watcherMemory)
	w.report.takes("agent, resident", agent2.resident, w.agentMemory)
	w.report.takes("watcher, peak", watcher2.peak, 0)
	w.report.takes("agent, peak", agent2.peak, 0)
	w.report.note("environment, of which the last value counts: watcher %v, agent %v", w.west.WatcherEnv, w.west.AgentEnv)
	w.report.note("of the resident memory the program's own file: watcher %d MiB, agent %d MiB", watcher2.file>>20, agent2.file>>20)
	w.report.note("watcher: %.1f %% of a processor over %.0f s, %.0f goroutines, %d threads, %.0f connections",
		percent(watcher2.processor-watcher.processor, took), took.Seconds(), w.west.Metric("go_goroutines"),
		watcher2.threads, w.west.Metric("isthmus_transport_connections"))
	w.report.note("watcher: heap %.1f MiB in use", w.west.Metric("go_memstats_heap_inuse_bytes")/(1<<20))
	w.report.note("watcher that came late, without Kubernetes and agents: %.1f %% of a processor, receives %.1f kB/s",
		percent(late.processor-lateBefore.processor, took), (w.bytes("in")-in)/1e3/took.Seconds())
	if d > 0 {
		w.report.sends("watcher that came late sends, with TLS", (w.bytes("out")-out)/took.Seconds(), 50_000)
	}
	w.report.note("agent: %.1f %% of a processor, %d threads", percent(agent2.processor-agent.processor, took), agent2.threads)
}

// page opens the watcher's page in a browser. test/integration/ui measures its cost.
func (w *world) page() {
	cmd := exec.Command("go", "test", "-count=1", "-v", "-run", "TestLargeClusterset", ".")
	cmd.Dir = filepath.Join("..", "..", "integration", "ui") // a module of its own
	cmd.Env = append(os.Environ(), "ISTHMUS_PAGE=http://"+w.west.HTTP)
	out, err := cmd.CombinedOutput()
	require.NoError(w.t, err, string(out))
	for line := range strings.Lines(string(out)) {
		if _, text, found := strings.Cut(line, " page: "); found {
			w.report.note("page: %s", strings.TrimSpace(text))
		}
	}
}

func (w *world) usage(p *cluster.Process) usage {
	u, err := usageOf(p.PID())
	require.NoError(w.t, err)
	return u
}

// bytes returns what a watcher has exchanged with other watchers.
func (w *world) bytes(way string) float64 {
	return w.late.Metric("isthmus_transport_bytes_total", "direction", way)
}

func percent(d, of time.Duration) float64 { return 100 * d.Seconds() / of.Seconds() }

// wait polls a condition, which is cheap and takes seconds to become true.
func (w *world) wait(what string, ok func() bool) {
	w.t.Helper()
	for deadline := time.Now().Add(waitTimeout); !ok(); time.Sleep(20 * time.Millisecond) {
		require.True(w.t, time.Now().Before(deadline), "%s: not within %v", what, waitTimeout)
	}
}
