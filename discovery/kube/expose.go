package kube

import (
	"reflect"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/finding"
)

// exposeSetting creates gateways for exported Services that have none. discovery/export says which.
const exposeSetting = "expose"

// mcsSetting creates ServiceImports. As with exposeSetting, a ClusterRole has its name.
const mcsSetting = "mcs"

// linger is how long a node port or load balancer stays after its Service has got another gateway. Remote clients use the old one for the
// DNS TTL, 5 s.
const linger = 10 * time.Second

// desiredObjects has the objects that `expose` wants for a service, and previous ones that may still be in use.
type desiredObjects struct{ active, lingering []export.Created }

// exposeObjects is the Maker of `expose`.
func (s *Source) exposeObjects(service discovery.Key) (objects []Object, known bool) {
	if until, ok := s.controller.retired.Load(service); ok && time.Now().Before(until.(time.Time)) {
		return nil, false
	}
	if found, ok := s.controller.desired.Load(service); ok {
		for _, o := range slices.Concat(found.(*desiredObjects).active, found.(*desiredObjects).lingering) {
			objects = append(objects, o)
		}
	}
	return objects, true
}

// setDesired updates the desired objects of a service.
func (w *controller) setDesired(service discovery.Key, result *export.Result) {
	before, now := &desiredObjects{}, &desiredObjects{active: result.Create}
	if found, ok := w.desired.Load(service); ok {
		before = found.(*desiredObjects)
	}
	if reflect.DeepEqual(before.active, now.active) {
		return
	}
	isRoute := func(o export.Created) bool { _, ok := o.(*unstructured.Unstructured); return ok }
	if result.Service != nil && !slices.ContainsFunc(now.active, func(o export.Created) bool { return !isRoute(o) }) {
		now.lingering = slices.DeleteFunc(slices.Clone(before.active), isRoute)
	}
	w.desired.Store(service, now)
	enqueue := func(of *desiredObjects) {
		if len(of.active)+len(of.lingering) == 0 {
			w.desired.CompareAndDelete(service, of)
		}
		w.source.LookAt(service)
	}
	enqueue(now)
	if len(now.lingering) > 0 {
		time.AfterFunc(linger, func() {
			if later := (&desiredObjects{active: now.active}); w.desired.CompareAndSwap(service, now, later) {
				enqueue(later)
			}
		})
	}
}

// applyExpose records the desired objects of a service. If they can't be created, it puts the cause into the result.
func (w *controller) applyExpose(service discovery.Key, result *export.Result) {
	if w.source.settings().Expose == nil {
		return
	}
	w.setDesired(service, result)
	if len(result.Create) == 0 {
		return
	}
	if why := w.source.reconciler.failureMessage(exposeSetting, service); why != "" && len(result.Service.Gateways) == 0 {
		result.Access = discovery.Access{Code: finding.NoGateway, Problem: discovery.NotReached + ", its gateway could not be created", Remedy: why}
	}
}

// syncExpose applies the setting, and requeues all exported Services if it has changed.
func (w *controller) syncExpose(now *export.Expose) {
	if now != nil && !reflect.DeepEqual(*now, w.options.Expose) {
		w.options.Expose = *now
		w.enqueueExported()
	}
}
