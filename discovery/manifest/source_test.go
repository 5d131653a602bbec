package manifest_test

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/manifest"
	"github.com/isthmus-dns/isthmus/test/lib/logbuffer"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// patience is for a loaded machine; what is awaited takes milliseconds.
const patience = 20 * time.Second

// receiver keeps the part as a Table would, and each update.
type receiver struct {
	mu       sync.Mutex
	updates  []discovery.Update
	cluster  *discovery.Cluster
	services map[discovery.Key]*discovery.Service
}

func (r *receiver) emit(u discovery.Update) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.updates = append(r.updates, u)
	if u.Whole {
		r.services = map[discovery.Key]*discovery.Service{}
	}
	if u.Cluster != nil {
		r.cluster = u.Cluster
	}
	for _, s := range u.Services {
		r.services[s.Key()] = s
	}
	for _, k := range u.Removed {
		delete(r.services, k)
	}
}

func (r *receiver) snapshot() (updates []discovery.Update, services []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key, s := range r.services {
		services = append(services, fmt.Sprintf("%s=%d", key, s.Ready()))
	}
	slices.Sort(services)
	return slices.Clone(r.updates), services
}

// running is a source at work on a directory.
type running struct {
	*receiver
	t        testing.TB
	dir      string
	log      *logbuffer.Buffer
	registry *prometheus.Registry
	source   *manifest.Source
	stop     func() // may be called twice
}

func start(t testing.TB, dir string) *running { return startWithBackup(t, dir, "") }

func startWithBackup(t testing.TB, dir, keep string) *running {
	t.Helper()
	r := &running{receiver: &receiver{}, t: t, dir: dir, log: &logbuffer.Buffer{}, registry: prometheus.NewRegistry()}
	source, err := manifest.New(dir, keep, kube.Config{
		Settings:   kube.Settings{Cluster: &discovery.Cluster{Name: "west"}},
		Logger:     slog.New(slog.NewTextHandler(r.log, nil)),
		Registerer: r.registry,
	})
	require.NoError(t, err)
	r.source = source
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- source.Run(ctx, r.emit) }()
	r.stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(t, <-done)
	})
	t.Cleanup(r.stop)
	return r
}

// until waits for the part to hold exactly these services.
func (r *running) until(want ...string) {
	r.t.Helper()
	wait.For(r.t, func(try wait.Try) {
		updates, got := r.snapshot()
		require.NotEmpty(try, updates)
		require.Equal(try, want, got)
	})
}

func (r *running) untilLogged(text string) {
	r.t.Helper()
	wait.For(r.t, func(try wait.Try) { require.Contains(try, r.log.String(), text) }, "want the log to say %q", text)
}

// count is how many updates came so far.
func (r *running) count() int {
	updates, _ := r.snapshot()
	return len(updates)
}

// changes lists what the updates after the first one say, without repeats. A changed object enqueues its service for its old and for
// its new version, so the source may emit the record twice, in one update or in two. The publisher drops the second.
func (r *running) changes() []string { return r.changesAfter(1) }

func (r *running) changesAfter(count int) (all []string) {
	updates, _ := r.snapshot()
	for _, u := range updates[count:] {
		require.False(r.t, u.Whole)
		require.Nil(r.t, u.Cluster)
		require.Empty(r.t, u.Removed)
		for _, s := range u.Services {
			all = append(all, fmt.Sprintf("%s=%d", s.Key(), s.Ready()))
		}
	}
	return slices.Compact(all)
}

func (r *running) last() discovery.Update {
	updates, _ := r.snapshot()
	return updates[len(updates)-1]
}

func TestFirstUpdateIsWhole(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, "user.yaml", docs(serviceYAML("user"), sliceYAML("user", 3)))
	write(t, dir, "hidden.yaml", strings.Replace(serviceYAML("hidden"), `"true"`, `"false"`, 1))
	write(t, dir, "nodes.yml", docs(nodeYAML("node-1", "192.0.2.1", "west-a"), nodeYAML("node-2", "192.0.2.2", "west-a")))
	r := start(t, dir)
	r.until("user.production=3")
	first := r.last()
	require.Equal(t, 1, r.count())
	require.True(t, first.Whole)
	require.Empty(t, first.Removed)
	require.Equal(t, "west/west-a", first.Cluster.Locality.String())
	require.Equal(t, []discovery.ZoneCount{{Zone: "west-a", Ready: 3, Total: 3}}, first.Services[0].Counts)
}

func TestEmptyDirectoryIsAnEmptyPart(t *testing.T) {
	r := start(t, t.TempDir())
	r.until()
	require.True(t, r.last().Whole)
	require.NotNil(t, r.last().Cluster)
}

func TestSetWakesTheSource(t *testing.T) {
	in := func(network string) kube.Settings {
		return kube.Settings{Cluster: &discovery.Cluster{Name: "west", Network: network}}
	}
	source, err := manifest.New(t.TempDir(), "", kube.Config{Settings: in("a")})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	updates, done := make(chan discovery.Update), make(chan error, 1)
	go func() { done <- source.Run(ctx, func(u discovery.Update) { updates <- u }) }()
	require.Equal(t, "a", (<-updates).Cluster.Network)
	source.Set(in("b"))
	source.Set(in("b")) // doesn't wait
	require.Equal(t, "b", (<-updates).Cluster.Network)
	cancel()
	require.NoError(t, <-done)
}

func TestOnlyWhatChangedIsEmitted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	write(t, dir, "user.yaml", serviceYAML("user"))
	write(t, dir, "user-slice.yaml", sliceYAML("user", 1))
	write(t, dir, "order.yaml", docs(serviceYAML("order"), sliceYAML("order", 1)))
	r := start(t, dir)
	r.until("order.production=1", "user.production=1")

	write(t, dir, "user-slice.yaml", sliceYAML("user", 0))
	r.until("order.production=1", "user.production=0")
	require.Len(t, r.last().Services, 1)
	require.False(t, r.last().Whole)
	require.Nil(t, r.last().Cluster)

	write(t, dir, "new.json", `{"apiVersion":"v1","kind":"Service","metadata":{"name":"new","annotations":{"isthmus.dev/export":"true"}},"spec":{"clusterIP":"10.96.0.9"}}`)
	r.until("new.default=0", "order.production=1", "user.production=0")

	require.NoError(t, os.Remove(filepath.Join(dir, "order.yaml")))
	r.until("new.default=0", "user.production=0")
	require.Equal(t, []discovery.Key{"order.production"}, r.last().Removed)
	require.Empty(t, r.last().Services)

	// The same text again, another text of the same meaning, and an object
	// that concerns nobody: nothing to say. The last write shows that they
	// were read.
	before := r.count()
	write(t, dir, "user.yaml", serviceYAML("user"))
	write(t, dir, "new.json", `{"apiVersion":"v1","kind":"Service","metadata":{"name":"new","labels":{"a":"b"},"annotations":{"isthmus.dev/export":"true"}},"spec":{"clusterIP":"10.96.0.9"}}`)
	write(t, dir, "stray.yaml", sliceYAML("nobody", 1))
	r.untilLogged("belongs to no Service")
	write(t, dir, "user-slice.yaml", sliceYAML("user", 2))
	r.until("new.default=0", "user.production=2")
	require.Equal(t, []string{"user.production=2"}, r.changesAfter(before))
}

// broken returns how many files have an error.
func (r *running) broken() float64 { return r.gauge("isthmus_manifest_broken_files") }

func (r *running) gauge(name string) float64 {
	families, err := r.registry.Gather()
	require.NoError(r.t, err)
	for _, f := range families {
		if f.GetName() == name {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	return -1
}

// TestInvalidObjectKeepsLastValidState: all others of its file follow the file.
func TestInvalidObjectKeepsLastValidState(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	user := func(extra string, ready int) string {
		return docs(serviceYAML("user", extra), sliceYAML("user", ready), serviceYAML("other"))
	}
	write(t, dir, "all.yaml", user("", 1))
	write(t, dir, "order.yaml", serviceYAML("order"))
	r := start(t, dir)
	r.until("order.production=0", "other.production=0", "user.production=1")

	write(t, dir, "all.yaml", user("  prots: []\n", 2))
	r.untilLogged(`problem="all.yaml:12: unknown field \"spec.prots\": did you mean ports?"`)
	r.until("order.production=0", "other.production=0", "user.production=2")
	require.EqualValues(t, 1, r.broken())

	write(t, dir, "all.yaml", docs(serviceYAML("user"), sliceYAML("user", 3)+"ednpoints: []\n"))
	r.until("order.production=0", "user.production=2")

	write(t, dir, "all.yaml", docs(serviceYAML("user"), "apiVersion: [\n", serviceYAML("third")))
	r.untilLogged(`problem="all.yaml:13: did not find expected node content"`)
	r.until("order.production=0", "third.production=0", "user.production=2")
	require.NoError(t, os.Remove(filepath.Join(dir, "all.yaml")))
	r.until("order.production=0")
	wait.For(t, func(try wait.Try) { require.Zero(try, r.broken()) })
}

func TestNodeChangeRebuildsNodePortServices(t *testing.T) {
	dir := t.TempDir()
	port := strings.Replace(serviceYAML("port"), "spec:", "spec:\n  type: NodePort", 1)
	write(t, dir, "port.yaml", docs(strings.Replace(port, "port: 80", "port: 80, nodePort: 30080", 1), sliceYAML("port", 1)))
	write(t, dir, "plain.yaml", docs(serviceYAML("plain"), sliceYAML("plain", 1)))
	write(t, dir, "nodes.yaml", nodeYAML("node-1", "192.0.2.1", "west-a"))
	r := start(t, dir)
	r.until("plain.production=1", "port.production=1")

	write(t, dir, "nodes.yaml", docs(nodeYAML("node-1", "192.0.2.7", "west-a"), nodeYAML("node-2", "192.0.2.8", "west-b")))
	wait.For(t, func(try wait.Try) {
		r.mu.Lock()
		defer r.mu.Unlock()
		gateways := r.services["port.production"].Gateways
		require.NotEmpty(try, gateways)
		require.Equal(try, "192.0.2.7", gateways[0].Addresses[0].String())
		require.Equal(try, "west", r.cluster.Locality.String())
	}, "the cluster spans zones now")
	updates, _ := r.snapshot()
	for _, u := range updates[1:] {
		for _, s := range u.Services {
			require.Equal(t, "port", s.Name)
			require.EqualValues(t, 30080, s.Ports[0].Gateway)
		}
	}
}

func TestServiceExportDeclares(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	plain := strings.Replace(serviceYAML("user"), "  annotations:\n    isthmus.dev/export: \"true\"\n", "", 1)
	write(t, dir, "user.yaml", plain)
	r := start(t, dir)
	r.until()
	write(t, dir, "export.yaml", "apiVersion: multicluster.x-k8s.io/v1alpha1\nkind: ServiceExport\nmetadata: {name: user, namespace: production, creationTimestamp: 2024-01-02T03:04:05Z}\n")
	r.until("user.production=0")
	require.Equal(t, time.Date(2024, 1, 2, 3, 4, 5, 0, time.UTC).Unix(), r.last().Services[0].ExportedAt)
	require.NoError(t, os.Remove(filepath.Join(dir, "user.yaml")))
	r.until()
	r.untilLogged("a ServiceExport names it, but there is no such Service")
}

func TestFirstFileByNameWins(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	write(t, dir, "b.yaml", docs(serviceYAML("user"), sliceYAML("user", 2)))
	r := start(t, dir)
	r.until("user.production=2")
	write(t, dir, "c.yaml", sliceYAML("user", 3))
	r.untilLogged(`problem="c.yaml:1: EndpointSlice production/user-1 is ignored here: b.yaml:13 has it too and comes first"`)
	write(t, dir, "a.yaml", sliceYAML("user", 1))
	r.until("user.production=1")
	require.NoError(t, os.Remove(filepath.Join(dir, "a.yaml")))
	r.until("user.production=2")
	write(t, dir, "b.yaml", serviceYAML("user"))
	r.until("user.production=3")
}

// TestOptingOutIsNoProblem: what an owner wants is not what they are told of.
func TestOptingOutIsNoProblem(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, "hidden.yaml", strings.Replace(serviceYAML("hidden"), `"true"`, `"false"`, 1))
	write(t, dir, "outside.yaml", strings.Replace(serviceYAML("outside"), "spec:", "spec:\n  type: ExternalName", 1))
	r := start(t, dir)
	r.until()
	r.untilLogged("not exported: ExternalName services have no endpoints to export")
	require.NotContains(t, r.log.String(), "hidden")
}

func TestNewInvalidConfig(t *testing.T) {
	settings := kube.Settings{Cluster: &discovery.Cluster{}}
	_, err := manifest.New(filepath.Join(t.TempDir(), "none"), "", kube.Config{Settings: settings})
	require.ErrorIs(t, err, os.ErrNotExist)
	registry := prometheus.NewRegistry()
	for range 2 {
		_, err = manifest.New(t.TempDir(), "", kube.Config{Settings: settings, Registerer: registry})
	}
	require.ErrorContains(t, err, "manifest metrics")
}
