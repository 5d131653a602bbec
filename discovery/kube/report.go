package kube

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/go-logr/logr"
	"golang.org/x/time/rate"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
	"k8s.io/klog/v2"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/kubernetes"
)

const (
	// reportPause lets changes gather: a Service that is made with its load balancer is Pending for moments only.
	reportPause = time.Second
	// reportEvery is how often each Service is looked at: for what other clusters export, and for what was not written. The
	// Multi-Cluster Services API's tests wait 20 s for a conflict. Looking takes microseconds.
	reportEvery = 10 * time.Second
	// reportRate and reportBurst bound how many Services are written about: 2,000 ServiceExports that are made at once
	// have their conditions after 100 s, and the API server has other things to do.
	reportRate, reportBurst = 20, 100
	// forbiddenFor is how long conditions are not written after the API server has forbidden it.
	forbiddenFor = time.Minute
	// component is the name under which conditions and Events are written.
	component = "isthmus-watcher"
)

// note stores the verdict on a Service, nil for none. If this replica leads, it is reported.
func (w *watch) note(key cache.ObjectName, now *verdict) {
	_, had := w.verdicts[key]
	if now != nil {
		w.verdicts[key] = *now
	} else {
		delete(w.verdicts, key)
	}
	if w.reports != nil && (had || now != nil) {
		w.reports.AddAfter(key, reportPause)
	}
}

// reporter is one term of Report.
type reporter struct {
	source    *Source
	watch     *watch
	events    kubernetes.Recorder
	limit     *rate.Limiter
	told      map[cache.ObjectName]told
	forbidden time.Time // when conditions were forbidden last
	complain  sync.Once
}

// told is what was last written about a Service.
type told struct {
	notes    []note
	conflict bool
	refused  []metav1.Condition // the API server won't have them; tried again when they change
}

// Report tells the owners of declared Services what became of them, until ctx ends: conditions on ServiceExports, and
// Events on Services. Only the replica that leads calls it.
func (s *Source) Report(ctx context.Context) {
	w := s.watch
	if !waitFor(ctx, w.first) { // else all that was exported long ago would be news
		return
	}
	ctx = klog.NewContext(ctx, logr.Discard()) // written logs what matters, once
	r := &reporter{source: s, watch: w, limit: rate.NewLimiter(reportRate, reportBurst), told: map[cache.ObjectName]told{}}
	events, stop := kubernetes.Record(ctx, s.cfg.Client, corev1.EventSource{Component: component, Host: s.cfg.Identity},
		func(err error) { r.written("Events", err) })
	defer stop()
	r.events = events

	queue := workqueue.NewTypedDelayingQueue[cache.ObjectName]()
	defer context.AfterFunc(ctx, queue.ShutDown)()
	w.mu.Lock()
	w.reports, w.events = queue, r.events
	for key, v := range w.verdicts {
		r.told[key] = told{notes: []note{v.reachable(), v.harmless()}} // only what is wrong is news
		queue.Add(key)
	}
	w.mu.Unlock()
	defer func() {
		w.mu.Lock()
		w.reports, w.events = nil, nil
		w.mu.Unlock()
		s.metrics.conflicts.Set(0)
	}()
	for {
		key, down := queue.Get()
		if down {
			return
		}
		if r.report(ctx, key) {
			queue.AddAfter(key, reportEvery)
		}
		queue.Done(key)
	}
}

// report writes the Events and conditions of a Service that have changed. It returns false if the Service is not declared
// any more, so that it need not be looked at again.
func (r *reporter) report(ctx context.Context, key cache.ObjectName) bool {
	w := r.watch
	w.mu.Lock()
	v, declared := w.verdicts[key]
	own := w.own
	w.mu.Unlock()
	var reason, message, joined string
	if name := discovery.MakeKey(key.Namespace, key.Name); v.exported {
		if table := r.source.cfg.Table; table != nil && own != nil {
			table.Visit([]discovery.Key{name}, func(e *discovery.Entry) bool {
				reason, message = export.Conflict(own.Name, e.Candidates)
				return true
			})
		}
		if r.source.cfg.JoinedBy != nil {
			joined = r.source.cfg.JoinedBy(name)
		}
	}
	before := r.told[key]
	now := told{notes: notes(&v, message, joined), conflict: reason != "", refused: before.refused}
	if now.conflict != before.conflict {
		r.source.metrics.conflicts.Add(map[bool]float64{true: 1, false: -1}[now.conflict])
	}
	if !declared {
		delete(r.told, key)
		return false
	}
	about, news := w.about(key), []note(nil)
	for _, n := range now.notes {
		if about != nil && !slices.Contains(before.notes, n) {
			news = append(news, n)
		}
	}
	want := conditions(&v, reason, message)
	e, stale := w.stale(key, want)
	if slices.Equal(want, before.refused) || time.Since(r.forbidden) < forbiddenFor {
		stale = nil
	}
	if len(news)+len(stale) > 0 && r.limit.Wait(ctx) != nil {
		return false
	}
	for _, n := range news {
		r.events.Event(about, n.kind, n.reason, n.text)
	}
	if len(stale) > 0 && !r.apply(ctx, e, stale) {
		now.refused = want
	}
	r.told[key] = now
	return true
}

// about returns the object that a verdict is about, nil if it is not there.
func (w *watch) about(key cache.ObjectName) *corev1.ObjectReference {
	if at, ok := isEntry(key); ok {
		if e := w.kinds.entry(at); e != nil {
			return &corev1.ObjectReference{APIVersion: export.IstioGroup + "/v1", Kind: "ServiceEntry", Namespace: e.Namespace, Name: e.Name, UID: e.UID}
		}
		return nil
	}
	if svc := get[corev1.Service](w.kinds.services, key.String()); svc != nil {
		return &corev1.ObjectReference{APIVersion: "v1", Kind: "Service", Namespace: svc.Namespace, Name: svc.Name, UID: svc.UID}
	}
	return nil
}

// tell writes an Event about a service at once, if this replica leads.
func (w *watch) tell(key cache.ObjectName, n note) {
	w.mu.Lock()
	events := w.events
	w.mu.Unlock()
	if about := w.about(key); events != nil && about != nil {
		events.Event(about, n.kind, n.reason, n.text)
	}
}

// stale returns the ServiceExport of a Service and the conditions to write, none if it has them.
func (w *watch) stale(key cache.ObjectName, want []metav1.Condition) (e *serviceExport, out []metav1.Condition) {
	if e = get[serviceExport](w.kinds.exports, key.String()); e.export() == nil {
		return nil, nil
	}
	all, changed := slices.Clone(e.Status.Conditions), false
	for _, c := range want {
		changed = meta.SetStatusCondition(&all, c) || changed
		out = append(out, *meta.FindStatusCondition(all, c.Type)) // with the time of the last transition
	}
	if !changed {
		return nil, nil
	}
	return e, out
}

// apply writes conditions of a ServiceExport; false when the API server won't have them. It does not take conditions that
// another controller has written since: two implementations of the Multi-Cluster Services API would fight for ever.
func (r *reporter) apply(ctx context.Context, e *serviceExport, conditions []metav1.Condition) bool {
	status := &serviceExport{TypeMeta: e.TypeMeta, ObjectMeta: metav1.ObjectMeta{Namespace: e.Namespace, Name: e.Name}}
	status.Status.Conditions = conditions
	content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(status)
	if err == nil {
		gvr := e.GroupVersionKind().GroupVersion().WithResource("serviceexports")
		_, err = r.source.cfg.Dynamic.Resource(gvr).Namespace(e.Namespace).ApplyStatus(ctx, e.Name, &unstructured.Unstructured{Object: content},
			metav1.ApplyOptions{FieldManager: component})
	}
	if apierrors.IsForbidden(err) {
		r.forbidden = time.Now()
	}
	r.written("conditions of ServiceExports", err)
	return !apierrors.IsConflict(err) && !apierrors.IsInvalid(err)
}

// written counts what was written, and logs the first refusal of a term.
func (r *reporter) written(what string, err error) {
	if err == nil {
		r.source.metrics.reports.WithLabelValues("ok").Inc()
		return
	}
	r.source.metrics.reports.WithLabelValues("error").Inc()
	if unreachable(err) || apierrors.IsNotFound(err) || apierrors.IsTooManyRequests(err) || apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause) {
		return // it is tried again, or has gone
	}
	r.complain.Do(func() {
		r.source.log.Warn("what became of Services can't be told. If it is forbidden, let the ClusterRole isthmus-watcher patch "+
			"serviceexports/status, and create and patch events: "+rights(""), slog.String("what", what), slog.Any("error", err))
	})
}
