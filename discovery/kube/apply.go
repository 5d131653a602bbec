package kube

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/jsonmergepatch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/apiserver"
)

// This file writes the objects that create.go plans, as JSON merge patches against the existing ones. Server-side apply is not suitable: it
// keeps a port that a user has added to a Service, adds ours, and rejects the result. It also adopts unrelated objects with the same name.

// The address of a deleted Service becomes free a moment after it is gone.
const addressAttempts, addressRetryDelay = 5, 200 * time.Millisecond

// withMarks returns an object as it is sent, with its marks.
func withMarks(o Object, setting string, service discovery.Key) (*unstructured.Unstructured, string, error) {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o.DeepCopyObject()) // which gives an unstructured object as it is
	content := &unstructured.Unstructured{Object: fields}
	if err != nil {
		return content, "", err
	}
	unstructured.RemoveNestedField(fields, "metadata", "creationTimestamp")
	unstructured.RemoveNestedField(fields, "status")
	unstructured.RemoveNestedField(fields, "spec", "clusterIPs")
	hash := fingerprint(fields) + "/" + o.GetName()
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
	annotations[markFor], annotations[markBy], annotations[markContent] = namespace+"/"+name, setting, hash // overrides what remote clusters export
	content.SetAnnotations(annotations)
	labels := content.GetLabels()
	if labels == nil {
		labels = map[string]string{}
	}
	labels["app.kubernetes.io/managed-by"] = "isthmus"
	content.SetLabels(labels)
	return content, hash, nil
}

// resourceClient returns access to the objects of a kind in a namespace.
func (m *mirror) resourceClient(ctx context.Context, namespace string) (dynamic.ResourceInterface, error) {
	version := "v1" // of the built-in kinds
	if len(m.versions) > 0 {
		var err error
		if version, err = m.servedVersion(ctx); err != nil {
			return nil, err
		}
	}
	gvr := schema.GroupVersionResource{Group: m.group, Version: version, Resource: m.resource}
	return m.source.cfg.Dynamic.Resource(gvr).Namespace(namespace), nil
}

// apply makes one change in the API server. A dry run changes nothing.
func (c *reconciler) apply(ctx context.Context, w *write, dryRun []string) error {
	objects, err := w.mirror.resourceClient(ctx, w.namespace)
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
		made, err = objects.Patch(ctx, w.existing.GetName(), types.MergePatchType, w.patch, metav1.PatchOptions{FieldManager: component, DryRun: dryRun}, "status")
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
	options := metav1.CreateOptions{FieldManager: component, DryRun: dryRun}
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
			apiserver.Sleep(ctx, addressRetryDelay)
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
	made, err := objects.Patch(ctx, w.existing.GetName(), types.MergePatchType, w.patch, metav1.PatchOptions{FieldManager: component, DryRun: dryRun})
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

// importStatus returns what the status of a ServiceImport should be. Conditions of others stay.
func importStatus(now, wanted *mcsv1beta1.ServiceImport) map[string]any {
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

// remove deletes an object, unless another one has its name by now.
func (c *reconciler) remove(ctx context.Context, objects dynamic.ResourceInterface, o metav1.Object, dryRun []string) error {
	uid := o.GetUID()
	err := objects.Delete(ctx, o.GetName(), metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &uid}, DryRun: dryRun})
	if apierrors.IsNotFound(err) {
		return nil
	}
	if svc, ok := o.(*corev1.Service); ok && err == nil && dryRun == nil && len(svc.Spec.LoadBalancerSourceRanges) > 0 && !ownsField(svc, "loadBalancerSourceRanges") {
		service, _ := createdFor(svc)
		c.source.controller.emitEvent(cache.NewObjectName(service.Split()), serviceEvent{corev1.EventTypeWarning, "SourceRangesRemoved", fmt.Sprintf(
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
	patch := mergePatch(obj, want)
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
	if patch := mergePatch(made, want); patch != nil {
		c.acceptedDiffs.Store(id, acceptedDiff{string(patch), time.Now().Add(acceptedDiffTTL)})
	} else {
		c.acceptedDiffs.Delete(id)
	}
	return nil
}

// mergePatch returns the JSON merge patch (RFC 7386) that gives an object the wanted fields, nil if it has them.
func mergePatch(obj any, want map[string]any) []byte {
	now, err := runtime.DefaultUnstructuredConverter.ToUnstructured(obj)
	if err != nil {
		return nil // only a type that has no JSON is an error
	}
	want = maps.Clone(want)
	delete(want, "apiVersion") // objects of Go types don't have them
	delete(want, "kind")
	hash, _, _ := unstructured.NestedString(want, "metadata", "annotations", markContent)
	desiredChanged := hash != "" && hash != obj.(metav1.Object).GetAnnotations()[markContent] // the desired state has changed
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

// pruneOwnedFields removes the fields that Isthmus has set and no longer wants. In a Service's spec these are only two, because webhooks may have set
// others under our field manager, such as the load balancer class.
func pruneOwnedFields(o metav1.Object, next, want map[string]any) {
	_, service := o.(*corev1.Service)
	for _, path := range [][]string{{"metadata", "annotations"}, {"metadata", "labels"}, {"spec"}} {
		has, _, _ := unstructured.NestedFieldNoCopy(next, path...)
		wants, _, _ := unstructured.NestedFieldNoCopy(want, path...)
		fields, _ := has.(map[string]any)
		wanted, _ := wants.(map[string]any)
		maps.DeleteFunc(fields, func(name string, _ any) bool {
			_, stays := wanted[name]
			ours := !service || len(path) > 1 || name == "loadBalancerSourceRanges" || name == "allocateLoadBalancerNodePorts"
			return !stays && ours && ownsField(o, name)
		})
	}
}

// ownsField reports whether Isthmus is the manager of a field, a label or an annotation.
func ownsField(o metav1.Object, field string) bool {
	return slices.ContainsFunc(o.GetManagedFields(), func(by metav1.ManagedFieldsEntry) bool {
		return by.Manager == component && by.FieldsV1 != nil && bytes.Contains(by.FieldsV1.GetRawBytes(), []byte(`"f:`+field+`":`))
	})
}

func fingerprint(fields any) string {
	text, _ := json.Marshal(fields) // with sorted keys; what comes from JSON can't fail
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:8])
}
