// Package mirror caches the objects of an API server or a Feed, and keeps them through outages and missing permissions. The caller
// says how each kind is trimmed and indexed, and what depends on it.
package mirror

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-logr/logr"
	"github.com/prometheus/client_golang/prometheus"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/wait"
	apiwatch "k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"github.com/isthmus-dns/isthmus/discovery/kube/internal/apiserver"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
	"github.com/isthmus-dns/isthmus/discovery/kube/kubernetes"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

// requestBackoff applies to failed requests. client-go's default grows to a minute, and after an outage changes would be missed for as long.
var requestBackoff = wait.Backoff{Duration: 200 * time.Millisecond, Factor: 2, Jitter: 1, Steps: 10, Cap: time.Second}

// enabledPollInterval is how soon a kind is read after watcher.yaml enables it.
const enabledPollInterval = time.Second

// maxNotFound is how many consecutive times a kind must be not found before its cached objects are dropped. The API server deletes objects
// before their CRD, so remaining ones mean that it is starting, or that their deletion was missed. With DiscoverEvery's default this takes
// four minutes.
const maxNotFound = 12

// Cluster is what all mirrors of a cluster share.
type Cluster struct {
	Client        kubernetes.Interface
	Dynamic       dynamic.Interface
	Namespace     string        // the watcher's
	DiscoverEvery time.Duration // the longest pause after a refusal
	Log           *slog.Logger
	Forbidden     *prometheus.GaugeVec   // by resource
	WatchErrors   *prometheus.CounterVec // by resource
}

// Kind is a kind of object that the source reads.
type Kind struct {
	Name            string // as in a manifest: "Service"
	Group, Resource string
	Versions        []string // in the order of preference
	// Required kinds decide which services are exported. Nothing is published before they are listed, because services would be removed in
	// all clusters. Other kinds only provide gateways.
	Required bool
	Enabled  func() bool     // reports whether the kind is read by now; nil: always
	Without  string          // what follows if an enabled kind may not be listed
	Selector fields.Selector // of the objects of a built-in kind that are read; nil: all
	Trim     cache.TransformFunc
	Indexers cache.Indexers
	Remedy   string        // how to get the permission to list it
	Changed  func(obj any) // enqueues what depends on an object
	// Replaced gets the changes of known objects in the order of the watch. after is nil for a deletion. It may be nil.
	Replaced func(before, after any)
}

func (k *Kind) String() string {
	return schema.GroupResource{Group: k.Group, Resource: k.Resource}.String()
}

// Mirror caches the objects of one kind. A client-go Reflector or a Feed fills it.
type Mirror struct {
	Kind
	cache.Indexer
	cluster    *Cluster
	Synced     chan struct{} // closed when the objects are listed, or when it is clear that they can't be
	markSynced func()        // closes Synced
	wasListed  atomic.Bool
	isMissing  atomic.Bool // the last request did not find the kind

	// The Reflector's goroutine owns the rest.
	problem      string // why the last request failed, as it was logged; "" for none
	refused      int    // how many requests in a row were forbidden, or for a kind that does not exist
	disconnected bool   // the API server was not reached since the objects were listed last
}

// errRelist makes the Reflector relist. After an outage, etcd may have been restored from a backup and reuse resource versions. A watch from
// the last seen version would then miss changes permanently, and a list that is at least as new might block as long.
var errRelist = apierrors.NewResourceExpired("the API server was unreachable: relisting")

// New returns an empty mirror.
func New(c *Cluster, k Kind) *Mirror {
	m := &Mirror{Kind: k, cluster: c, Indexer: cache.NewIndexer(cache.MetaNamespaceKeyFunc, k.Indexers), Synced: make(chan struct{})}
	m.markSynced = sync.OnceFunc(func() { close(m.Synced) })
	return m
}

// Run lists and watches until ctx ends. While the API server is unreachable, the cached objects stay.
func (m *Mirror) Run(ctx context.Context) {
	for m.Enabled != nil && !m.Enabled() {
		m.markSynced()
		if !backoff.Sleep(ctx, enabledPollInterval) {
			return
		}
	}
	ctx = klog.NewContext(ctx, logr.Discard()) // recordResult logs what matters, once
	lw := &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (list runtime.Object, err error) {
			if m.disconnected {
				o.ResourceVersion = ""
			}
			err = m.send(ctx, true, func(ctx context.Context, lw *cache.ListWatch) error {
				list, err = lw.ListWithContext(ctx, o)
				return err
			})
			return list, err
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (w apiwatch.Interface, err error) {
			lists := o.SendInitialEvents != nil
			switch {
			case m.disconnected && !lists:
				return nil, errRelist
			case m.disconnected:
				o.ResourceVersion = ""
			}
			err = m.send(ctx, lists, func(ctx context.Context, lw *cache.ListWatch) error { w, err = lw.WatchWithContext(ctx, o); return err })
			if err == nil && m.disconnected && !lists {
				w.Stop()
				return nil, errRelist
			}
			return w, err
		},
	}
	cache.NewReflectorWithOptions(lw, nil, m, cache.ReflectorOptions{Name: m.Resource, TypeDescription: m.Name, Backoff: &requestBackoff}).RunWithContext(ctx)
}

// send sends a request in the API version that is currently preferred. lists is true if it requests all objects.
func (m *Mirror) send(ctx context.Context, lists bool, request func(context.Context, *cache.ListWatch) error) error {
	failed := false
	ctx = apiserver.WithFailureHook(ctx, func() { failed = true })
	lw, err := m.client(ctx)
	if err == nil {
		err = request(ctx, lw)
	}
	m.disconnected = failed || m.disconnected && !(lists && err == nil)
	m.recordResult(ctx, err)
	return err
}

// client returns access to the kind. Built-in kinds come as protobuf.
func (m *Mirror) client(ctx context.Context) (*cache.ListWatch, error) {
	var builtin cache.Getter
	switch client := m.cluster.Client; m.Group {
	case corev1.GroupName:
		builtin = client.CoreV1().RESTClient()
	case discoveryv1.GroupName:
		builtin = client.DiscoveryV1().RESTClient()
	case networkingv1.GroupName:
		builtin = client.NetworkingV1().RESTClient()
	default:
		objects, err := m.ResourceClient(ctx, metav1.NamespaceAll)
		if err != nil {
			return nil, err
		}
		return &cache.ListWatch{
			ListWithContextFunc:  func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return objects.List(ctx, o) },
			WatchFuncWithContext: objects.Watch,
		}, nil
	}
	selector := m.Selector
	if selector == nil {
		selector = fields.Everything()
	}
	return cache.NewListWatchFromClient(builtin, m.Resource, metav1.NamespaceAll, selector), nil
}

// servedVersion returns the preferred version that the API server has of a CRD's kind.
func (m *Mirror) servedVersion(ctx context.Context) (string, error) {
	for _, version := range m.Versions {
		gv := schema.GroupVersion{Group: m.Group, Version: version}
		list, err := m.cluster.Client.Discovery().ServerResourcesForGroupVersionWithContext(ctx, gv.String())
		if err != nil && !apierrors.IsNotFound(err) {
			return "", fmt.Errorf("resources of %s: %w", gv, err)
		}
		if err == nil && slices.ContainsFunc(list.APIResources, func(r metav1.APIResource) bool { return r.Name == m.Resource }) {
			return version, nil
		}
	}
	return "", apierrors.NewNotFound(schema.GroupResource{Group: m.Group, Resource: m.Resource}, "")
}

// recordResult records and logs the result of a request. If a retry would be refused too, it sleeps for up to DiscoverEvery.
func (m *Mirror) recordResult(ctx context.Context, err error) {
	m.isMissing.Store(apierrors.IsNotFound(err))

	forbidden := apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err)
	switch {
	case err == nil:
		m.logOnChange(slog.LevelInfo, "", nil)
		m.refused = 0
		m.cluster.Forbidden.WithLabelValues(m.Resource).Set(0)
		return
	case ctx.Err() != nil, apierrors.IsInvalid(err), apierrors.IsResourceExpired(err), apierrors.IsGone(err):
		return // the Reflector relists
	case apierrors.IsNotFound(err):
		m.logOnChange(slog.LevelDebug, "kind is not installed", nil)
		m.markSynced()
		if m.refused++; m.refused >= maxNotFound {
			_ = m.Replace(nil, "") // without objects it can't fail
		}
	case forbidden && m.refused == 0: // an API server that starts forbids everything for a moment
		m.refused++
	case forbidden && m.Enabled != nil:
		m.logOnChange(slog.LevelWarn, "listing this kind is forbidden, so "+m.Without+": "+m.Remedy, err)
		m.refused++
		m.markSynced()
	case forbidden:
		m.cluster.Forbidden.WithLabelValues(m.Resource).Set(1)
		if m.Required {
			m.logOnChange(slog.LevelError, "listing this kind is forbidden, and exports depend on it: nothing new is published until the ClusterRole "+
				"isthmus-watcher allows list and watch: "+m.Remedy, err)
		} else {
			m.logOnChange(slog.LevelWarn, "listing this kind is forbidden, continuing with cached objects: to use its gateways and services, "+
				"allow the ClusterRole isthmus-watcher to list and watch it: "+m.Remedy, err)
		}
		if m.refused++; !m.Required {
			m.markSynced()
		}
	case apierrors.IsTooManyRequests(err): // client-go has retried ten times
		m.logOnChange(slog.LevelWarn, "API server is throttling requests, retrying", err)
	case apiserver.IsUnreachable(err):
		level := slog.LevelWarn
		if !m.Required { // a few lines are enough
			level = slog.LevelDebug
		}
		m.logOnChange(level, "API server unreachable", err)
	default:
		m.logOnChange(slog.LevelWarn, "kind can't be listed, retrying: check its CRD and the API server", err)
	}
	m.cluster.WatchErrors.WithLabelValues(m.Resource).Inc()
	if forbidden || apierrors.IsNotFound(err) {
		backoff.Sleep(ctx, backoff.Delay(time.Second, m.cluster.DiscoverEvery, m.refused-1))
	}
}

// logOnChange logs why requests fail, once until that changes.
func (m *Mirror) logOnChange(level slog.Level, problem string, err error) {
	if problem == m.problem {
		return
	}
	attrs := []any{slog.String("kind", m.String())}
	if err != nil {
		attrs = append(attrs, slog.Any("error", err))
	}
	m.problem = problem
	if problem == "" {
		problem = "kind is listed now"
	}
	m.cluster.Log.Log(context.Background(), level, problem, attrs...)
}

// Update implements [cache.ReflectorStore] and kube.Store. It ignores changes of fields that the source does not read, such as a node's
// heartbeat.
func (m *Mirror) Update(obj any) error {
	obj, err := m.Trim(obj)
	if err != nil {
		return err
	}
	managed.StripForgedMark(obj, m.cluster.Namespace)
	before, had, err := m.Get(obj)
	if err != nil || had && reflect.DeepEqual(before, obj) {
		return err
	}
	if err := m.Indexer.Update(obj); err != nil {
		return err
	}
	if had {
		m.replaced(before, obj) // a slice may have belonged to another Service
	}
	m.Changed(obj)
	return nil
}

// Add implements [cache.ReflectorStore].
func (m *Mirror) Add(obj any) error { return m.Update(obj) }

// Delete implements [cache.ReflectorStore] and kube.Store.
func (m *Mirror) Delete(obj any) error {
	before, had, err := m.Get(obj)
	if err != nil || !had {
		return err
	}
	if err := m.Indexer.Delete(before); err != nil {
		return err
	}
	m.replaced(before, nil)
	return nil
}

func (m *Mirror) replaced(before, after any) {
	if m.Replaced != nil {
		m.Replaced(before, after)
	}
	m.Changed(before)
}

// Replace implements [cache.ReflectorStore].
func (m *Mirror) Replace(objs []any, _ string) error {
	listed := make(map[string]bool, len(objs))
	for _, obj := range objs {
		key, err := cache.MetaNamespaceKeyFunc(obj)
		if err != nil {
			return err
		}
		listed[key] = true
		if before, had, _ := m.GetByKey(key); had && m.Replaced != nil { // its error is always nil
			// A list does not show the order of the changes, so each is repeated as if it had been the last.
			defer func() {
				if after, _, _ := m.GetByKey(key); after != before {
					m.Replaced(before, after)
				}
			}()
		}
		if err := m.Update(obj); err != nil {
			return err
		}
	}
	for _, obj := range m.List() {
		if key, err := cache.MetaNamespaceKeyFunc(obj); err == nil && !listed[key] {
			if err := m.Delete(obj); err != nil {
				return err
			}
		}
	}
	m.wasListed.Store(true)
	m.markSynced()
	return nil
}

// WasListed reports whether the API server has ever said which objects exist, or for some minutes that the kind does not. Until then,
// an empty mirror means nothing.
func (m *Mirror) WasListed() bool { return m.wasListed.Load() }

// IsInstalled is false if the API server did not know the kind at the last request.
func (m *Mirror) IsInstalled() bool { return !m.isMissing.Load() }

// Transformer implements [cache.TransformingStore]: long lists are trimmed while they arrive.
func (m *Mirror) Transformer() cache.TransformFunc { return m.Trim }

// ResourceClient returns access to the objects of a kind in a namespace.
func (m *Mirror) ResourceClient(ctx context.Context, namespace string) (dynamic.ResourceInterface, error) {
	version := "v1" // of the built-in kinds
	if len(m.Versions) > 0 {
		var err error
		if version, err = m.servedVersion(ctx); err != nil {
			return nil, err
		}
	}
	gvr := schema.GroupVersionResource{Group: m.Group, Version: version, Resource: m.Resource}
	return m.cluster.Dynamic.Resource(gvr).Namespace(namespace), nil
}
