package kube

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/tools/cache"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/nodes"
	"github.com/isthmus-dns/isthmus/internal/failover/preflight"
)

// getObject returns the object of that key, nil if there is none.
func getObject[T any](m *mirror.Mirror, key string) *T {
	obj, _, _ := m.GetByKey(key) // its error is always nil
	t, _ := obj.(*T)
	return t
}

// finder returns a function that finds objects of a kind.
func finder[T any](m *mirror.Mirror) func(export.Object) *T {
	return func(at export.Object) *T { return getObject[T](m, at.String()) }
}

// listByIndex returns the objects under a value of an index.
func listByIndex[T any](m *mirror.Mirror, index, value string) []T {
	return mirror.ListByIndex[T](m, index, value)
}

func filterByType[T any](objs []any) []T { return mirror.FilterByType[T](objs) }

// exportInput returns what the objects say about a Service.
func (k *kinds) exportInput(key cache.ObjectName) export.Input {
	in := export.Input{
		Service:       getObject[corev1.Service](k.services, key.String()),
		Slices:        listByIndex[*discoveryv1.EndpointSlice](k.slices, byService, key.String()),
		Export:        getObject[serviceExport](k.exports, key.String()).export(),
		Nodes:         k.node,
		Ingresses:     listByIndex[*networkingv1.Ingress](k.ingresses, byBackend, key.String()),
		Gateway:       finder[export.Gateway](k.gateways),
		ListenerSet:   finder[export.Gateway](k.listenerSets),
		Second:        getObject[corev1.Service](k.services, cache.NewObjectName(key.Namespace, export.CreatedName(key.Name)).String()),
		Routes:        k.routesBy(byBackend, key.String()),
		RoutesFor:     func(host string) []*export.Route { return k.routesBy(byHost, host) },
		Balancers:     k.balancers,
		NodeNames:     k.nodes.ListKeys,
		Unschedulable: k.countUnschedulable,
	}
	return in
}

func (k *kinds) node(name string) *corev1.Node { return getObject[corev1.Node](k.nodes, name) }

// routesBy returns the routes of all kinds under a value of an index.
func (k *kinds) routesBy(index, value string) (out []*export.Route) {
	for _, routes := range k.routes {
		out = append(out, listByIndex[*export.Route](routes, index, value)...)
	}
	return out
}

// balancers returns the load balancers with an address. Only EndpointSlices know the number of a named target port.
func (k *kinds) balancers(address string) []*corev1.Service {
	all := listByIndex[*corev1.Service](k.services, byAddress, address)
	for i, svc := range all {
		numbered := *svc
		all[i], numbered.Spec.Ports = &numbered, slices.Clone(svc.Spec.Ports)
		for _, slice := range listByIndex[*discoveryv1.EndpointSlice](k.slices, byService, svc.Namespace+"/"+svc.Name) {
			for _, to := range slice.Ports {
				j := slices.IndexFunc(svc.Spec.Ports, func(p corev1.ServicePort) bool { return to.Name != nil && *to.Name == p.Name })
				if j >= 0 && to.Port != nil {
					numbered.Spec.Ports[j].TargetPort = intstr.FromInt32(*to.Port)
				}
			}
		}
	}
	return all
}

// serviceExport is a ServiceExport of any version (KEP-1645).
type serviceExport struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`

	Spec struct {
		ExportedLabels      map[string]string `json:"exportedLabels"`
		ExportedAnnotations map[string]string `json:"exportedAnnotations"`
	} `json:"spec"`
	Status struct {
		Conditions []metav1.Condition `json:"conditions"`
	} `json:"status"`
}

// export converts e for discovery/export. It returns nil if e is nil or being deleted.
func (e *serviceExport) export() *export.Export {
	if e == nil || e.DeletionTimestamp != nil {
		return nil
	}
	return &export.Export{
		Namespace: e.Namespace, Name: e.Name, CreatedAt: e.CreationTimestamp.Time, Labels: e.Spec.ExportedLabels, Annotations: e.Spec.ExportedAnnotations,
	}
}

// Holders returns the addresses of the cluster's nodes and load balancers, each with what has it, such as "node n1".
// Services count even if they are not exported. The result is nil until all objects are known.
func (s *Source) Holders() map[netip.Addr]string {
	if !isClosed(s.controller.synced) {
		return nil
	}
	k, out := s.controller.kinds, map[netip.Addr]string{}
	for _, node := range filterByType[*corev1.Node](k.nodes.List()) {
		for _, at := range node.Status.Addresses {
			a, err := netip.ParseAddr(at.Address) // some are host names
			if holder := "node " + node.Name; err == nil && (out[a] == "" || holder < out[a]) {
				out[a] = holder
			}
		}
	}
	for _, address := range k.services.ListIndexFuncValues(byAddress) {
		if a, err := netip.ParseAddr(address); err == nil && out[a] == "" {
			var names []string
			for _, svc := range listByIndex[*corev1.Service](k.services, byAddress, address) {
				names = append(names, exportedBy(svc).String())
			}
			if len(names) > 0 { // the last one may have gone
				out[a] = "load balancer of " + slices.Min(names)
			}
		}
	}
	return out
}

// CreatedServices returns the Services that a setting has created, by the service that they are for. It is nil until the
// cluster is known.
func (s *Source) CreatedServices(setting string) map[discovery.Key]*corev1.Service {
	if !isClosed(s.controller.synced) {
		return nil
	}
	created := map[discovery.Key]*corev1.Service{}
	for _, mark := range s.controller.kinds.services.ListIndexFuncValues(managed.ByMark) {
		if service, ours := strings.CutPrefix(mark, setting+" "); ours {
			for _, svc := range listByIndex[*corev1.Service](s.controller.kinds.services, managed.ByMark, mark) {
				created[discovery.Key(service)] = svc
			}
		}
	}
	return created
}

// CreatedChanged returns a channel that is closed when a created Service is added, changed or deleted, and after the initial sync. Take it
// before you call [Source.CreatedServices], so that you miss no change.
func (s *Source) CreatedChanged() <-chan struct{} { return s.createdServices.Changed() }

// Namespace returns a namespace, nil if there is none. Namespaces are only known with Settings.MCS.
func (s *Source) Namespace(name string) *corev1.Namespace {
	if s.controller.kinds.namespaces == nil {
		return nil
	}
	return getObject[corev1.Namespace](s.controller.kinds.namespaces, name)
}

// Service returns a Service, or nil. It must not be changed.
func (s *Source) Service(service discovery.Key) *corev1.Service {
	return getObject[corev1.Service](s.controller.kinds.services, cache.NewObjectName(service.Split()).String())
}

// Importers returns the Services that have isthmus.dev/import, are routed, or are global for Cilium. They must not be changed.
func (s *Source) Importers() []*corev1.Service {
	return listByIndex[*corev1.Service](s.controller.kinds.services, mayImport, mayImport)
}

// Slices returns the EndpointSlices of a Service. They must not be changed.
func (s *Source) Slices(service discovery.Key) []*discoveryv1.EndpointSlice {
	return listByIndex[*discoveryv1.EndpointSlice](s.controller.kinds.slices, byService, cache.NewObjectName(service.Split()).String())
}

// Ingresses returns those that route to a Service. They must not be changed.
func (s *Source) Ingresses(service discovery.Key) []*networkingv1.Ingress {
	all := listByIndex[*networkingv1.Ingress](s.controller.kinds.ingresses, byBackend, cache.NewObjectName(service.Split()).String())
	slices.SortFunc(all, func(a, b *networkingv1.Ingress) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// Platform returns what the nodes say about the data plane.
func (s *Source) Platform() preflight.Platform {
	return ptr.Deref(s.controller.platform.Load(), preflight.Platform{})
}

// ImportSlices returns the slices of importing Services that list ports of the tunnel. They must not be changed.
func (s *Source) ImportSlices() []*discoveryv1.EndpointSlice {
	return listByIndex[*discoveryv1.EndpointSlice](s.controller.kinds.slices, listsTunnel, listsTunnel)
}

// SelectsPods reports whether a local Service has endpoints in a slice that no watcher has written.
func (s *Source) SelectsPods(service discovery.Key) bool {
	return slices.ContainsFunc(s.Slices(service), func(slice *discoveryv1.EndpointSlice) bool {
		return !managed.HasMark(slice.Annotations) && len(slice.Endpoints) > 0
	})
}

// Each object is trimmed to the fields that discovery/export reads before it is cached. In a cluster of 100,000 Pods the rest would take
// most of the watcher's memory: managedFields alone are half of a small object. The trimmed object is also used to detect changes, so it
// has no heartbeat times, and a resourceVersion only if Isthmus has created it.

// trimTransform makes a transform that changes objects in place. It may see an object twice.
func trimTransform[T any](trim func(*T)) cache.TransformFunc {
	return func(obj any) (any, error) {
		typedHandler(trim)(obj)
		return obj, nil
	}
}

// convertTransform returns a transform that converts an unstructured object into a small type and calls trim. An object that does not fit the type
// keeps only its metadata.
func convertTransform[T any, P interface {
	*T
	metav1.ObjectMetaAccessor
}](trim func(P)) cache.TransformFunc {
	return func(obj any) (any, error) {
		u, ok := obj.(*unstructured.Unstructured)
		if !ok {
			return obj, nil
		}
		content := maps.Clone(u.Object)
		delete(content, "metadata") // mostly managedFields
		out := P(new(T))
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(content, out); err != nil {
			out = P(new(T))
		}
		m := out.GetObjectMeta().(*metav1.ObjectMeta)
		*m = metav1.ObjectMeta{
			Namespace: u.GetNamespace(), Name: u.GetName(), UID: u.GetUID(), CreationTimestamp: u.GetCreationTimestamp(), DeletionTimestamp: u.GetDeletionTimestamp(),
			Labels: u.GetLabels(), Annotations: u.GetAnnotations(),
		}
		if managed.HasMark(m.Annotations) {
			m.ManagedFields = u.GetManagedFields()
			m.ResourceVersion = u.GetResourceVersion()
		}
		trimMeta(m)
		if _, chosen := any(out).(*export.WorkloadEntry); chosen { // by labels of any name
			m.Labels = u.GetLabels()
		}
		if route, isRoute := any(out).(*export.Route); isRoute && export.WantsHosts(route) {
			forgetOutdatedRefusals(route, u)
		}
		if trim != nil {
			trim(out)
		}
		return out, nil
	}
}

// forgetOutdatedRefusals makes the false conditions of a route unknown if they are about an earlier spec. from has the generations,
// which the cache omits because each edit changes them.
func forgetOutdatedRefusals(route *export.Route, from *unstructured.Unstructured) {
	var raw struct {
		Status struct {
			Parents []struct {
				Conditions []struct {
					ObservedGeneration int64 `json:"observedGeneration"`
				} `json:"conditions"`
			} `json:"parents"`
		} `json:"status"`
	}
	if len(route.Status.Parents) == 0 || runtime.DefaultUnstructuredConverter.FromUnstructured(from.Object, &raw) != nil {
		return
	}

	for i, parent := range route.Status.Parents {
		for j, c := range parent.Conditions {
			observed := raw.Status.Parents[i].Conditions[j].ObservedGeneration // 0 if the controller sets none
			if c.Status == string(metav1.ConditionFalse) && observed != 0 && observed < from.GetGeneration() {
				parent.Conditions[j].Status = string(metav1.ConditionUnknown)
			}
		}
	}
}

// trimMeta drops all but the name, the UID, the timestamps, and the relevant labels and annotations.
func trimMeta(m *metav1.ObjectMeta) {
	labels, annotations, fields, version := m.Labels, m.Annotations, m.ManagedFields, m.ResourceVersion
	*m = metav1.ObjectMeta{
		Namespace: m.Namespace, Name: m.Name, UID: m.UID, CreationTimestamp: m.CreationTimestamp, DeletionTimestamp: m.DeletionTimestamp,
		Labels: relevantKeys(m.Labels), Annotations: relevantKeys(m.Annotations),
	}
	if managed.HasMark(annotations) {
		m.Labels, m.Annotations, m.ResourceVersion = labels, annotations, version
		m.ManagedFields = slices.DeleteFunc(fields, func(by metav1.ManagedFieldsEntry) bool { return by.Manager != managed.Component })
	}
}

// relevantKeys returns the labels or annotations that are read, including the marks of created objects.
func relevantKeys(all map[string]string) map[string]string {
	var out map[string]string
	for name, value := range all {
		if export.Reads(name) {
			if out == nil {
				out = map[string]string{}
			}
			out[name] = value
		}
	}
	return out
}

// publishAnnotation returns the annotations to keep of a kind that cannot publish hosts: just enough to report the attempt.
func publishAnnotation(object metav1.Object) map[string]string {
	if !export.WantsHosts(object) {
		return nil
	}
	return map[string]string{export.AnnotationPublish: "true"}
}

// trimMetaForPreflight is trimMeta, but keeps what the preflight of imports reads.
func trimMetaForPreflight(m *metav1.ObjectMeta) {
	annotations, owners := m.Annotations, m.OwnerReferences
	trimMeta(m)
	for name, value := range annotations {
		if preflight.Reads(name) {
			metav1.SetMetaDataAnnotation(m, name, value[:min(len(value), validation.DNS1123SubdomainMaxLength)])
		}
	}
	if i := slices.IndexFunc(owners, preflight.ReadsOwner); i >= 0 {
		m.OwnerReferences = []metav1.OwnerReference{owners[i]}
	}
}

func trimService(svc *corev1.Service) {
	if len(indexImport(svc)) > 0 {
		trimMetaForPreflight(&svc.ObjectMeta)
	} else {
		trimMeta(&svc.ObjectMeta)
	}
	svc.Status = corev1.ServiceStatus{LoadBalancer: svc.Status.LoadBalancer}
}

// sliceTrimmer returns how slices are trimmed. Those of Isthmus's own Services keep the names of their Pods.
func sliceTrimmer(watcherNamespace string) func(*discoveryv1.EndpointSlice) {
	return func(slice *discoveryv1.EndpointSlice) {
		trimMeta(&slice.ObjectMeta)
		for i, p := range slice.Ports {
			slice.Ports[i] = discoveryv1.EndpointPort{Name: p.Name, Protocol: p.Protocol, Port: p.Port}
		}
		namespace, service := export.Owner(slice)
		isOwn := namespace == watcherNamespace && nodes.IsOwnService(service)
		for i, e := range slice.Endpoints {
			slice.Endpoints[i] = discoveryv1.Endpoint{
				Addresses:  e.Addresses[:min(len(e.Addresses), 1)],
				Conditions: e.Conditions,
				Hostname:   e.Hostname,
				NodeName:   e.NodeName,
				Zone:       e.Zone,
			}
			switch {
			case e.TargetRef == nil:
			case isOwn:
				slice.Endpoints[i].TargetRef = &corev1.ObjectReference{Name: e.TargetRef.Name, UID: e.TargetRef.UID}
			case !export.IsFromSelector(slice): // it tells Pods from external machines
				slice.Endpoints[i].TargetRef = &corev1.ObjectReference{Kind: e.TargetRef.Kind}
			}
		}
	}
}

func trimNode(node *corev1.Node) {
	region, zone := node.Labels[corev1.LabelTopologyRegion], node.Labels[corev1.LabelTopologyZone]
	platform := preflight.PlatformOf([]*corev1.Node{node})
	trimMeta(&node.ObjectMeta)
	node.Labels = map[string]string{corev1.LabelTopologyRegion: region, corev1.LabelTopologyZone: zone}
	if platform.WindowsNode != "" {
		node.Labels[corev1.LabelOSStable] = string(corev1.Windows)
	}
	if platform.OVNNode != "" {
		metav1.SetMetaDataAnnotation(&node.ObjectMeta, preflight.AnnotationOVN, "")
	}
	var taints []corev1.Taint
	if slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Effect != corev1.TaintEffectPreferNoSchedule }) {
		taints = []corev1.Taint{{Effect: corev1.TaintEffectNoSchedule}}
	}
	node.Spec = corev1.NodeSpec{Unschedulable: node.Spec.Unschedulable, PodCIDRs: node.Spec.PodCIDRs, Taints: taints}
	status := corev1.NodeStatus{Addresses: node.Status.Addresses, DaemonEndpoints: node.Status.DaemonEndpoints}
	for _, c := range node.Status.Conditions {
		if c.Type == corev1.NodeReady {
			status.Conditions = []corev1.NodeCondition{{Type: c.Type, Status: c.Status}}
		}
	}
	node.Status = status
}

func trimIngress(ing *networkingv1.Ingress) {
	trimMetaForPreflight(&ing.ObjectMeta)
	export.BoundIngress(ing)
	for i := range ing.Spec.TLS {
		ing.Spec.TLS[i].SecretName = ""
	}
	for i := range ing.Spec.Rules {
		if http := ing.Spec.Rules[i].HTTP; http != nil {
			for j := range http.Paths {
				if http.Paths[j].PathType = nil; !export.SharedHost(ing.Spec.Rules[i].Host) {
					http.Paths[j].Path = ""
				}
			}
		}
	}
}

func trimServiceCIDR(r *networkingv1.ServiceCIDR) {
	trimMeta(&r.ObjectMeta)
	r.Status = networkingv1.ServiceCIDRStatus{}
}
