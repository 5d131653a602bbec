package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/report"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/internal/backoff"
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

var clusterRoles = schema.GroupVersionResource{Group: "rbac.authorization.k8s.io", Version: "v1", Resource: "clusterroles"}

// setOwnerReference makes the ClusterRole that permits creating an object in a user's namespace its owner, so that Kubernetes garbage-collects the object
// when Isthmus is uninstalled. The role's UID changes when it is recreated, so it is read each time.
func (c *reconciler) setOwnerReference(ctx context.Context, setting string, content *unstructured.Unstructured) error {
	if content.GetNamespace() == c.source.cfg.Namespace {
		return nil
	}
	// The other client's rate limit would delay the renewal of the Lease.
	role, err := c.source.cfg.Dynamic.Resource(clusterRoles).Get(ctx, "isthmus-"+setting, metav1.GetOptions{})
	if err != nil {
		return err
	}
	content.SetOwnerReferences([]metav1.OwnerReference{{APIVersion: "rbac.authorization.k8s.io/v1", Kind: "ClusterRole", Name: role.GetName(), UID: role.GetUID()}})
	return nil
}

// The address of a deleted Service becomes free a moment after it is gone.
const addressAttempts, addressRetryDelay = 5, 200 * time.Millisecond

// apply makes one change in the API server. A dry run changes nothing.
func (c *reconciler) apply(ctx context.Context, w *write, dryRun []string) error {
	objects, err := w.mirror.ResourceClient(ctx, w.namespace)
	if err != nil {
		return err
	}
	var made *unstructured.Unstructured
	switch w.verb {
	case "create":
		if err := c.setOwnerReference(ctx, w.setting, w.content); err != nil {
			return err
		}
		made, err = createObject(ctx, objects, w, dryRun)
	case "patch":
		made, err = c.patchOrDelete(ctx, objects, w, dryRun)
	case "patch status":
		made, err = objects.Patch(ctx, w.existing.GetName(), types.MergePatchType, w.patch, metav1.PatchOptions{FieldManager: managed.Component, DryRun: dryRun}, "status")
		return c.recordAcceptedDiff(w.id+"/status", w.status, made, err)
	case "delete":
		c.acceptedDiffs.Delete(w.id)
		c.acceptedDiffs.Delete(w.id + "/status")
		return c.remove(ctx, objects, w.existing, dryRun)
	}
	return c.recordAcceptedDiff(w.id, w.content.Object, made, err)
}

// createObject creates an object, and fails if the name is taken. Clients may have cached a Service's previous cluster IPs, so it requests them
// again unless they were reallocated.
func createObject(ctx context.Context, objects dynamic.ResourceInterface, w *write, dryRun []string) (made *unstructured.Unstructured, err error) {
	options := metav1.CreateOptions{FieldManager: managed.Component, DryRun: dryRun}
	if svc, ok := w.desired.(*corev1.Service); ok && len(svc.Spec.ClusterIPs) > 0 {
		again := w.content.DeepCopy()
		err = errors.Join(unstructured.SetNestedField(again.Object, svc.Spec.ClusterIPs[0], "spec", "clusterIP"),
			unstructured.SetNestedStringSlice(again.Object, svc.Spec.ClusterIPs, "spec", "clusterIPs"))
		if err != nil {
			return nil, err
		}
		for range addressAttempts {
			if made, err = objects.Create(ctx, again, options); !apierrors.IsInvalid(err) {
				return made, err
			}
			backoff.Sleep(ctx, addressRetryDelay)
		}
	}
	return objects.Create(ctx, w.content, options)
}

// patchOrDelete patches an object. If a field is immutable it deletes the object, which is then recreated.
func (c *reconciler) patchOrDelete(ctx context.Context, objects dynamic.ResourceInterface, w *write, dryRun []string) (*unstructured.Unstructured, error) {
	if svc, ok := w.existing.(*corev1.Service); ok && len(svc.Spec.Selector) > 0 {
		if selector, _, _ := unstructured.NestedFieldNoCopy(w.content.Object, "spec", "selector"); selector == nil {
			return nil, c.remove(ctx, objects, w.existing, dryRun) // or its Pods would stay in Kubernetes' EndpointSlices permanently
		}
	}
	made, err := objects.Patch(ctx, w.existing.GetName(), types.MergePatchType, w.patch, metav1.PatchOptions{FieldManager: managed.Component, DryRun: dryRun})
	if !apierrors.IsInvalid(err) {
		return made, err
	}
	// A policy or an invalid value may reject the new object too. Then the old one is better than none.
	_, again := objects.Create(ctx, w.content, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	if !apierrors.IsAlreadyExists(again) {
		return nil, err
	}
	return nil, c.remove(ctx, objects, w.existing, dryRun)
}

// remove deletes an object, unless another one has its name by now.
func (c *reconciler) remove(ctx context.Context, objects dynamic.ResourceInterface, o metav1.Object, dryRun []string) error {
	err := objects.Delete(ctx, o.GetName(), metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: new(o.GetUID())}, DryRun: dryRun})
	if apierrors.IsNotFound(err) {
		return nil
	}
	if svc, ok := o.(*corev1.Service); ok && err == nil && dryRun == nil && len(svc.Spec.LoadBalancerSourceRanges) > 0 && !managed.OwnsField(svc, "loadBalancerSourceRanges") {
		service, _ := managed.CreatedFor(svc)
		c.source.controller.emitEvent(cache.NewObjectName(service.Split()), report.Event{Type: corev1.EventTypeWarning, Reason: "SourceRangesRemoved", Message: fmt.Sprintf(
			"Service %s was removed, and with it its loadBalancerSourceRanges, which Isthmus had not set: %s. If it is recreated, it accepts all clients "+
				"unless `expose` in watcher.yaml has sourceRanges", svc.Name, strings.Join(svc.Spec.LoadBalancerSourceRanges, ", "))})
	}
	return err
}

// acceptedDiff is the difference between a desired object and what the API server stored: an old CRD drops new fields, and a webhook may mutate
// others. That may change, so it is tolerated only for acceptedDiffTTL.
type acceptedDiff struct {
	patch string
	until time.Time
}

const acceptedDiffTTL = time.Hour

// pendingPatch returns the patch that brings an object up to date. It is nil if the object is in the desired state, or differs only by an
// acceptedDiff.
func (c *reconciler) pendingPatch(service discovery.Key, id string, obj any, want map[string]any) []byte {
	patch := managed.Patch(obj, want)
	found, _ := c.acceptedDiffs.Load(id)
	made, _ := found.(acceptedDiff)
	if left := time.Until(made.until); patch != nil && left > 0 && made.patch == string(patch) {
		c.queue.AddAfter(service, left)
		return nil
	}
	return patch
}

// recordAcceptedDiff remembers how the result of a write differs from the desired object.
func (c *reconciler) recordAcceptedDiff(id string, want map[string]any, made *unstructured.Unstructured, err error) error {
	if err != nil || made == nil {
		return err
	}
	if patch := managed.Patch(made, want); patch != nil {
		c.acceptedDiffs.Store(id, acceptedDiff{string(patch), time.Now().Add(acceptedDiffTTL)})
	} else {
		c.acceptedDiffs.Delete(id)
	}
	return nil
}
