// Package fairqueue orders the services in a client-go work queue: urgent ones first, and namespaces in turn. It does not know what makes
// a service urgent.
package fairqueue

import (
	"slices"
	"sync"

	"k8s.io/client-go/util/workqueue"

	"github.com/isthmus-dns/isthmus/discovery"
)

// routineEvery is how often a service that is not urgent has its turn among urgent ones. Otherwise one tenant could starve the others.
const routineEvery = 8

// New returns an empty work queue, which hands out at most perNamespace services of one namespace at a time. It calls isUrgent whenever
// a service is added, while it is locked. A worker must call Get again after Done.
func New(perNamespace int, isUrgent func(discovery.Key) bool) workqueue.TypedDelayingInterface[discovery.Key] {
	storage := &tiers{isUrgent: isUrgent, limit: perNamespace, urgent: newRoundRobin(), routine: newRoundRobin(), running: map[string]int{}}
	inner := workqueue.NewTypedWithConfig(workqueue.TypedQueueConfig[discovery.Key]{Queue: storage})
	return workqueue.NewTypedDelayingQueueWithConfig(workqueue.TypedDelayingQueueConfig[discovery.Key]{Queue: queue{inner, storage}})
}

// queue tells its storage when a service is done, which a work queue does not.
type queue struct {
	workqueue.TypedInterface[discovery.Key]
	storage *tiers
}

func (q queue) Done(service discovery.Key) {
	q.storage.countRunning(service, -1)
	q.TypedInterface.Done(service)
}

// tiers implements [workqueue.Queue]. The work queue holds each service once, and its lock guards all but running.
type tiers struct {
	isUrgent        func(discovery.Key) bool
	limit           int
	urgent, routine *roundRobin
	turn            int

	mu      sync.Mutex
	running map[string]int // by namespace
}

func (t *tiers) Push(service discovery.Key) {
	if t.isUrgent(service) {
		t.urgent.push(service)
	} else {
		t.routine.push(service)
	}
}

// Touch promotes a waiting service that has become urgent.
func (t *tiers) Touch(service discovery.Key) {
	if t.isUrgent(service) && t.routine.remove(service) {
		t.urgent.push(service)
	}
}

// Len counts the services that can be handed out now.
func (t *tiers) Len() int {
	busy := t.busyNamespaces()
	return t.urgent.countWithout(busy) + t.routine.countWithout(busy)
}

func (t *tiers) Pop() discovery.Key {
	t.turn++
	busy, from := t.busyNamespaces(), t.urgent
	isRoutineTurn := t.turn%routineEvery == 0 && t.routine.countWithout(busy) > 0
	if isRoutineTurn || t.urgent.countWithout(busy) == 0 {
		from = t.routine
	}
	service := from.pop(busy)
	t.countRunning(service, 1)
	return service
}

func (t *tiers) countRunning(service discovery.Key, delta int) {
	namespace, _ := service.Split()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running[namespace] += delta
	if t.running[namespace] == 0 {
		delete(t.running, namespace)
	}
}

// busyNamespaces returns those that are at the limit.
func (t *tiers) busyNamespaces() (busy []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for namespace, n := range t.running {
		if n >= t.limit {
			busy = append(busy, namespace)
		}
	}
	return busy
}

// roundRobin has a FIFO queue for each namespace.
type roundRobin struct {
	namespaces []string // those with a waiting service, the next one first
	waiting    map[string][]discovery.Key
	size       int
}

func newRoundRobin() *roundRobin { return &roundRobin{waiting: map[string][]discovery.Key{}} }

func (r *roundRobin) push(service discovery.Key) {
	namespace, _ := service.Split()
	if len(r.waiting[namespace]) == 0 {
		r.namespaces = append(r.namespaces, namespace)
	}
	r.waiting[namespace] = append(r.waiting[namespace], service)
	r.size++
}

// countWithout counts the services that wait in other namespaces than the given ones.
func (r *roundRobin) countWithout(namespaces []string) int {
	n := r.size
	for _, namespace := range namespaces {
		n -= len(r.waiting[namespace])
	}
	return n
}

// pop returns the next service outside some namespaces. There must be one.
func (r *roundRobin) pop(skip []string) discovery.Key {
	i := slices.IndexFunc(r.namespaces, func(namespace string) bool { return !slices.Contains(skip, namespace) })
	namespace := r.namespaces[i]
	r.namespaces = slices.Delete(r.namespaces, i, i+1)
	waiting := r.waiting[namespace]
	if len(waiting) == 1 {
		delete(r.waiting, namespace)
	} else {
		r.waiting[namespace] = waiting[1:]
		r.namespaces = append(r.namespaces, namespace)
	}
	r.size--
	return waiting[0]
}

// remove reports whether the service was waiting.
func (r *roundRobin) remove(service discovery.Key) bool {
	namespace, _ := service.Split()
	waiting := r.waiting[namespace]
	i := slices.Index(waiting, service)
	switch {
	case i < 0:
		return false
	case len(waiting) == 1:
		delete(r.waiting, namespace)
		r.namespaces = slices.DeleteFunc(r.namespaces, func(name string) bool { return name == namespace })
	default:
		r.waiting[namespace] = slices.Delete(waiting, i, i+1)
	}
	r.size--
	return true
}
