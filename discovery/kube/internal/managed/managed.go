// Package managed marks the objects that Isthmus creates, recognizes them, and computes the JSON merge patches that keep them in the
// desired state. It sends no request.
//
// Server-side apply is not suitable: it keeps a port that a user has added to a Service, adds ours, and rejects the result. It also adopts
// unrelated objects with the same name.
package managed

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/jsonmergepatch"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
)

// Component is the name under which objects, conditions and Events are written.
const Component = "isthmus-watcher"

// The annotations that mark created objects. Objects without them are not managed by Isthmus.
const (
	MarkFor     = export.AnnotationCreatedFor
	MarkBy      = "isthmus.dev/created-by" // the setting
	MarkContent = "isthmus.dev/content"    // HASH/NAME: a hash of what was written, to find changes without reading all fields
)

// classSuffix ends the HASH of a Service whose load balancer class Isthmus has set. The managed fields cannot tell, because they also
// attribute to Isthmus a class that a webhook has added.
const classSuffix = "+class"

// WithMarks returns an object as it is sent, with its marks.
func WithMarks(o export.Created, setting string, service discovery.Key) (*unstructured.Unstructured, string, error) {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o.DeepCopyObject()) // which gives an unstructured object as it is
	content := &unstructured.Unstructured{Object: fields}
	if err != nil {
		return content, "", err
	}
	unstructured.RemoveNestedField(fields, "metadata", "creationTimestamp")
	unstructured.RemoveNestedField(fields, "status")
	unstructured.RemoveNestedField(fields, "spec", "clusterIPs")

	hash := fingerprint(fields)
	if svc, ok := o.(*corev1.Service); ok && svc.Spec.LoadBalancerClass != nil {
		hash += classSuffix
	}
	hash += "/" + o.GetName()

	if spec, ok := fields["spec"].(map[string]any); ok && content.GetKind() == "Service" {
		off := []string{"selector", "publishNotReadyAddresses"} // reset them if another writer sets them
		if spec["sessionAffinity"] != string(corev1.ServiceAffinityClientIP) {
			off = append(off, "sessionAffinityConfig")
		}
		for _, name := range off {
			if spec[name] == nil {
				spec[name] = nil
			}
		}
	}
	namespace, name := service.Split()
	annotations := content.GetAnnotations()
	if annotations == nil {
		annotations = map[string]string{}
	}
	annotations[MarkFor], annotations[MarkBy], annotations[MarkContent] = namespace+"/"+name, setting, hash // overrides what remote clusters export
	content.SetAnnotations(annotations)
	labels := content.GetLabels()
	if labels == nil {
		labels = map[string]string{}
	}
	labels["app.kubernetes.io/managed-by"] = "isthmus"
	content.SetLabels(labels)
	return content, hash, nil
}

// HasMark reports whether an object is marked as created by Isthmus. Such objects are cached whole, to detect drift.
func HasMark(annotations map[string]string) bool { return annotations[MarkFor] != "" }

// CreatedFor returns the service and the setting that an object was created for; empty if it is not ours.
func CreatedFor(obj any) (service discovery.Key, setting string) {
	o, ok := obj.(metav1.Object)
	if !ok {
		return "", ""
	}
	marks := o.GetAnnotations()
	namespace, name, found := strings.Cut(marks[MarkFor], "/")
	if !found {
		return "", ""
	}
	return discovery.MakeKey(namespace, name), marks[MarkBy]
}

// StripForgedMark removes the mark from an object that Isthmus cannot have created. Users and tools copy objects with their annotations, and tenants
// can write any annotation. Outside the watcher's namespace, a mark counts only for a service of the object's namespace.
// See IsStray for slices.
func StripForgedMark(obj any, watcherNamespace string) {
	o, ok := obj.(metav1.Object)
	if !ok || !HasMark(o.GetAnnotations()) {
		return
	}
	marks := o.GetAnnotations()
	namespace, service, _ := strings.Cut(marks[MarkFor], "/")
	_, name, _ := strings.Cut(marks[MarkContent], "/")
	// The settings that create objects in tenants' namespaces are single words. That of the watcher's own virtual IPs is not.
	isTenants := discovery.ValidLabel(service) == nil && discovery.ValidLabel(marks[MarkBy]) == nil
	_, isSlice := obj.(*discoveryv1.EndpointSlice)
	switch {
	case name != o.GetName():
		delete(marks, MarkFor)
	case o.GetNamespace() == watcherNamespace, isTenants && o.GetNamespace() == namespace:
	case isTenants && isSlice:
		marks[MarkFor] = o.GetNamespace() + "/" + service
		marks[markStray] = "true"
	default:
		delete(marks, MarkFor)
	}
}

// markStray exists only in the cache. It is no valid name of an annotation, so that no tenant can set it.
const markStray = "stray copy"

// IsStray reports whether an object is a slice of Isthmus that was copied into another namespace, as by the restore of a backup. It
// routes to the original's Pods, so it counts as an unwanted object of the service with that name in its own namespace.
func IsStray(obj any) bool {
	o, ok := obj.(metav1.Object)
	return ok && o.GetAnnotations()[markStray] != ""
}

// ImportStatus returns what the status of a ServiceImport should be. Conditions of others stay.
func ImportStatus(now, wanted *mcsv1beta1.ServiceImport) map[string]any {
	status := wanted.Status.DeepCopy()
	status.Conditions = slices.Clone(now.Status.Conditions)
	for _, c := range wanted.Status.Conditions {
		c.LastTransitionTime = now.CreationTimestamp // it is ready since it exists
		meta.SetStatusCondition(&status.Conditions, c)
	}
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(status)
	if err != nil {
		return nil // only a type that has no JSON is an error
	}
	return map[string]any{"status": fields}
}

// Patch returns the JSON merge patch (RFC 7386) that gives an object the wanted fields, nil if it has them.
func Patch(obj any, want map[string]any) []byte {
	now, err := runtime.DefaultUnstructuredConverter.ToUnstructured(obj)
	if err != nil {
		return nil // only a type that has no JSON is an error
	}
	want = maps.Clone(want)
	delete(want, "apiVersion") // objects of Go types don't have them
	delete(want, "kind")
	hash, _, _ := unstructured.NestedString(want, "metadata", "annotations", MarkContent)
	desiredChanged := hash != "" && hash != obj.(metav1.Object).GetAnnotations()[MarkContent] // the desired state has changed
	next := mergeFields(now, want, desiredChanged).(map[string]any)
	if desiredChanged {
		pruneOwnedFields(obj.(metav1.Object), next, want)
	}
	if reflect.DeepEqual(now, next) {
		return nil
	}
	meta, _ := now["metadata"].(map[string]any)
	uid := meta["uid"]
	delete(meta, "uid")            // so that the patch has it: the API server refuses it for another object
	before, _ := json.Marshal(now) // what comes from JSON can't fail
	meta["uid"] = uid
	after, _ := json.Marshal(next)
	patch, _ := jsonmergepatch.CreateThreeWayJSONMergePatch(before, after, before)
	return patch
}

// ForVersion returns a patch that the API server applies only to one resource version of its object.
func ForVersion(patch []byte, resourceVersion string) ([]byte, error) {
	var fields map[string]any
	decoder := json.NewDecoder(bytes.NewReader(patch))
	decoder.UseNumber()
	if err := decoder.Decode(&fields); err != nil {
		return nil, err
	}
	if err := unstructured.SetNestedField(fields, resourceVersion, "metadata", "resourceVersion"); err != nil {
		return nil, err
	}
	return json.Marshal(fields)
}

// mergeFields returns the fields that an object should have. Fields that are not in want belong to the API server, to users or to other
// controllers, and are kept. If desiredChanged is true, lists are replaced, because their items may have fields of the previous desired
// state.
func mergeFields(now, want any, desiredChanged bool) any {
	switch want := want.(type) {
	case map[string]any:
		fields, _ := now.(map[string]any)
		out := make(map[string]any, len(fields)+len(want))
		maps.Copy(out, fields)
		for name, value := range want {
			if name != "selector" { // one label more selects other Pods
				value = mergeFields(fields[name], value, desiredChanged)
			}
			if value != nil {
				out[name] = value
			} else if fields[name] != nil {
				delete(out, name)
			}
		}
		return out
	case []any:
		items, _ := now.([]any)
		if desiredChanged || len(items) != len(want) {
			return want
		}
		for i := range want {
			if !reflect.DeepEqual(mergeFields(items[i], want[i], desiredChanged), items[i]) {
				return want // a port keeps nothing of the one before
			}
		}
		return now
	case int64:
		if want == 0 { // the API server chooses, such as the target port of a Service
			return now
		}
	}
	return want
}

// pruneOwnedFields removes the fields that Isthmus has set and no longer wants. In a Service's spec these are only a few, because
// webhooks may have set others under our field manager.
func pruneOwnedFields(o metav1.Object, next, want map[string]any) {
	_, service := o.(*corev1.Service)
	ourSpec := []string{"loadBalancerSourceRanges", "allocateLoadBalancerNodePorts"}
	if strings.Contains(o.GetAnnotations()[MarkContent], classSuffix+"/") {
		ourSpec = append(ourSpec, "loadBalancerClass") // it is immutable, so the writer recreates the Service
	}

	for _, path := range [][]string{{"metadata", "annotations"}, {"metadata", "labels"}, {"spec"}} {
		has, _, _ := unstructured.NestedFieldNoCopy(next, path...)
		wants, _, _ := unstructured.NestedFieldNoCopy(want, path...)
		fields, _ := has.(map[string]any)
		wanted, _ := wants.(map[string]any)
		maps.DeleteFunc(fields, func(name string, _ any) bool {
			_, stays := wanted[name]
			ours := !service || len(path) > 1 || slices.Contains(ourSpec, name)
			return !stays && ours && OwnsField(o, name)
		})
	}
}

// OwnsField reports whether Isthmus is the manager of a field, a label or an annotation.
func OwnsField(o metav1.Object, field string) bool {
	return slices.ContainsFunc(o.GetManagedFields(), func(by metav1.ManagedFieldsEntry) bool {
		return by.Manager == Component && by.FieldsV1 != nil && bytes.Contains(by.FieldsV1.GetRawBytes(), []byte(`"f:`+field+`":`))
	})
}

func fingerprint(fields any) string {
	text, _ := json.Marshal(fields) // with sorted keys; what comes from JSON can't fail
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:8])
}
