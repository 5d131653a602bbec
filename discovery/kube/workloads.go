package kube

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/routing/istio"
)

// This file finds the WorkloadEntries that get no traffic.

// A tenant can write any number of WorkloadEntries, and each is compared with all Services and ServiceEntries of its namespace.
// So only the first ones of a namespace are examined, and a few of those are reported.
const maxExaminedWorkloads, maxUnusedWorkloads = 1024, 20

var workloadNotes = logMessages{"WorkloadEntry", "note about a WorkloadEntry", "note about a WorkloadEntry no longer applies", true}

// workloadEntryChanged enqueues the ServiceEntries that select a WorkloadEntry, and has its namespace examined again.
func (k *kinds) workloadEntryChanged(w *export.WorkloadEntry) {
	k.workloadChanged(w)
	k.enqueue(item{kind: kindWorkloads, name: cache.ObjectName{Namespace: w.Namespace}})
	k.enqueue(rulesItem)
}

// listUnusedWorkloads returns those of all namespaces. The result for a namespace is kept until a batch has one of its objects.
func (w *controller) listUnusedWorkloads() (all []istio.UnusedWorkload) {
	for _, namespace := range w.kinds.workloads.ListIndexFuncValues(cache.NamespaceIndex) {
		if _, isKnown := w.unusedWorkloads[namespace]; !isKnown {
			w.unusedWorkloads[namespace] = w.findUnusedWorkloads(namespace)
		}
		all = append(all, w.unusedWorkloads[namespace]...)
	}
	return all
}

// findUnusedWorkloads returns the WorkloadEntries of a namespace that no ServiceEntry with isthmus.dev/export selects. With an API
// server, it leaves out those that only a real Istio is meant to read.
func (w *controller) findUnusedWorkloads(namespace string) (unused []istio.UnusedWorkload) {
	workloads := listByIndex[*export.WorkloadEntry](w.kinds.workloads, cache.NamespaceIndex, namespace)
	slices.SortFunc(workloads, func(x, y *export.WorkloadEntry) int { return strings.Compare(x.Name, y.Name) })
	entries := listByIndex[*export.ServiceEntry](w.kinds.entries, bySelectorNamespace, namespace)
	services := w.exportedWithSelector(namespace)

	var unrelated []istio.UnusedWorkload
	for _, workload := range workloads[:min(len(workloads), maxExaminedWorkloads)] {
		uses := func(e *export.ServiceEntry) bool { return len(e.Spec.Endpoints) == 0 && e.Selects(workload) }
		if workload.DeletionTimestamp != nil || slices.ContainsFunc(entries, uses) {
			continue
		}

		found := istio.UnusedWorkload{WorkloadEntry: workload}
		own := labels.Merge(workload.Spec.Labels, workload.Labels)
		selects := func(svc *corev1.Service) bool { return labels.ValidatedSetSelector(svc.Spec.Selector).Matches(own) }
		i := slices.IndexFunc(services, selects)
		if i >= 0 {
			found.Service = discovery.MakeKey(namespace, services[i].Name)
		}

		if found.IsOurs() {
			unused = append(unused, found)
		} else if w.options.Folder {
			unrelated = append(unrelated, found)
		}
	}

	unused = append(unused, unrelated...)
	return slices.Clone(unused[:min(len(unused), maxUnusedWorkloads)])
}

// exportedWithSelector returns the exported Services of a namespace that have a selector, sorted by name.
func (w *controller) exportedWithSelector(namespace string) []*corev1.Service {
	all := listByIndex[*corev1.Service](w.kinds.services, cache.NamespaceIndex, namespace)
	all = slices.DeleteFunc(all, func(svc *corev1.Service) bool {
		return len(svc.Spec.Selector) == 0 || !w.exported[cache.NewObjectName(namespace, svc.Name)]
	})
	slices.SortFunc(all, func(x, y *corev1.Service) int { return strings.Compare(x.Name, y.Name) })
	return all
}
