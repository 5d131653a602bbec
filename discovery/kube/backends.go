package kube

import (
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
	"github.com/isthmus-dns/isthmus/internal/failover/preflight"
	"github.com/isthmus-dns/isthmus/internal/failover/routedsvc"
)

// The Pods of a routed Service are in the slices of another Service, its backend. Records and created objects take them from there.

// heldRecheck is how soon a Pod that has gone is dropped from a Service without a working backend.
const heldRecheck = time.Second

// indexBackends is the index function of byBackend for Services.
func indexBackends(svc *corev1.Service) (keys []string) {
	for _, name := range routedsvc.BackendNames(svc) {
		keys = append(keys, cache.NewObjectName(svc.Namespace, name).String())
	}
	return keys
}

// withRoutedServices adds to a batch the Services whose backends are in it.
func (k *kinds) withRoutedServices(batch []item) []item {
	missing := map[item]bool{}
	for _, key := range batch {
		if key.kind != kindService {
			continue
		}
		for _, svc := range listByIndex[*corev1.Service](k.services, byBackend, key.name.String()) {
			missing[serviceItem(cache.MetaObjectToName(svc))] = true
		}
	}
	for _, key := range batch {
		delete(missing, key)
	}
	return slices.AppendSeq(batch, maps.Keys(missing))
}

// useBackend gives the input of a routed Service the Pods of its backend. The Service's own Pods stay until the selector key removes them.
// It reports whether local clients depend on the Service's record.
func (w *controller) useBackend(key cache.ObjectName, in *export.Input) (isRouted bool) {
	service := discovery.MakeKey(key.Namespace, key.Name)
	if in.Service == nil || !routedsvc.IsRequested(in.Service) {
		if _, had := w.backends.LoadAndDelete(service); had {
			w.source.LookAt(service)
		}
		return false
	}
	backend := routedsvc.Resolve(in.Service, namespaceView{w, key.Namespace}, w.published(service))
	isRouted = canBeRouted(in.Service, backend)
	if len(in.Service.Spec.Selector) == 0 { // the backend's selector must not vouch for the slices that an earlier one has left
		in.Slices = withoutManager(in.Slices)
	}
	in.Service = backend.Service
	in.Slices = append(in.Slices, backend.Slices...)
	in.BackendIP = backend.ClusterIP
	if before, _ := w.backends.Swap(service, backend); !reflect.DeepEqual(before, backend) {
		w.source.LookAt(service)
	}
	if backend.IsHeld {
		w.queue.AddAfter(serviceItem(key), heldRecheck)
	}
	return isRouted
}

// canBeRouted reports whether a Service that asks for it may pass through the tunnel. One that selects no Pods itself does so even without
// a backend, because remote clusters can still serve it.
func canBeRouted(svc *corev1.Service, backend routedsvc.Backend) bool {
	optsOut := strings.EqualFold(strings.TrimSpace(svc.Annotations[export.AnnotationImport]), "false")
	if optsOut || preflight.Unsupported(svc).Code != "" {
		return false
	}
	return routedsvc.IsComplete(svc) || backend.Problem.Code == ""
}

// withoutManager returns slices that do not claim to be derived from a selector.
func withoutManager(all []*discoveryv1.EndpointSlice) (out []*discoveryv1.EndpointSlice) {
	for _, slice := range all {
		if export.IsFromSelector(slice) {
			slice = slice.DeepCopy()
			delete(slice.Labels, discoveryv1.LabelManagedBy)
		}
		out = append(out, slice)
	}
	return out
}

// Backend returns that of a routed Service, or the zero value. Its endpoints on dead nodes are marked as in ServingSlices.
func (s *Source) Backend(service discovery.Key) routedsvc.Backend {
	stored, _ := s.controller.backends.Load(service)
	backend, _ := stored.(routedsvc.Backend)
	backend.Slices = s.nodes.ApplyWithdrawal(service, backend.Slices)
	return backend
}

// namespaceView implements routedsvc.Namespace.
type namespaceView struct {
	*controller
	namespace string
}

func (n namespaceView) Service(name string) *corev1.Service {
	return getObject[corev1.Service](n.kinds.services, cache.NewObjectName(n.namespace, name).String())
}

func (n namespaceView) Slices(service string) (own []*discoveryv1.EndpointSlice, imports bool) {
	all := listByIndex[*discoveryv1.EndpointSlice](n.kinds.slices, byService, cache.NewObjectName(n.namespace, service).String())
	count := len(all)
	own = slices.DeleteFunc(all, func(slice *discoveryv1.EndpointSlice) bool {
		return export.IsImportSlice(slice) || managed.HasMark(slice.Annotations)
	})
	slices.SortFunc(own, func(a, b *discoveryv1.EndpointSlice) int { return strings.Compare(a.Name, b.Name) })
	svc := n.Service(service)
	isVirtualIP := svc != nil && managed.HasMark(svc.Annotations)
	return own, len(own) < count || isVirtualIP
}

// HasPod is true for all addresses until the Pods have been listed, so that a starting watcher drops none.
func (n namespaceView) HasPod(addr netip.Addr) bool {
	index := n.source.cfg.Pods
	if index == nil {
		return false
	}
	state := index.State()
	return !state.Disabled && (state.Confirmed.IsZero() || index.IsInNamespace(addr, n.namespace))
}
