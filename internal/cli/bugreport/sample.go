package bugreport

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
)

// maxPods is the size of a component's sample, and the autoscaler's default limit for the tunnel.
const maxPods = 10

// sample has the least and the most healthy Pods of each component. The first alone may all be on dead nodes, and give nothing.
type sample struct {
	mu       sync.Mutex
	selected map[*component][]pod // least healthy first
	offered  map[*component]int
}

type pod struct {
	*corev1.Pod
	object    *unstructured.Unstructured
	component *component
}

// offer considers a Pod for the sample, and describes it in a line.
func (s *sample) offer(object *unstructured.Unstructured) string {
	p := pod{Pod: convert[corev1.Pod](object), object: object}
	p.component = componentOf(p.Pod)
	if p.component != nil {
		s.insert(p)
	}

	container := p.container()
	return fmt.Sprintf("%s phase=%s ready=%t restarts=%d ip=%s node=%s image=%s",
		p.Name, p.Status.Phase, kubeclient.PodReady(*p.Pod), container.RestartCount, p.Status.PodIP, p.Spec.NodeName, container.Image)
}

func (s *sample) insert(p pod) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.selected == nil {
		s.selected = map[*component][]pod{}
		s.offered = map[*component]int{}
	}

	all := s.selected[p.component]
	all = append(all, p)
	slices.SortStableFunc(all, func(a, b pod) int {
		return cmp.Or(cmp.Compare(a.health(), b.health()), cmp.Compare(b.container().RestartCount, a.container().RestartCount))
	})
	if len(all) > maxPods {
		all = slices.Delete(all, maxPods/2, maxPods/2+1)
	}
	s.selected[p.component] = all
	s.offered[p.component]++
}

// pods returns the sample in the order of components. It must not be called while Pods are offered.
func (s *sample) pods() (all []pod) {
	for _, c := range components {
		all = append(all, s.selected[c]...)
	}
	return all
}

// health ranks a Pod. One that runs and is not ready has the most to tell, and one that never started or was evicted has little.
func (p pod) health() int {
	switch {
	case kubeclient.PodReady(*p.Pod):
		return 2
	case p.Status.Phase == corev1.PodRunning:
		return 0
	}
	return 1
}

// container returns the status of the container that runs Isthmus. It is empty before the Pod has a node.
func (p pod) container() corev1.ContainerStatus {
	for _, status := range p.Status.ContainerStatuses {
		if p.component != nil && status.Name == p.component.container {
			return status
		}
	}
	return corev1.ContainerStatus{}
}
