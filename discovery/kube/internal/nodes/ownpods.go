package nodes

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// The leader marks Isthmus's Pods on a dead node as not ready, as Kubernetes does 40 s later. That removes them from all Services, also
// from those that remote clusters and virtual IPs use. It leaves nothing to undo: after a false alarm, the kubelet restores its own
// status after about 10 s.

// The Services that select Isthmus's Pods, in the watcher's namespace.
const (
	TunnelService  = "isthmus-tunnel"
	watcherService = "isthmus-watcher"
	agentService   = "isthmus-dns"
)

// ownServices are ordered by the harm of a dead Pod.
var ownServices = []string{TunnelService, watcherService, agentService}

// IsOwnService reports whether a Service in the watcher's namespace selects Pods of Isthmus. Its endpoints need their TargetRef.
func IsOwnService(name string) bool { return slices.Contains(ownServices, name) }

const (
	// markInterval is how soon the leader acts on a dead node, and a new leader too.
	markInterval = 250 * time.Millisecond
	// marksPerPass are sent together, once a second. So the agents of a whole zone neither use up the rate limit that failovers
	// need, nor delay a tunnel Pod.
	marksPerPass = 32
	// markTimeout ends a patch whose response is lost.
	markTimeout = 10 * time.Second
)

func (d *Tracker) ownSlices(service string) []*discoveryv1.EndpointSlice {
	return d.config.Slices(discovery.MakeKey(d.config.Namespace, service))
}

// ownPods returns the endpoints of one of ownServices, one for each Pod.
func (d *Tracker) ownPods(service string) (all []discoveryv1.Endpoint) {
	seen := map[string]bool{}
	for _, slice := range d.ownSlices(service) {
		for _, e := range slice.Endpoints {
			if e.TargetRef != nil && e.NodeName != nil && !seen[e.TargetRef.Name] {
				seen[e.TargetRef.Name] = true
				all = append(all, e)
			}
		}
	}
	return all
}

// HasWatcher reports whether the watcher with an identity, POD.CLUSTER, is on a dead node.
func (d *Tracker) HasWatcher(identity string) bool {
	pod, _, _ := strings.Cut(identity, ".")
	isLost := func(e discoveryv1.Endpoint) bool { return e.TargetRef.Name == pod && d.isOnDeadNode(e) }
	return slices.ContainsFunc(d.ownPods(watcherService), isLost)
}

// markOwnPods marks the Pods on dead nodes while this replica leads, until ctx ends. With a single writer, two watchers that have lost
// each other cannot withdraw both tunnels.
func (d *Tracker) markOwnPods(ctx context.Context) {
	log := lognews.Logger(d.config.Log)
	for tick := time.Tick(markInterval); wake.Wait(ctx, tick); {
		pods := d.podsToMark()
		var marking errgroup.Group
		for _, pod := range pods[:min(len(pods), marksPerPass)] {
			marking.Go(func() error { return d.markUnready(ctx, pod) })
		}
		err := marking.Wait()
		d.podError.Store(&err)
		if err != nil && ctx.Err() == nil {
			log.Warn("Pod on a dead node not marked as unready, retrying", "error", err)
		}
		if len(pods) > 0 {
			wake.Wait(ctx, time.After(deadNodeRecheck)) // until the slices show it
		}
	}
}

// podsToMark returns the ready Pods on dead nodes, except the last ones of their kind.
func (d *Tracker) podsToMark() (all []discoveryv1.Endpoint) {
	if len(d.current()) == 0 || !d.config.Leads() {
		return nil
	}
	for _, service := range ownServices {
		ready := slices.DeleteFunc(d.ownPods(service), func(e discoveryv1.Endpoint) bool { return !mirror.IsReady(e) })
		lost := slices.DeleteFunc(slices.Clone(ready), func(e discoveryv1.Endpoint) bool { return !d.isOnDeadNode(e) })
		if len(lost) < len(ready) {
			all = append(all, lost...)
		}
	}
	return all
}

func (d *Tracker) markUnready(ctx context.Context, e discoveryv1.Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, markTimeout)
	defer cancel()
	patch, _ := json.Marshal(map[string]any{ // these types can't fail
		"metadata": map[string]any{"uid": e.TargetRef.UID},
		"status": map[string]any{"conditions": []corev1.PodCondition{{
			Type: corev1.PodReady, Status: corev1.ConditionFalse, LastTransitionTime: metav1.Now(),
			Reason: "NodeUnreachable", Message: "Node " + *e.NodeName + " does not reply to the watcher " + d.config.Identity,
		}}},
	})
	pods := d.config.Dynamic.Resource(corev1.SchemeGroupVersion.WithResource("pods")).Namespace(d.config.Namespace)
	_, err := pods.Patch(ctx, e.TargetRef.Name, types.StrategicMergePatchType, patch, metav1.PatchOptions{FieldManager: managed.Component}, "status")
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("status of Pod %s: %w", e.TargetRef.Name, err)
	}
	return nil
}

// findSharedNodes returns Health.SharedNodes.
func (d *Tracker) findSharedNodes() map[string]string {
	shared := map[string]string{}
	for _, service := range []string{watcherService, TunnelService} {
		isTerminating := func(e discoveryv1.Endpoint) bool { return ptr.Deref(e.Conditions.Terminating, false) }
		replicas := slices.DeleteFunc(d.ownPods(service), isTerminating)
		if len(replicas) < 2 {
			continue
		}
		node := *replicas[0].NodeName
		isElsewhere := func(e discoveryv1.Endpoint) bool { return *e.NodeName != node }
		isOnAvailableNode := func(agent discoveryv1.Endpoint) bool { return isElsewhere(agent) && d.isAvailable(*agent.NodeName) }
		if !slices.ContainsFunc(replicas, isElsewhere) && slices.ContainsFunc(d.ownPods(agentService), isOnAvailableNode) {
			shared[service] = node
		}
	}
	return shared
}

// isAvailable reports whether a node takes Pods without tolerations.
func (d *Tracker) isAvailable(name string) bool {
	node := d.config.Node(name)
	return node != nil && isNodeReady(node) && !node.Spec.Unschedulable && len(node.Spec.Taints) == 0 && !d.current()[name]
}
