package kube

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
)

// Each object is trimmed to the fields that discovery/export reads before it is cached. In a cluster of 100,000 Pods the rest would take
// most of the watcher's memory: managedFields alone are half of a small object. The trimmed object is also used to detect changes, so it
// has no resourceVersion and no heartbeat times.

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
		}
		trimMeta(m)
		if _, chosen := any(out).(*export.WorkloadEntry); chosen { // by labels of any name
			m.Labels = u.GetLabels()
		}
		if trim != nil {
			trim(out)
		}
		return out, nil
	}
}

// trimMeta drops all but the name, the UID, the timestamps, and the relevant labels and annotations.
func trimMeta(m *metav1.ObjectMeta) {
	labels, annotations, fields := m.Labels, m.Annotations, m.ManagedFields
	*m = metav1.ObjectMeta{
		Namespace: m.Namespace, Name: m.Name, UID: m.UID, CreationTimestamp: m.CreationTimestamp, DeletionTimestamp: m.DeletionTimestamp,
		Labels: relevantKeys(m.Labels), Annotations: relevantKeys(m.Annotations),
	}
	if managed.HasMark(annotations) {
		m.Labels, m.Annotations = labels, annotations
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

func trimService(svc *corev1.Service) {
	trimMeta(&svc.ObjectMeta)
	svc.Status = corev1.ServiceStatus{LoadBalancer: svc.Status.LoadBalancer}
}

func trimSlice(slice *discoveryv1.EndpointSlice) {
	trimMeta(&slice.ObjectMeta)
	for i, p := range slice.Ports {
		slice.Ports[i] = discoveryv1.EndpointPort{Name: p.Name, Protocol: p.Protocol, Port: p.Port}
	}
	for i := range slice.Endpoints {
		e := &slice.Endpoints[i]
		*e = discoveryv1.Endpoint{
			Addresses:  e.Addresses[:min(len(e.Addresses), 1)],
			Conditions: e.Conditions,
			Hostname:   e.Hostname,
			NodeName:   e.NodeName,
			Zone:       e.Zone,
		}
	}
}

func trimNode(node *corev1.Node) {
	region, zone := node.Labels[corev1.LabelTopologyRegion], node.Labels[corev1.LabelTopologyZone]
	trimMeta(&node.ObjectMeta)
	node.Labels = map[string]string{corev1.LabelTopologyRegion: region, corev1.LabelTopologyZone: zone}
	node.Spec = corev1.NodeSpec{Unschedulable: node.Spec.Unschedulable, PodCIDRs: node.Spec.PodCIDRs}
	status := corev1.NodeStatus{Addresses: node.Status.Addresses}
	for _, c := range node.Status.Conditions {
		if c.Type == corev1.NodeReady {
			status.Conditions = []corev1.NodeCondition{{Type: c.Type, Status: c.Status}}
		}
	}
	node.Status = status
}

func trimIngress(ing *networkingv1.Ingress) {
	trimMeta(&ing.ObjectMeta)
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
