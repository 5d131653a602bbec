package writer

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/report"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

var clusterRoles = schema.GroupVersionResource{Group: "rbac.authorization.k8s.io", Version: "v1", Resource: "clusterroles"}

// setOwnerReference makes the ClusterRole that permits creating an object in a user's namespace its owner, so that Kubernetes garbage-collects the object
// when Isthmus is uninstalled. The role's UID changes when it is recreated, so it is read each time.
func (c *Writer) setOwnerReference(ctx context.Context, setting string, content *unstructured.Unstructured) error {
	if content.GetNamespace() == c.config.Namespace {
		return nil
	}
	// The other client's rate limit would delay the renewal of the Lease.
	role, err := c.config.Dynamic.Resource(clusterRoles).Get(ctx, "isthmus-"+setting, metav1.GetOptions{})
	if err != nil {
		return err
	}
	content.SetOwnerReferences([]metav1.OwnerReference{{APIVersion: "rbac.authorization.k8s.io/v1", Kind: "ClusterRole", Name: role.GetName(), UID: role.GetUID()}})
	return nil
}

// The address of a deleted Service becomes free a moment after it is gone.
const addressAttempts, addressRetryDelay = 5, 200 * time.Millisecond

// apply makes one change in the API server, and reports whether the object has changed. A dry run only says so.
func (c *Writer) apply(ctx context.Context, w *write, dryRun []string) (changed bool, _ error) {
	objects, err := w.mirror.ResourceClient(ctx, w.namespace)
	if err != nil {
		return false, err
	}
	var made *unstructured.Unstructured // nil if it is deleted
	switch w.verb {
	case "create":
		if err := c.setOwnerReference(ctx, w.setting, w.content); err != nil {
			return false, err
		}
		made, err = createObject(ctx, objects, w, dryRun)
	case "patch":
		made, err = c.patchOrDelete(ctx, objects, w, dryRun)
	case "patch status":
		made, err = patchObject(ctx, objects, w, dryRun, "status")
	case "delete":
		c.acceptedDiffs.Delete(w.id)
		c.acceptedDiffs.Delete(w.id + "/status")
		err = c.remove(ctx, objects, w.existing, dryRun)
	}
	switch {
	case err != nil:
		return false, err
	case made == nil:
		return true, nil
	case w.verb == "patch status":
		c.recordAcceptedDiff(w.id+"/status", w.status, made)
	default:
		c.recordAcceptedDiff(w.id, w.content.Object, made)
	}
	// A webhook may undo a whole patch. The object then keeps its version, and no event follows.
	version := made.GetResourceVersion()
	isUnchanged := w.existing != nil && version != "" && version == w.existing.GetResourceVersion()
	return !isUnchanged, nil
}

// patchObject sends a patch, which is a difference from the cached object. So the API server must refuse it for any other version.
func patchObject(ctx context.Context, objects dynamic.ResourceInterface, w *write, dryRun []string, subresource ...string) (*unstructured.Unstructured, error) {
	patch, err := managed.ForVersion(w.patch, w.existing.GetResourceVersion())
	if err != nil {
		return nil, err
	}
	return objects.Patch(ctx, w.existing.GetName(), types.MergePatchType, patch, metav1.PatchOptions{FieldManager: managed.Component, DryRun: dryRun}, subresource...)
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
func (c *Writer) patchOrDelete(
	ctx context.Context, objects dynamic.ResourceInterface, w *write, dryRun []string,
) (*unstructured.Unstructured, error) {
	if svc, ok := w.existing.(*corev1.Service); ok && len(svc.Spec.Selector) > 0 {
		if selector, _, _ := unstructured.NestedFieldNoCopy(w.content.Object, "spec", "selector"); selector == nil {
			return nil, c.remove(ctx, objects, w.existing, dryRun) // or its Pods would stay in Kubernetes' EndpointSlices permanently
		}
	}
	made, err := patchObject(ctx, objects, w, dryRun)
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
func (c *Writer) remove(ctx context.Context, objects dynamic.ResourceInterface, o metav1.Object, dryRun []string) error {
	err := objects.Delete(ctx, o.GetName(), metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: new(o.GetUID())}, DryRun: dryRun})
	if apierrors.IsNotFound(err) {
		return nil
	}
	if svc, ok := o.(*corev1.Service); ok && err == nil && dryRun == nil && len(svc.Spec.LoadBalancerSourceRanges) > 0 && !managed.OwnsField(svc, "loadBalancerSourceRanges") {
		service, _ := managed.CreatedFor(svc)
		c.config.Event(service, report.Event{Type: corev1.EventTypeWarning, Reason: "SourceRangesRemoved", Message: fmt.Sprintf(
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
func (c *Writer) pendingPatch(service discovery.Key, id string, obj any, want map[string]any) []byte {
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
func (c *Writer) recordAcceptedDiff(id string, want map[string]any, made *unstructured.Unstructured) {
	if patch := managed.Patch(made, want); patch != nil {
		c.acceptedDiffs.Store(id, acceptedDiff{string(patch), time.Now().Add(acceptedDiffTTL)})
	} else {
		c.acceptedDiffs.Delete(id)
	}
}
