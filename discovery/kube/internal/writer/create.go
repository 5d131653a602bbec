// Package writer reconciles the objects that Isthmus creates: gateways for exported Services, virtual IPs for remote services,
// ServiceImports and EndpointSlices. It gets the desired objects from its caller, and does not know what they are for.
//
// All watchers of a cluster compare, so that each can report what is out of date, but only the leader writes. Objects that Isthmus
// did not create are never changed, apart from the annotation of rewrite.go.
package writer

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/fairqueue"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/report"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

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

// Config is what a Writer needs. Its functions are called concurrently.
type Config struct {
	// Makers return the desired objects of a service, by setting. While known is false, the existing ones stay.
	Makers map[string]func(service discovery.Key) (objects []Object, known bool)
	// Mirrors have the existing objects. Each has the index managed.ByMark.
	Mirrors []*mirror.Mirror
	// Synced is closed when Makers and Mirrors know the cluster.
	Synced <-chan struct{}

	Dynamic   dynamic.Interface // nil without an API server
	Namespace string            // the watcher's

	// Leads reports whether this replica may write.
	Leads func() bool
	// IsUrgent reports whether a service goes before others.
	IsUrgent func(discovery.Key) bool
	// Failed is called when the result of FailureMessage may have changed.
	Failed func(discovery.Key)
	// Event writes an Event about a service.
	Event func(discovery.Key, report.Event)

	Log    *slog.Logger
	Writes *prometheus.CounterVec // by result
}

// Writer keeps the created objects in the desired state.
type Writer struct {
	config        Config
	log           *slog.Logger
	queue         workqueue.TypedDelayingInterface[discovery.Key]
	backoff       *writeBackoff
	unseen        unseenWrites
	rewrites      rewrites
	acceptedDiffs sync.Map // object ID → acceptedDiff

	mu       sync.Mutex
	outdated map[discovery.Key]Outdated // guarded by mu
}

// New returns a Writer that writes nothing before Run.
func New(c Config) *Writer {
	return &Writer{
		config: c, log: lognews.Logger(c.Log), outdated: map[discovery.Key]Outdated{}, backoff: newWriteBackoff(),
		queue: fairqueue.New(workersPerNamespace, c.IsUrgent),
	}
}

// Enqueue has the objects of a service reconciled. It doesn't wait.
func (c *Writer) Enqueue(service discovery.Key) { c.queue.Add(service) }

// EnqueueAll enqueues all services that have created objects.
func (c *Writer) EnqueueAll() {
	for _, m := range c.config.Mirrors {
		for _, obj := range m.List() {
			if service, _ := managed.CreatedFor(obj); service != "" {
				c.queue.Add(service)
			}
		}
	}
}

// Run reconciles from the initial sync until ctx ends.
func (c *Writer) Run(ctx context.Context) {
	var workers sync.WaitGroup
	defer workers.Wait()
	defer c.queue.ShutDown()

	if len(c.config.Makers) > 0 && wake.Wait(ctx, c.config.Synced) {
		c.EnqueueAll()
		for range createWorkers {
			workers.Go(func() { c.work(ctx) })
		}
	}
	<-ctx.Done()
}

// work reconciles services until the queue is shut down.
func (c *Writer) work(ctx context.Context) {
	for {
		service, down := c.queue.Get()
		if down {
			return
		}
		c.reconcile(ctx, service)
		c.queue.Done(service)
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
func (c *Writer) reconcile(ctx context.Context, service discovery.Key) {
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
	if !c.config.Leads() {
		c.queue.AddAfter(service, requeueDelay) // until the leader has written, or this replica leads
		if late < leaderGracePeriod || c.config.Dynamic == nil {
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
func (c *Writer) plan(service discovery.Key) (_ []write, wantsNothing bool) {
	var removed, writes []write
	wantsNothing = true
	for _, setting := range slices.Sorted(maps.Keys(c.config.Makers)) { // a retry is recognized by its order too
		wanted, known := c.config.Makers[setting](service)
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
	// Removals come first, because another setting may want the same addresses.
	return slices.Concat(removed, writes, c.rewrites.due(service)), wantsNothing
}

// writeAll makes the writes for a service, and reports the first failure. It returns how soon to reconcile the service again.
func (c *Writer) writeAll(ctx context.Context, service discovery.Key, writes []write, isRetry bool, dryRun []string) time.Duration {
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
func (c *Writer) write(ctx context.Context, service discovery.Key, w *write, dryRun []string) error {
	timeout := changeTimeout
	if w.verb == "create" {
		timeout = createTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if w.verb == "rewrite" {
		return c.rewrite(ctx, service, w, dryRun)
	}

	changed, err := c.apply(ctx, w, dryRun)
	result := "ok"
	switch {
	case apierrors.IsConflict(err), apierrors.IsAlreadyExists(err):
		result, changed, err = "conflict", true, nil
	case err != nil:
		result, changed = "error", false
	}
	if dryRun == nil {
		c.config.Writes.WithLabelValues(result).Inc()
		if changed {
			c.unseen.add(service, w)
		}
	}
	return err
}

// planWrites returns what has to be written for a setting.
func (c *Writer) planWrites(setting string, service discovery.Key, wanted []Object) (out []write) {
	kept := map[string]bool{}
	for _, o := range wanted {
		content, hash, err := managed.WithMarks(o, setting, service)
		name := cache.NewObjectName(o.GetNamespace(), o.GetName()).String()
		w := write{writeClass: writeClass{setting: setting, kind: content.GetKind(), namespace: o.GetNamespace()}, desired: o, content: content}
		w.key, w.id = name, w.kind+" "+name
		w.signature = w.id + " " + hash
		w.mirror = mirror.Find(c.config.Mirrors, w.kind)
		if err != nil || w.mirror == nil {
			w.err = cmp.Or(err, fmt.Errorf("kind %q is not known", w.kind))
			out = append(out, w)
			continue
		}
		obj, exists, _ := w.mirror.GetByKey(name)                                      // its error is always nil
		if managed.IsStray(obj) && obj.(metav1.Object).GetDeletionTimestamp() == nil { // it is deleted first
			continue
		}
		kept[w.id] = true
		if forService, bySetting := managed.CreatedFor(obj); forService != service || bySetting != setting {
			w.verb = "create"
			if exists {
				w.err = fmt.Errorf("%s %s exists and was not created by Isthmus: rename or delete it", w.kind, name)
			}
			out = append(out, w)
			continue
		}
		w.existing = obj.(metav1.Object)
		w.patch = c.pendingPatch(service, w.id, obj, content.Object)
		if w.patch != nil {
			w.verb, w.repair = "patch", w.existing.GetAnnotations()[managed.MarkContent] == hash
			out = append(out, w)
			continue // the status follows, because the patch changes the resource version
		}
		if in, ok := obj.(*mcsv1beta1.ServiceImport); ok {
			w.verb, w.repair, w.status = "patch status", false, managed.ImportStatus(in, o.(*mcsv1beta1.ServiceImport))
			w.patch = c.pendingPatch(service, w.id+"/status", obj, w.status)
			if w.patch != nil {
				w.signature = w.id + " " + string(w.patch)
				out = append(out, w)
			}
		}
	}
	for _, m := range c.config.Mirrors {
		for _, o := range mirror.ListByIndex[metav1.Object](m, managed.ByMark, setting+" "+string(service)) {
			key := cache.NewObjectName(o.GetNamespace(), o.GetName()).String()
			id := m.Name + " " + key
			if !kept[id] && o.GetDeletionTimestamp() == nil {
				out = append(out, write{writeClass: writeClass{setting, "delete", m.Name, o.GetNamespace()}, signature: id, key: key, id: id, mirror: m, existing: o})
			}
		}
	}
	return out
}
