package writer

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
	"github.com/isthmus-dns/isthmus/internal/pkg/overlap"
)

// This file has slices written again, for the reason that package overlap gives. It follows the watch instead of the writes, because
// Kubernetes removes endpoints too, and because a standby replica must know what is left to do.

// SliceReplaced notes the change of a slice, given all that its Service has now. after is nil for a deletion.
func (c *Writer) SliceReplaced(before, after *discoveryv1.EndpointSlice, all []*discoveryv1.EndpointSlice) {
	for _, other := range all {
		service, setting := managed.CreatedFor(before)
		if service == "" {
			service, setting = managed.CreatedFor(other)
		}
		isOurConcern := c.config.Makers[setting] != nil
		if !isOurConcern || !overlap.Ends(before, after, other) {
			continue
		}

		w := write{writeClass: writeClass{setting, "rewrite", "EndpointSlice", other.Namespace}, existing: other}
		w.key = cache.MetaObjectToName(other).String()
		w.mirror = mirror.Find(c.config.Mirrors, w.kind)
		c.rewrites.add(service, w)
		c.queue.Add(service)
	}
}

// rewrites has the slices that must be written again. Any write does that, so each is due until its entry in the cache is replaced.
type rewrites struct {
	mu        sync.Mutex
	count     int
	byService map[discovery.Key][]write
}

func (r *rewrites) add(service discovery.Key, w write) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byService == nil {
		r.byService = map[discovery.Key][]write{}
	}

	r.count++
	w.signature = fmt.Sprint(w.key, " ", r.count) // it is no retry of an earlier one
	others := slices.DeleteFunc(r.byService[service], func(o write) bool { return o.key == w.key })
	r.byService[service] = append(others, w)
}

func (r *rewrites) due(service discovery.Key) []write {
	r.mu.Lock()
	defer r.mu.Unlock()
	due := slices.DeleteFunc(r.byService[service], func(w write) bool {
		now, _, _ := w.mirror.GetByKey(w.key) // its error is always nil
		return now != w.existing
	})

	if len(due) == 0 {
		delete(r.byService, service)
		return nil
	}
	r.byService[service] = due
	return slices.Clone(due)
}

// finish drops a rewrite that would have no more effect if it were repeated.
func (r *rewrites) finish(service discovery.Key, done *write) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byService[service] = slices.DeleteFunc(r.byService[service], func(w write) bool { return w.signature == done.signature })
}

// rewrite needs no precondition, because it changes nothing that matters. A policy may forbid it, which harms no other reader than Cilium.
func (c *Writer) rewrite(ctx context.Context, service discovery.Key, w *write, dryRun []string) error {
	objects, err := w.mirror.ResourceClient(ctx, w.namespace)
	if err != nil {
		return err
	}

	options := metav1.PatchOptions{FieldManager: managed.Component, DryRun: dryRun}
	_, err = objects.Patch(ctx, w.existing.GetName(), types.MergePatchType, overlap.Patch(time.Now()), options)
	switch {
	case apierrors.IsForbidden(err), apierrors.IsInvalid(err), apierrors.IsBadRequest(err):
		c.log.Warn("EndpointSlice not annotated: with Cilium, add a label to its Service, or it may lack endpoints",
			"slice", w.key, "error", err)
	case apierrors.IsNotFound(err):
	case err != nil, dryRun != nil:
		return err
	}
	c.rewrites.finish(service, w)
	return nil
}
