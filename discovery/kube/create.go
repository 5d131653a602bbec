package kube

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
)

// Some settings make Isthmus create objects: gateways for exported Services, and virtual IPs for remote services. This file reconciles
// them. All watchers of a cluster compare, so that each can report what is out of date, but only the leader writes. Objects that Isthmus
// did not create are never changed.

const (
	// createWorkers write at the same time: 1,000 objects take 2 s where the API server answers in 15 ms.
	createWorkers = 16
	// requeueDelay is how soon a service is reconciled again after its objects were found out of date.
	requeueDelay = 2 * time.Second
	// leaderGracePeriod is how long the leader may take before standby replicas use a dry run to find out why it can't write.
	leaderGracePeriod = 10 * time.Second
	// revertedThreshold is the backoff after five repairs in a row, which means that another controller is reverting them.
	revertedThreshold = 3 * time.Second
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
	acceptedDiffs sync.Map // object ID → acceptedDiff
	// services signals that a created Service was added, changed or deleted.
	services discovery.Signal

	mu       sync.Mutex
	outdated map[discovery.Key]Outdated // guarded by mu
}

func newReconciler(s *Source) *reconciler {
	return &reconciler{
		source: s, log: lognews.Logger(s.log), outdated: map[discovery.Key]Outdated{}, backoff: &writeBackoff{attempts: map[discovery.Key]attempt{}, refusals: map[writeClass]refusal{}},
		queue: workqueue.NewTypedDelayingQueue[discovery.Key](),
	}
}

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
	var removed, writes []write
	none := true
	for setting, maker := range c.source.cfg.Makers {
		wanted, known := maker(service)
		none = none && known && len(wanted) == 0
		switch {
		case !known:
		case len(wanted) == 0:
			removed = append(removed, c.planWrites(setting, service, nil)...)
		default:
			for _, w := range c.planWrites(setting, service, wanted) {
				if w.verb == "delete" && w.kind == "Service" {
					removed = append(removed, w)
				} else {
					writes = append(writes, w)
				}
			}
		}
	}
	writes = append(removed, writes...) // another setting may want the same addresses
	if len(writes) == 0 {
		c.setOutdated(service, nil)
		if none {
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
	wait, pause := c.backoff.next(service, writes, dryRun != nil)
	if wait > 0 {
		if i := slices.IndexFunc(writes, func(w write) bool { return w.repair }); i >= 0 && pause >= revertedThreshold && dryRun == nil {
			c.recordFailure(service, writes[i].setting, errReverted)
		}
		c.queue.AddAfter(service, wait)
		return
	}
	var first error
	var setting string
	var held time.Duration
	for _, w := range writes {
		if again, err := c.write(ctx, &w, dryRun); err != nil && first == nil {
			first, setting, held = err, w.setting, again
		}
	}
	switch {
	case ctx.Err() != nil:
		return
	case first == nil: // watch events requeue it sooner if anything changed
		c.queue.AddAfter(service, requeueDelay)
		return
	case held > 0:
		c.backoff.forget(service) // its own backoff starts when the common cause is fixed
	}
	if !apierrors.IsAlreadyExists(first) { // else a watch event will soon show its owner
		c.recordFailure(service, setting, first)
	}
	c.queue.AddAfter(service, held)
}

// write makes one change, unless the API server has just refused such a change. It returns how soon to try again.
func (c *reconciler) write(ctx context.Context, w *write, dryRun []string) (retryAfter time.Duration, err error) {
	if w.err != nil {
		return 0, w.err
	}
	if retryAfter, err = c.backoff.checkBlocked(w.writeClass); err != nil {
		return retryAfter, err
	}
	err = c.apply(ctx, w, dryRun)
	if dryRun == nil {
		result := "ok"
		if err != nil {
			result = "error"
		}
		c.source.metrics.writes.WithLabelValues(result).Inc()
	}
	retryAfter, released := c.backoff.recordResult(w.writeClass, err)
	if released {
		for _, o := range c.source.Outdated() {
			c.queue.Add(o.Service)
		}
	}
	return retryAfter, err
}

// planWrites returns what has to be written for a setting.
func (c *reconciler) planWrites(setting string, service discovery.Key, wanted []Object) (out []write) {
	kept := map[string]bool{}
	for _, o := range wanted {
		content, hash, err := managed.WithMarks(o, setting, service)
		name := cache.NewObjectName(o.GetNamespace(), o.GetName()).String()
		w := write{writeClass: writeClass{setting: setting, kind: content.GetKind(), namespace: o.GetNamespace()}, id: content.GetKind() + " " + name, desired: o, content: content}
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
			id := m.Name + " " + cache.NewObjectName(o.GetNamespace(), o.GetName()).String()
			if !kept[id] && o.GetDeletionTimestamp() == nil {
				out = append(out, write{writeClass: writeClass{setting, "delete", m.Name, o.GetNamespace()}, signature: id, id: id, mirror: m, existing: o})
			}
		}
	}
	return out
}
