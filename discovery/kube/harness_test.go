package kube_test

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// optionalSyncTimeout is for a machine that other tests share; what is tested takes
// milliseconds.
const optionalSyncTimeout = 20 * time.Second

// namespace is where deploy/base puts the watcher.
const namespace = "isthmus"

var (
	deploy = filepath.Join("..", "..", "deploy")
	crd    = filepath.Join(deploy, "crds", "serviceexport.yaml")
)

// startCluster runs an API server on which the watcher's account has exactly
// the permissions that deploy/base gives it.
func startCluster(t testing.TB) *kubetest.Cluster {
	t.Helper()
	c := kubetest.Start(t)
	c.Apply(filepath.Join(deploy, "base", "namespace.yaml"), filepath.Join(deploy, "base", "rbac.yaml"))
	return c
}

// watcher is the configuration of the watcher's account.
func watcher(c *kubetest.Cluster) *rest.Config { return c.ServiceAccount(namespace, "isthmus-watcher") }

// newSource makes a source that talks through the given configuration.
func newSource(t testing.TB, access *rest.Config, change ...func(*kube.Config)) *kube.Source {
	t.Helper()
	clients, err := kube.ConnectTo(access)
	require.NoError(t, err)
	cfg := kube.Config{
		Client:        clients.Kubernetes,
		Dynamic:       clients.Dynamic,
		Settings:      west(),
		Namespace:     namespace,
		Identity:      t.Name(),
		DiscoverEvery: 100 * time.Millisecond,
		Logger:        slog.New(slog.NewTextHandler(t.Output(), nil)),
		Registerer:    prometheus.NewRegistry(),
	}
	for _, f := range change {
		f(&cfg)
	}
	source, err := kube.New(cfg)
	require.NoError(t, err)
	return source
}

// west are the settings of a cluster that wants nothing special.
func west() kube.Settings { return kube.Settings{Cluster: &discovery.Cluster{Name: "west"}} }

// exposingBy are those of one that creates gateways.
func exposingBy(e export.Expose) kube.Settings {
	s := west()
	s.Expose = &e
	return s
}

// withSets are those of one with gateway sets.
func withSets(entries ...export.SetEntry) kube.Settings {
	s := west()
	s.Gateways = entries
	return s
}

// listener hears what a source finds out.
type listener struct {
	found   func(kube.Finding)
	routing func([]export.RoutingRule)
}

func (l listener) Found(f kube.Finding) { l.found(f) }

func (l listener) Routing(rules []export.RoutingRule) { l.routing(rules) }

// view is what a receiver of a source's updates knows.
type view struct {
	mu       sync.Mutex
	updates  int
	removed  []discovery.Key // ever
	cluster  *discovery.Cluster
	services map[discovery.Key]*discovery.Service
	routed   []discovery.Key // in the last update
	hosts    map[discovery.HostKey]bool
	table    *discovery.Table // that the source reads; nil: it has none
}

// follow runs a source until the test ends and keeps what it emits.
func follow(t testing.TB, source *kube.Source) *view { return publish(t, source, nil) }

// publish does so, and puts it into a table as a publisher does.
func publish(t testing.TB, source *kube.Source, table *discovery.Table) *view {
	t.Helper()
	v := &view{services: map[discovery.Key]*discovery.Service{}, hosts: map[discovery.HostKey]bool{}, table: table}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- source.Run(ctx, v.apply) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-ended:
			require.NoError(t, err)
		case <-time.After(optionalSyncTimeout):
			t.Error("Run did not return")
		}
	})
	return v
}

func (v *view) apply(u discovery.Update) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if u.Whole != (v.updates == 0) {
		panic("the first update, and no other, is whole")
	}
	v.updates++
	v.routed = u.Routed
	if u.Cluster != nil {
		v.cluster = u.Cluster
	}
	for _, s := range u.Services {
		v.services[s.Key()] = s
	}
	for _, key := range u.Removed {
		if v.services[key] == nil {
			panic("removed what was not there: " + key)
		}
		delete(v.services, key)
	}
	for _, h := range u.Hosts {
		v.hosts[h.Key()] = true
	}
	for _, key := range u.RemovedHosts {
		delete(v.hosts, key)
	}
	v.removed = append(v.removed, u.Removed...)
	if v.table != nil {
		v.table.Apply("west", u, discovery.Version{})
	}
}

func (v *view) hostNames() (names []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for key := range v.hosts {
		names = append(names, key.Name)
	}
	slices.Sort(names)
	return names
}

// get is the record of one service, nil if it is not exported.
func (v *view) get(namespace, name string) *discovery.Service {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.services[discovery.MakeKey(namespace, name)]
}

// counts is "ready/total" of one service, "" if it is not exported.
func (v *view) counts(namespace, name string) string {
	s := v.get(namespace, name)
	if s == nil {
		return ""
	}
	return fmt.Sprintf("%d/%d", s.Ready(), s.Total())
}

// gateways are those of one service, none if it is not exported.
func (v *view) gateways(namespace, name string) []discovery.Gateway {
	s := v.get(namespace, name)
	if s == nil {
		return nil
	}
	return s.Gateways
}

func (v *view) keys() []discovery.Key {
	v.mu.Lock()
	defer v.mu.Unlock()
	var keys []discovery.Key
	for key := range v.services {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return keys
}

func (v *view) record() *discovery.Cluster {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.cluster
}

// everRemoved are all keys that were ever removed.
func (v *view) everRemoved() []discovery.Key {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Clone(v.removed)
}

func (v *view) count() int {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.updates
}

// synced waits for the first update.
func (v *view) synced(t testing.TB) {
	t.Helper()
	eventually(t, func(try wait.Try) { require.Positive(try, v.count()) }, "no first update")
}

// eventually waits for a change that the source must make without the help of its slow timers.
func eventually(t testing.TB, check func(wait.Try), msg string) {
	t.Helper()
	wait.Within(t, optionalSyncTimeout, check, msg)
}

// lines collects what a source logs.
type lines struct {
	mu   sync.Mutex
	text []string
}

// to makes a source log here.
func (l *lines) to(cfg *kube.Config) {
	cfg.Logger = slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, string(p))
	return len(p), nil
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.text, "")
}

// has tells whether one line holds all the parts.
func (l *lines) has(parts ...string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.text, func(line string) bool {
		return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(line, part) })
	})
}

func (w *world) get(namespace, name string) *corev1.Service {
	w.t.Helper()
	svc, err := w.c.CoreV1().Services(namespace).Get(w.t.Context(), name, metav1.GetOptions{})
	require.NoError(w.t, err)
	return svc
}

func (w *world) change(namespace, name string, change func(*corev1.Service)) {
	w.t.Helper()
	require.NoError(w.t, w.tryChange(namespace, name, change))
}

// tryChange returns an error if the watcher was faster, for example.
func (w *world) tryChange(namespace, name string, change func(*corev1.Service)) error {
	w.t.Helper()
	svc := w.get(namespace, name)
	change(svc)
	_, err := w.c.CoreV1().Services(namespace).Update(w.t.Context(), svc, metav1.UpdateOptions{})
	return err
}

func object(t *testing.T, text string) *unstructured.Unstructured {
	t.Helper()
	out := &unstructured.Unstructured{}
	require.NoError(t, yaml.Unmarshal([]byte(text), &out.Object))
	return out
}

func keys(names ...discovery.Key) []discovery.Key { return names }

// lead has a source report until the returned function is called.
func lead(t *testing.T, s *kube.Source) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		s.Report(ctx)
	}()
	stop = func() { cancel(); <-ended }
	t.Cleanup(stop)
	return stop
}

// plain is the value of a metric without labels.
func plain(t *testing.T, registry *prometheus.Registry, name string) float64 {
	t.Helper()
	families, err := registry.Gather()
	require.NoError(t, err)
	for _, family := range families {
		if family.GetName() == name {
			return family.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatalf("no %s", name)
	return 0
}

// gauge is the value of one series.
func gauge(t *testing.T, registry *prometheus.Registry, name, resource string) float64 {
	t.Helper()
	families, err := registry.Gather()
	require.NoError(t, err)
	for _, family := range families {
		for _, m := range family.GetMetric() {
			for _, label := range m.GetLabel() {
				if family.GetName() == name && label.GetValue() == resource {
					return m.GetGauge().GetValue()
				}
			}
		}
	}
	t.Fatalf("no %s of %s", name, resource)
	return 0
}
