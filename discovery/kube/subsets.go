package kube

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/routing/istio"
)

// The subsets of a record depend on DestinationRules, and on the labels of Pods, which no EndpointSlice has.

// bySubsetsOf indexes DestinationRules by "namespace/name" of the service whose subsets they define.
const bySubsetsOf = "subsets-of"

func indexSubsets(r *istio.DestinationRule) []string {
	if service := r.SubsetsFor(); service != "" {
		return []string{cache.NewObjectName(service.Split()).String()}
	}
	return nil
}

func (k *kinds) destinationRuleChanged(r *istio.DestinationRule) {
	if service := r.SubsetsFor(); service != "" {
		k.enqueue(serviceItem(cache.NewObjectName(service.Split())))
	}
	k.enqueue(rulesItem)
}

func (k *kinds) subsetsOf(service string) []export.SubsetSelector {
	return istio.Subsets(listByIndex[*istio.DestinationRule](k.rules, bySubsetsOf, service))
}

// useSubsets gives the input of a Service its subsets, and the labels of its Pods.
func (w *controller) useSubsets(key cache.ObjectName, in *export.Input) {
	w.labelReaders.forget(key)
	in.Subsets = w.kinds.subsetsOf(key.String())
	index := w.source.cfg.Pods
	if index == nil || !slices.ContainsFunc(in.Subsets, export.SubsetSelector.NeedsPodLabels) {
		return
	}
	in.PodLabels = func(addr netip.Addr) map[string]string {
		w.labelReaders.add(key, addr) // first, so that no change is missed
		return index.LabelsAt(addr, key.Namespace)
	}
}

// awaitPodLabels waits for the list of Pods if a subset needs it. Otherwise a starting watcher would publish empty subsets.
func (w *controller) awaitPodLabels(ctx context.Context) {
	const poll = 50 * time.Millisecond
	index := w.source.cfg.Pods
	needsLabels := func(service string) bool {
		return slices.ContainsFunc(w.kinds.subsetsOf(service), export.SubsetSelector.NeedsPodLabels)
	}
	if index == nil || !slices.ContainsFunc(w.kinds.rules.ListIndexFuncValues(bySubsetsOf), needsLabels) {
		return
	}
	for index.State().Confirmed.IsZero() && !index.State().Disabled {
		if !backoff.Sleep(ctx, poll) {
			return
		}
	}
}

// labelReaders remembers which records were built from the labels of which Pods. The zero value is ready for concurrent use.
type labelReaders struct {
	mu        sync.Mutex
	byAddress map[netip.Addr][]cache.ObjectName
	byService map[cache.ObjectName][]netip.Addr
}

func (r *labelReaders) add(service cache.ObjectName, addr netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byAddress == nil {
		r.byAddress = map[netip.Addr][]cache.ObjectName{}
		r.byService = map[cache.ObjectName][]netip.Addr{}
	}
	r.byAddress[addr] = append(r.byAddress[addr], service)
	r.byService[service] = append(r.byService[service], addr)
}

func (r *labelReaders) forget(service cache.ObjectName) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, addr := range r.byService[service] {
		r.byAddress[addr] = slices.DeleteFunc(r.byAddress[addr], func(key cache.ObjectName) bool { return key == service })
		if len(r.byAddress[addr]) == 0 {
			delete(r.byAddress, addr)
		}
	}
	delete(r.byService, service)
}

func (r *labelReaders) of(addr netip.Addr) []cache.ObjectName {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.byAddress[addr])
}

// podChanged enqueues the Services whose subsets depend on the Pod at an address.
func (w *controller) podChanged(addr netip.Addr) {
	for _, key := range w.labelReaders.of(addr) {
		w.queue.Add(serviceItem(key))
	}
}
