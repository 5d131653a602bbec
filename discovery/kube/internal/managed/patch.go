package managed

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/jsonmergepatch"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"
)

// This file computes the patches that bring a created object to its desired state. Fields that Isthmus does not set belong
// to the API server, to users or to other controllers, and are kept.
//
// It works on objects as JSON maps. It merges the desired fields into the current ones, which gives the next ones, and the
// patch is the difference from current to next. The desired value of a field decides what happens to it:
//
//	absent          kept (*)
//	nil             removed
//	the integer 0   kept, because the API server chooses the value
//	a map           merged field by field, except for a selector, which is replaced
//	a list          kept if it has the desired items, perhaps with further fields, and otherwise replaced (*)
//	anything else   replaced
//
// (*) These two rules keep what others have added. But if the desired state has changed since the last write, a further
// field may also be a leftover of the previous state. Lists are then always replaced, and pruneOwnedFields removes the
// absent fields that Isthmus itself has set.

// Patch returns the JSON merge patch (RFC 7386) that gives an object the desired fields, nil if it has them. obj must be a
// metav1.Object, and desired comes from WithMarks or ImportStatus.
func Patch(obj any, desired map[string]any) []byte {
	current, err := runtime.DefaultUnstructuredConverter.ToUnstructured(obj)
	if err != nil {
		return nil // only a type that has no JSON is an error
	}
	desired = maps.Clone(desired)
	delete(desired, "apiVersion") // a cached object of a Go type lacks these two fields, so they would always differ
	delete(desired, "kind")

	existing := obj.(metav1.Object)
	desiredChanged := hasDesiredChanged(existing, desired)
	next := mergeMap(current, desired, desiredChanged)
	if desiredChanged {
		pruneOwnedFields(existing, next, desired)
	}

	if reflect.DeepEqual(current, next) {
		return nil
	}
	return diffWithUID(current, next)
}

// hasDesiredChanged reports whether an object was last written for another desired state, by comparing the hashes in
// MarkContent. If it was not, any difference comes from another writer. A desired status has no hash, and counts as unchanged.
func hasDesiredChanged(existing metav1.Object, desired map[string]any) bool {
	hash, _, _ := unstructured.NestedString(desired, "metadata", "annotations", MarkContent)
	return hash != "" && hash != existing.GetAnnotations()[MarkContent]
}

// mergeValue returns the value that a field should have, given its current and its desired value. nil means no field.
func mergeValue(current, desired any, replaceLists bool) any {
	switch desired := desired.(type) {
	case map[string]any:
		fields, _ := current.(map[string]any)
		return mergeMap(fields, desired, replaceLists)
	case []any:
		// Items are not merged one by one, because a port would then inherit fields from the port that had its index before.
		items, _ := current.([]any)
		if !replaceLists && hasDesiredItems(items, desired) {
			return current
		}
	case int64:
		if desired == 0 { // such as the target port of a Service
			return current
		}
	}
	return desired
}

// mergeMap returns the current fields with the desired ones merged in. A desired value of nil removes a field.
func mergeMap(current, desired map[string]any, replaceLists bool) map[string]any {
	merged := make(map[string]any, len(current)+len(desired))
	maps.Copy(merged, current)

	for name, value := range desired {
		if name != "selector" { // a selector is replaced, because one more label selects other Pods
			value = mergeValue(current[name], value, replaceLists)
		}
		if value != nil {
			merged[name] = value
		} else if current[name] != nil { // deleting a null would count as a difference
			delete(merged, name)
		}
	}
	return merged
}

// hasDesiredItems reports whether a list has the desired items in their order, possibly with further fields. An item has
// the desired fields if merging them in changes nothing.
func hasDesiredItems(current, desired []any) bool {
	return slices.EqualFunc(current, desired, func(item, desiredItem any) bool {
		const replaceLists = false // so that nested lists may have further fields too
		return reflect.DeepEqual(mergeValue(item, desiredItem, replaceLists), item)
	})
}

// pruneOwnedFields removes from next the annotations, labels and spec fields that Isthmus has set in the existing object, and
// no longer wants. mergeMap has copied these maps, because they are desired too.
func pruneOwnedFields(existing metav1.Object, next, desired map[string]any) {
	prune := func(mayRemove func(metav1.Object, string) bool, path ...string) {
		desiredFields := nestedMap(desired, path...)
		maps.DeleteFunc(nestedMap(next, path...), func(name string, _ any) bool {
			_, isDesired := desiredFields[name]
			return !isDesired && mayRemove(existing, name)
		})
	}
	prune(OwnsField, "metadata", "annotations")
	prune(OwnsField, "metadata", "labels")
	prune(ownsSpecField, "spec")
}

// ownsSpecField is OwnsField for a spec. Of a Service, only a few fields count, because the API server also attributes to
// Isthmus the fields that a webhook has added to its request.
func ownsSpecField(o metav1.Object, name string) bool {
	_, isService := o.(*corev1.Service)
	switch {
	case !isService, name == "loadBalancerSourceRanges", name == "allocateLoadBalancerNodePorts":
		return OwnsField(o, name)
	case name == "loadBalancerClass": // it is immutable, so the patch is refused, and package writer recreates the Service
		return hasSetClass(o) && OwnsField(o, name)
	}
	return false
}

// nestedMap returns the map at a path without copying it, or nil.
func nestedMap(fields map[string]any, path ...string) map[string]any {
	value, _, _ := unstructured.NestedFieldNoCopy(fields, path...)
	nested, _ := value.(map[string]any)
	return nested
}

// OwnsField reports whether Isthmus is the manager of a field, a label or an annotation. metadata.managedFields lists each
// field of a manager as "f:NAME". OwnsField searches for that key alone, at any depth.
func OwnsField(o metav1.Object, field string) bool {
	return slices.ContainsFunc(o.GetManagedFields(), func(by metav1.ManagedFieldsEntry) bool {
		return by.Manager == Component && by.FieldsV1 != nil && bytes.Contains(by.FieldsV1.GetRawBytes(), []byte(`"f:`+field+`":`))
	})
}

// diffWithUID returns the merge patch from current to next. The patch includes the object's UID, so that the API server
// refuses it for another object of the same name.
func diffWithUID(current, next map[string]any) []byte {
	// A patch has only what differs, so leave the UID out of the old text.
	metadata := maps.Clone(nestedMap(current, "metadata"))
	delete(metadata, "uid")
	withoutUID := maps.Clone(current)
	withoutUID["metadata"] = metadata

	before, _ := json.Marshal(withoutUID) // what comes from JSON can't fail
	after, _ := json.Marshal(next)
	patch, _ := jsonmergepatch.CreateThreeWayJSONMergePatch(before, after, before) // with before twice, it is a plain diff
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

// ImportStatus returns the desired status of a ServiceImport, as fields for Patch. The conditions of other controllers stay.
func ImportStatus(current, desired *mcsv1beta1.ServiceImport) map[string]any {
	status := desired.Status.DeepCopy()
	status.Conditions = slices.Clone(current.Status.Conditions)
	for _, c := range desired.Status.Conditions {
		if meta.FindStatusCondition(status.Conditions, c.Type) == nil { // a later change gets its own time
			c.LastTransitionTime = current.CreationTimestamp
		}
		meta.SetStatusCondition(&status.Conditions, c)
	}

	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(status)
	if err != nil {
		return nil // only a type that has no JSON is an error
	}
	return map[string]any{"status": fields}
}
