package install

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// rolloutTimeout includes the time to pull an image.
const rolloutTimeout = 5 * time.Minute

// retiredGatewayTimeout is a little longer than watchers keep a gateway that is no longer used.
const retiredGatewayTimeout = 150 * time.Second

// install applies the chart, waits for the rollout, and prunes obsolete objects.
func (f *fleet) install(ctx context.Context, c *cluster) error {
	objects, err := c.render()
	if err != nil {
		return err
	}
	if c.hasPathToKeep() {
		if err := f.verifyPath(ctx, c, objects); err != nil {
			return err
		}
	}
	if err := c.saveState(ctx); err != nil {
		return err
	}
	if err := c.apply(ctx, objects...); err != nil {
		return err
	}
	// After errors, the DaemonSet controller backs off for up to 16 minutes unless the object changes.
	patch := fmt.Appendf(nil, `{"metadata":{"annotations":{"isthmus.dev/connected":%q}}}`, time.Now().Format(time.RFC3339))
	_, err = c.client.AppsV1().DaemonSets(namespace).Patch(ctx, "isthmus-agent", types.MergePatchType, patch, metav1.PatchOptions{FieldManager: fieldManager})
	if err != nil {
		return err
	}
	if err := f.await(ctx, c, rolloutTimeout, c.rolledOut); err != nil {
		return err
	}
	if err := f.awaitRetiredGateways(ctx, c); err != nil {
		return err
	}
	return c.prune(ctx, objects)
}

// awaitRetiredGateways waits after a switch to the tunnel until the watchers have deleted the gateways that they had created. Pruning
// their ClusterRole would delete those at once, while clients still use them.
func (f *fleet) awaitRetiredGateways(ctx context.Context, c *cluster) error {
	if !c.exposesByTunnel() {
		return nil
	}
	began := time.Now()
	return f.await(ctx, c, 2*rolloutTimeout, func(ctx context.Context) (string, error) {
		services, err := c.client.CoreV1().Services(metav1.NamespaceAll).List(ctx, metav1.ListOptions{LabelSelector: "app.kubernetes.io/managed-by=isthmus"})
		if err != nil {
			return "", err
		}
		left := slices.DeleteFunc(services.Items, func(s corev1.Service) bool {
			return s.DeletionTimestamp != nil || !slices.ContainsFunc(s.OwnerReferences, func(o metav1.OwnerReference) bool { return o.Name == "isthmus-expose" })
		})
		if len(left) == 0 || time.Since(began) > retiredGatewayTimeout {
			return "", nil
		}
		return fmt.Sprintf("keeping the old gateways of %d Services for 2 minutes: restart clients that resolve a name only once, such as nginx", len(left)), nil
	})
}

// rolledOut is a condition that waits for all workloads. It returns an error if their Pods can't start.
func (c *cluster) rolledOut(ctx context.Context) (string, error) {
	deployments, err := c.client.AppsV1().Deployments(namespace).List(ctx, metav1.ListOptions{}) // watchers, and tunnels if there are any
	if err != nil {
		return "", err
	}
	agents, err := c.client.AppsV1().DaemonSets(namespace).Get(ctx, "isthmus-agent", metav1.GetOptions{})
	if err != nil {
		return "", err
	}
	if err := c.podStartError(ctx, namespace, agents.Spec.Template.Spec.Containers[0].Image); err != nil {
		return "", err
	}
	nodes, err := c.client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return "", err
	}
	// Large clusters often have a node that is not ready: don't wait for its agent.
	notReady := slices.DeleteFunc(nodes.Items, func(n corev1.Node) bool { return nodeReady(n) || isServerless(n) })
	for _, d := range deployments.Items {
		s := d.Status
		if s.ObservedGeneration < d.Generation || s.UpdatedReplicas < *d.Spec.Replicas || s.AvailableReplicas < s.UpdatedReplicas || s.Replicas > s.UpdatedReplicas {
			text := fmt.Sprintf("waiting for %ss: %d of %d are ready", strings.TrimPrefix(d.Name, "isthmus-"), min(s.UpdatedReplicas, s.AvailableReplicas), *d.Spec.Replicas)
			switch {
			case d.Name == forwarderName:
				text += fmt.Sprintf(", see `kubectl -n %s logs deploy/%s`", namespace, d.Name)
			case min(s.UpdatedReplicas, s.AvailableReplicas) >= *d.Spec.Replicas:
				text = fmt.Sprintf("waiting for the old %ss to be replaced", strings.TrimPrefix(d.Name, "isthmus-"))
			}
			return text, nil
		}
	}
	a := agents.Status
	wanted := max(a.DesiredNumberScheduled-int32(len(notReady)), min(a.DesiredNumberScheduled, 1))
	if a.ObservedGeneration < agents.Generation || a.UpdatedNumberScheduled < wanted || a.NumberAvailable < wanted {
		return fmt.Sprintf("waiting for agents: %d of %d are ready", min(a.UpdatedNumberScheduled, a.NumberAvailable), wanted), nil
	}
	return "", nil
}

func nodeReady(node corev1.Node) bool {
	return slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

// podStartError returns a permanent reason why Pods of an image don't start, nil if there is none.
func (c *cluster) podStartError(ctx context.Context, namespace, image string) error {
	pods, err := c.client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	for _, pod := range pods.Items {
		for _, s := range pod.Status.ContainerStatuses {
			if s.State.Waiting == nil || pod.Spec.Containers[0].Image != image {
				continue
			}
			switch reason := s.State.Waiting.Reason; reason {
			case "ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName":
				return fmt.Errorf("the image %s can't be pulled (%s): push it, or set another with --image", s.Image, cmp.Or(s.State.Waiting.Message, reason))
			case "CrashLoopBackOff", "RunContainerError":
				if c.hasWrongArchitecture(ctx, &pod, s) {
					return permanentError{fmt.Errorf("the image %s is for another architecture than the node %s: build it with `%s`", image, pod.Spec.NodeName, buildCommand)}
				}
				if reason != "CrashLoopBackOff" {
					continue
				}
				return fmt.Errorf("%s is in CrashLoopBackOff: see `kubectl --context %s -n %s logs %s --previous`", pod.Name, c.context, namespace, pod.Name)
			}
		}
	}
	events, err := c.client.CoreV1().Events(namespace).List(ctx, metav1.ListOptions{FieldSelector: "reason=FailedCreate"})
	if err != nil {
		return err
	}
	for _, e := range events.Items {
		if time.Since(e.LastTimestamp.Time) < 2*errorTolerance && c.lacksPods(ctx, e.InvolvedObject) {
			return fmt.Errorf("the cluster rejects Pods of %s: %s: allow them in the namespace %s", e.InvolvedObject.Name, e.Message, namespace)
		}
	}
	return nil
}

// hasWrongArchitecture reports whether the kernel could not execute a container's binary.
func (c *cluster) hasWrongArchitecture(ctx context.Context, pod *corev1.Pod, s corev1.ContainerStatus) bool {
	options := &corev1.PodLogOptions{Container: s.Name, LimitBytes: new(int64(1024))}
	log, _ := c.client.CoreV1().Pods(pod.Namespace).GetLogs(pod.Name, options).DoRaw(ctx) // without it, the general advice applies
	return strings.Contains(s.State.Waiting.Message+string(log), "exec format error")
}

// lacksPods reports whether a workload has still not created all its Pods. A new quota rejects some for a moment.
func (c *cluster) lacksPods(ctx context.Context, owner corev1.ObjectReference) bool {
	switch apps := c.client.AppsV1(); owner.Kind {
	case "ReplicaSet":
		r, err := apps.ReplicaSets(owner.Namespace).Get(ctx, owner.Name, metav1.GetOptions{})
		return err == nil && r.Status.Replicas < *r.Spec.Replicas
	case "DaemonSet":
		d, err := apps.DaemonSets(owner.Namespace).Get(ctx, owner.Name, metav1.GetOptions{})
		return err == nil && d.Status.UpdatedNumberScheduled < d.Status.DesiredNumberScheduled
	}
	return false
}
