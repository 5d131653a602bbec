package kube

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
	"k8s.io/utils/ptr"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/fairqueue"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
)

// Some settings make Isthmus create objects: gateways for exported Services, and virtual IPs for remote services. This file reconciles
// them. All watchers of a cluster compare, so that each can report what is out of date, but only the leader writes. Objects that Isthmus
// did not create are never changed.

const (
	// workersPerNamespace write at the same time: 1,000 objects take 2 s where the API server answers in 15 ms. The rest of
	// createWorkers is left for others while the writes of a namespace hang, for example in an admission webhook.
	createWorkers, workersPerNamespace = 20, 16
	// requeueDelay is how soon a service is reconciled again after its objects were found out of date.
	requeueDelay = 2 * time.Second
	// leaderGracePeriod is how long the leader may take before standby replicas use a dry run to find out why it can't write.
	leaderGracePeriod = 10 * time.Second
	// revertedThreshold is the backoff after five repairs in a row, which means that another controller is reverting them.
	revertedThreshold = 3 * time.Second
	// changeTimeout ends a patch or deletion whose response is lost. Repeating it is safe, because it has a precondition. A creation
	// takes several requests, and createTimeout is the longest that an admission webhook may take.
	changeTimeout, createTimeout = 10 * time.Second, 30 * time.Second
)

// Object is an object to create, with its apiVersion and kind.
type Object interface {
	runtime.Object
	metav1.Object
}

// Maker returns the desired objects of a setting for a service. known is false while they can't be determined: then existing ones stay. It
// is called concurrently, whenever an object that was created for the service, or an EndpointSlice of the Service with that name, changes.
// spec.clusterIPs of a Service are only a preference: its previous addresses.
type Maker func(service discovery.Key) (objects []Object, known bool)

// reconciler keeps the created objects in the desired state.
type reconciler struct {
	source        *Source
	log           *slog.Logger
	queue         workqueue.TypedDelayingInterface[discovery.Key]
	backoff       *writeBackoff
	unseen        unseenWrites
	acceptedDiffs sync.Map // object ID → acceptedDiff
	// services signals that a created Service was added, changed or deleted.
	services discovery.Signal

	mu       sync.Mutex
	outdated map[discovery.Key]Outdated // guarded by mu
}

func newReconciler(s *Source) *reconciler {
	return &reconciler{
		source: s, log: lognews.Logger(s.log), outdated: map[discovery.Key]Outdated{}, backoff: newWriteBackoff(),
		queue: fairqueue.New(workersPerNamespace, s.hasLostEndpoints),
	}
}

// hasLostEndpoints reports whether a local Service is without a ready endpoint, so that a write for it may start a failover.
func (s *Source) hasLostEndpoints(service discovery.Key) bool {
	all := s.ServingSlices(service)
	return len(all) > 0 && !slices.ContainsFunc(all, func(slice *discoveryv1.EndpointSlice) bool {
		return slices.ContainsFunc(slice.Endpoints, isReady)
	})
}

func isReady(e discoveryv1.Endpoint) bool { return ptr.Deref(e.Conditions.Ready, true) }

// LookAt enqueues a service, so that its created objects are reconciled. It doesn't wait.
func (s *Source) LookAt(service discovery.Key) { s.reconciler.queue.Add(service) }

// LookAtAll enqueues all services that have created objects.
func (s *Source) LookAtAll() {
	for _, m := range s.controller.kinds.all {
		for _, obj := range m.List() {
			s.reconciler.enqueueOwner(obj)
		}
	}
}

// run reconciles until ctx ends. It starts after the initial sync.
func (c *reconciler) run(ctx context.Context) {
	if !waitFor(ctx, c.source.controller.synced) {
		return
	}
	c.source.LookAtAll()
	var workers sync.WaitGroup
	defer workers.Wait()
	for range createWorkers {
		workers.Go(func() {
			for {
				service, down := c.queue.Get()
				if down {
					return
				}
				c.reconcile(ctx, service)
				c.queue.Done(service)
			}
		})
	}
}

// enqueueOwner enqueues the service that an object was created for, if any.
func (c *reconciler) enqueueOwner(obj any) {
	service, _ := managed.CreatedFor(obj)
	if service == "" {
		return
	}
	c.queue.Add(service)
	if _, ok := obj.(*corev1.Service); ok {
		c.services.Notify()
	}
}

// write is one change of an object.
type write struct {
	writeClass
	signature string // the object and a hash of the desired state, to recognize a retry
	repair    bool   // another writer has changed the object
	err       error  // why it can't be written

	key      string                     // "NAMESPACE/NAME"
	id       string                     // "KIND NAMESPACE/NAME"
	mirror   *mirror.Mirror             // has the objects of that kind
	existing metav1.Object              // nil if there is none
	desired  Object                     // nil if there should be none
	content  *unstructured.Unstructured // the wanted object as it is sent
	status   map[string]any             // that it should have
	patch    []byte
}

// reconcile updates the objects of one service if this replica leads. A standby records that they are out of date, and if that persists,
// finds the cause with a dry run.
func (c *reconciler) reconcile(ctx context.Context, service discovery.Key) {
	if c.unseen.has(service) {
		c.queue.AddAfter(service, requeueDelay) // the watch event requeues it sooner
		return
	}
	writes, wantsNothing := c.plan(service)
	if len(writes) == 0 {
		c.setOutdated(service, nil)
		if wantsNothing {
			c.backoff.forget(service)
		}
		return
	}
	late, dryRun := c.setOutdated(service, &Outdated{Setting: writes[0].setting}), []string(nil)
	if !c.source.Holds() {
		c.queue.AddAfter(service, requeueDelay) // until the leader has written, or this replica leads
		if late < leaderGracePeriod || c.source.cfg.Dynamic == nil {
			return
		}
		dryRun = []string{metav1.DryRunAll}
	}
	attempt, wait := c.backoff.begin(service, writes, dryRun != nil)
	if wait > 0 {
		if i := slices.IndexFunc(writes, func(w write) bool { return w.repair }); i >= 0 && attempt.backoff >= revertedThreshold && dryRun == nil {
			c.recordFailure(service, writes[i].setting, errReverted)
		}
		c.queue.AddAfter(service, wait)
		return
	}
	c.queue.AddAfter(service, c.writeAll(ctx, service, writes, attempt.isRetry, dryRun))
}

// plan returns the writes for a service, in their order. wantsNothing reports that no setting wants an object for it.
func (c *reconciler) plan(service discovery.Key) (_ []write, wantsNothing bool) {
	var removed, writes []write
	wantsNothing = true
	for _, setting := range slices.Sorted(maps.Keys(c.source.cfg.Makers)) { // a retry is recognized by its order too
		wanted, known := c.source.cfg.Makers[setting](service)
		wantsNothing = wantsNothing && known && len(wanted) == 0
		if !known {
			continue
		}
		for _, w := range c.planWrites(setting, service, wanted) {
			if len(wanted) == 0 || w.verb == "delete" && w.kind == "Service" {
				removed = append(removed, w)
			} else {
				writes = append(writes, w)
			}
		}
	}
	return append(removed, writes...), wantsNothing // another setting may want the same addresses
}

// writeAll makes the writes for a service, and reports the first failure. It returns how soon to reconcile the service again.
func (c *reconciler) writeAll(ctx context.Context, service discovery.Key, writes []write, isRetry bool, dryRun []string) time.Duration {
	var first error
	var setting string
	var retryAfter time.Duration
	for _, w := range writes {
		var pause time.Duration
		err := w.err
		if err == nil && isRetry {
			pause, err = c.backoff.checkClass(w.writeClass)
		}
		if err == nil {
			err = c.write(ctx, service, &w, dryRun)
			pause = c.backoff.recordResult(w.writeClass, err)
		}
		if err != nil && first == nil {
			first, setting, retryAfter = err, w.setting, pause
		}
	}
	if first == nil || ctx.Err() != nil {
		return requeueDelay // watch events requeue it sooner if anything changed
	}
	if retryAfter > 0 {
		c.backoff.restart(service)
	}
	c.recordFailure(service, setting, first)
	return retryAfter
}

// write makes one change. If the object has changed meanwhile, that is no error: the watch delivers it, and it is planned again.
func (c *reconciler) write(ctx context.Context, service discovery.Key, w *write, dryRun []string) error {
	timeout := changeTimeout
	if w.verb == "create" {
		timeout = createTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	changed, err := c.apply(ctx, w, dryRun)
	result := "ok"
	switch {
	case apierrors.IsConflict(err), apierrors.IsAlreadyExists(err):
		result, changed, err = "conflict", true, nil
	case err != nil:
		result, changed = "error", false
	}
	if dryRun == nil {
		c.source.metrics.writes.WithLabelValues(result).Inc()
		if changed {
			c.unseen.add(service, w)
		}
	}
	return err
}

// planWrites returns what has to be written for a setting.
func (c *reconciler) planWrites(setting string, service discovery.Key, wanted []Object) (out []write) {
	kept := map[string]bool{}
	for _, o := range wanted {
		content, hash, err := managed.WithMarks(o, setting, service)
		name := cache.NewObjectName(o.GetNamespace(), o.GetName()).String()
		w := write{writeClass: writeClass{setting: setting, kind: content.GetKind(), namespace: o.GetNamespace()}, desired: o, content: content}
		w.key, w.id = name, w.kind+" "+name
		w.signature, w.mirror = w.id+" "+hash, c.source.controller.kinds.mirrorFor(w.kind)
		if err != nil || w.mirror == nil {
			w.err = cmp.Or(err, fmt.Errorf("kind %q is not known", w.kind))
			out = append(out, w)
			continue
		}
		kept[w.id] = true
		obj, exists, _ := w.mirror.GetByKey(name) // its error is always nil
		if forService, bySetting := managed.CreatedFor(obj); forService != service || bySetting != setting {
			if w.verb = "create"; exists {
				w.err = fmt.Errorf("%s %s exists and was not created by Isthmus: rename or delete it", w.kind, name)
			}
			out = append(out, w)
			continue
		}
		w.existing = obj.(metav1.Object)
		if w.patch = c.pendingPatch(service, w.id, obj, content.Object); w.patch != nil {
			w.verb, w.repair = "patch", w.existing.GetAnnotations()[managed.MarkContent] == hash
			out = append(out, w)
			continue // the status follows, because the patch changes the resource version
		}
		if in, ok := obj.(*mcsv1beta1.ServiceImport); ok {
			w.verb, w.repair, w.status = "patch status", false, managed.ImportStatus(in, o.(*mcsv1beta1.ServiceImport))
			if w.patch = c.pendingPatch(service, w.id+"/status", obj, w.status); w.patch != nil {
				w.signature = w.id + " " + string(w.patch)
				out = append(out, w)
			}
		}
	}
	for _, m := range c.source.controller.kinds.all {
		for _, o := range listByIndex[metav1.Object](m, byMark, setting+" "+string(service)) {
			key := cache.NewObjectName(o.GetNamespace(), o.GetName()).String()
			id := m.Name + " " + key
			if !kept[id] && o.GetDeletionTimestamp() == nil {
				out = append(out, write{writeClass: writeClass{setting, "delete", m.Name, o.GetNamespace()}, signature: id, key: key, id: id, mirror: m, existing: o})
			}
		}
	}
	return out
}
