// Package fairqueue orders the services in a client-go work queue: urgent ones first, and namespaces in turn. It does not know what makes
// a service urgent.
package fairqueue

import (
	"slices"

	"k8s.io/client-go/util/workqueue"

	"github.com/isthmus-dns/isthmus/discovery"
)

// routineEvery is how often a service that is not urgent has its turn among urgent ones. Otherwise one tenant could starve the others.
const routineEvery = 8

// New returns an empty work queue. It calls isUrgent whenever a service is added, while it is locked.
func New(isUrgent func(discovery.Key) bool) workqueue.TypedDelayingInterface[discovery.Key] {
	storage := &tiers{isUrgent: isUrgent, urgent: newRoundRobin(), routine: newRoundRobin()}
	queue := workqueue.NewTypedWithConfig(workqueue.TypedQueueConfig[discovery.Key]{Queue: storage})
	return workqueue.NewTypedDelayingQueueWithConfig(workqueue.TypedDelayingQueueConfig[discovery.Key]{Queue: queue})
}

// tiers implements [workqueue.Queue]. The work queue holds each service once.
type tiers struct {
	isUrgent        func(discovery.Key) bool
	urgent, routine *roundRobin
	turn            int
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

func (t *tiers) Len() int { return t.urgent.size + t.routine.size }

func (t *tiers) Pop() discovery.Key {
	t.turn++
	isRoutineTurn := t.turn%routineEvery == 0 && t.routine.size > 0
	if isRoutineTurn || t.urgent.size == 0 {
		return t.routine.pop()
	}
	return t.urgent.pop()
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

func (r *roundRobin) pop() discovery.Key {
	namespace := r.namespaces[0]
	r.namespaces = r.namespaces[1:]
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
