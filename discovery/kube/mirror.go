package kube

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/go-logr/logr"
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
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"github.com/isthmus-dns/isthmus/discovery/kube/internal/apiserver"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
)

// requestBackoff applies to failed requests. client-go's default grows to a minute, and after an outage changes would be missed for as long.
var requestBackoff = wait.Backoff{Duration: 200 * time.Millisecond, Factor: 2, Jitter: 1, Steps: 10, Cap: time.Second}

// enabledPollInterval is how soon a kind is read after watcher.yaml enables it.
const enabledPollInterval = time.Second

// maxNotFound is how many consecutive times a kind must be not found before its cached objects are dropped. The API server deletes objects
// before their CRD, so remaining ones mean that it is starting, or that their deletion was missed. With DiscoverEvery's default this takes
// four minutes.
const maxNotFound = 12

// kind is a kind of object that the source reads.
type kind struct {
	name            string // as in a manifest: "Service"
	group, resource string
	versions        []string // in the order of preference
	// required kinds decide which services are exported. Nothing is published before they are listed, because services would be removed in
	// all clusters. Other kinds only provide gateways.
	required bool
	enabled  func() bool // reports whether the kind is read by now; nil: always
	trim     cache.TransformFunc
	indexers cache.Indexers
	changed  func(obj any) // enqueues what depends on an object
}

func (k *kind) String() string {
	return schema.GroupResource{Group: k.group, Resource: k.resource}.String()
}

// mirror caches the objects of one kind. A client-go Reflector or a Feed fills it.
type mirror struct {
	kind
	cache.Indexer
	source     *Source
	synced     chan struct{} // closed when the objects are listed, or when it is clear that they can't be
	markSynced func()        // closes synced

	// The Reflector's goroutine owns the rest.
	problem      string // why the last request failed, as it was logged; "" for none
	refused      int    // how many requests in a row were forbidden, or for a kind that does not exist
	disconnected bool   // the API server was not reached since the objects were listed last
}

// errRelist makes the Reflector relist. After an outage, etcd may have been restored from a backup and reuse resource versions. A watch from
// the last seen version would then miss changes permanently, and a list that is at least as new might block as long.
var errRelist = apierrors.NewResourceExpired("the API server was unreachable: relisting")

func (s *Source) newMirror(k kind) *mirror {
	if k.indexers == nil {
		k.indexers = cache.Indexers{}
	}
	k.indexers[byMark] = indexByMark
	m := &mirror{kind: k, source: s, Indexer: cache.NewIndexer(cache.MetaNamespaceKeyFunc, k.indexers), synced: make(chan struct{})}
	m.markSynced = sync.OnceFunc(func() { close(m.synced) })
	return m
}

// run lists and watches until ctx ends. While the API server is unreachable, the cached objects stay.
func (m *mirror) run(ctx context.Context) {
	for m.enabled != nil && !m.enabled() {
		m.markSynced()
		if !apiserver.Sleep(ctx, enabledPollInterval) {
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
	cache.NewReflectorWithOptions(lw, nil, m, cache.ReflectorOptions{Name: m.resource, TypeDescription: m.name, Backoff: &requestBackoff}).RunWithContext(ctx)
}

// send sends a request in the API version that is currently preferred. lists is true if it requests all objects.
func (m *mirror) send(ctx context.Context, lists bool, request func(context.Context, *cache.ListWatch) error) error {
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
func (m *mirror) client(ctx context.Context) (*cache.ListWatch, error) {
	var builtin cache.Getter
	switch client := m.source.cfg.Client; m.group {
	case corev1.GroupName:
		builtin = client.CoreV1().RESTClient()
	case discoveryv1.GroupName:
		builtin = client.DiscoveryV1().RESTClient()
	case networkingv1.GroupName:
		builtin = client.NetworkingV1().RESTClient()
	default:
		version, err := m.servedVersion(ctx)
		if err != nil {
			return nil, err
		}
		objects := m.source.cfg.Dynamic.Resource(schema.GroupVersionResource{Group: m.group, Version: version, Resource: m.resource})
		return &cache.ListWatch{
			ListWithContextFunc:  func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return objects.List(ctx, o) },
			WatchFuncWithContext: objects.Watch,
		}, nil
	}
	return cache.NewListWatchFromClient(builtin, m.resource, metav1.NamespaceAll, fields.Everything()), nil
}

// servedVersion returns the preferred version that the API server has of a CRD's kind.
func (m *mirror) servedVersion(ctx context.Context) (string, error) {
	for _, version := range m.versions {
		gv := schema.GroupVersion{Group: m.group, Version: version}
		list, err := m.source.cfg.Client.Discovery().ServerResourcesForGroupVersionWithContext(ctx, gv.String())
		if err != nil && !apierrors.IsNotFound(err) {
			return "", fmt.Errorf("resources of %s: %w", gv, err)
		}
		if err == nil && slices.ContainsFunc(list.APIResources, func(r metav1.APIResource) bool { return r.Name == m.resource }) {
			return version, nil
		}
	}
	return "", apierrors.NewNotFound(schema.GroupResource{Group: m.group, Resource: m.resource}, "")
}

// recordResult records and logs the result of a request. If a retry would be refused too, it sleeps for up to DiscoverEvery.
func (m *mirror) recordResult(ctx context.Context, err error) {
	forbidden := apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err)
	switch {
	case err == nil:
		m.logOnChange(slog.LevelInfo, "", nil)
		m.refused = 0
		m.source.metrics.forbidden.WithLabelValues(m.resource).Set(0)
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
	case forbidden && m.enabled != nil:
		m.logOnChange(slog.LevelWarn, "listing this kind is forbidden, so ServiceImports are not created: "+permissionRemedy(mcsSetting), err)
		m.refused++
		m.markSynced()
	case forbidden:
		m.source.metrics.forbidden.WithLabelValues(m.resource).Set(1)
		if m.required {
			m.logOnChange(slog.LevelError, "listing this kind is forbidden, and exports depend on it: nothing new is published until the ClusterRole "+
				"isthmus-watcher allows list and watch: "+permissionRemedy(""), err)
		} else {
			m.logOnChange(slog.LevelWarn, "listing this kind is forbidden, continuing with cached objects: to use its gateways and services, "+
				"allow the ClusterRole isthmus-watcher to list and watch it: "+permissionRemedy(""), err)
		}
		if m.refused++; !m.required {
			m.markSynced()
		}
	case apierrors.IsTooManyRequests(err): // client-go has retried ten times
		m.logOnChange(slog.LevelWarn, "API server is throttling requests, retrying", err)
	case apiserver.IsUnreachable(err):
		level := slog.LevelWarn
		if !m.required { // a few lines are enough
			level = slog.LevelDebug
		}
		m.logOnChange(level, "API server unreachable", err)
	default:
		m.logOnChange(slog.LevelWarn, "kind can't be listed, retrying: check its CRD and the API server", err)
	}
	m.source.metrics.watchErrors.WithLabelValues(m.resource).Inc()
	if forbidden || apierrors.IsNotFound(err) {
		apiserver.Sleep(ctx, min(time.Second<<min(m.refused-1, 10), m.source.cfg.DiscoverEvery))
	}
}

// logOnChange logs why requests fail, once until that changes.
func (m *mirror) logOnChange(level slog.Level, problem string, err error) {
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
	m.source.log.Log(context.Background(), level, problem, attrs...)
}

// Update implements [cache.ReflectorStore] and [Store]. It ignores changes of fields that the source does not read, such as a node's
// heartbeat.
func (m *mirror) Update(obj any) error {
	obj, err := m.trim(obj)
	if err != nil {
		return err
	}
	managed.StripForgedMark(obj, m.source.cfg.Namespace)
	before, had, err := m.Get(obj)
	if err != nil || had && reflect.DeepEqual(before, obj) {
		return err
	}
	if err := m.Indexer.Update(obj); err != nil {
		return err
	}
	if had {
		m.changed(before) // a slice may have belonged to another Service
		m.source.reconciler.enqueueOwner(before)
	}
	m.changed(obj)
	m.source.reconciler.enqueueOwner(obj)
	return nil
}

// Add implements [cache.ReflectorStore].
func (m *mirror) Add(obj any) error { return m.Update(obj) }

// Delete implements [cache.ReflectorStore] and [Store].
func (m *mirror) Delete(obj any) error {
	before, had, err := m.Get(obj)
	if err != nil || !had {
		return err
	}
	if err := m.Indexer.Delete(before); err != nil {
		return err
	}
	m.changed(before)
	m.source.reconciler.enqueueOwner(before)
	return nil
}

// Replace implements [cache.ReflectorStore].
func (m *mirror) Replace(objs []any, _ string) error {
	listed := make(map[string]bool, len(objs))
	for _, obj := range objs {
		key, err := cache.MetaNamespaceKeyFunc(obj)
		if err != nil {
			return err
		}
		listed[key] = true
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
	m.markSynced()
	return nil
}

// Transformer implements [cache.TransformingStore]: long lists are trimmed while they arrive.
func (m *mirror) Transformer() cache.TransformFunc { return m.trim }
