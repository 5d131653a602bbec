package install

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
)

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
	if err := c.Apply(ctx, objects...); err != nil {
		return err
	}
	// After errors, the DaemonSet controller backs off for up to 16 minutes unless the object changes.
	patch := fmt.Appendf(nil, `{"metadata":{"annotations":{"isthmus.dev/connected":%q}}}`, time.Now().Format(time.RFC3339))
	_, err = c.Client.AppsV1().DaemonSets(namespace).Patch(ctx, "isthmus-agent", types.MergePatchType, patch, metav1.PatchOptions{FieldManager: kubeclient.FieldManager})
	if err != nil {
		return err
	}
	if err := f.progress(c).Await(ctx, kubeclient.RolloutTimeout, c.rolledOut); err != nil {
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
	return f.progress(c).Await(ctx, 2*kubeclient.RolloutTimeout, func(ctx context.Context) (string, error) {
		services, err := c.Client.CoreV1().Services(metav1.NamespaceAll).List(ctx, metav1.ListOptions{LabelSelector: "app.kubernetes.io/managed-by=isthmus"})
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
	deployments, err := c.Client.AppsV1().Deployments(namespace).List(ctx, metav1.ListOptions{}) // watchers, and tunnels if there are any
	if err != nil {
		return "", err
	}
	agents, err := c.Client.AppsV1().DaemonSets(namespace).Get(ctx, "isthmus-agent", metav1.GetOptions{})
	if err != nil {
		return "", err
	}
	if err := c.PodStartError(ctx, namespace, agents.Spec.Template.Spec.Containers[0].Image); err != nil {
		return "", err
	}
	nodes, err := c.Client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return "", err
	}
	// Large clusters often have a node that is not ready: don't wait for its agent.
	notReady := slices.DeleteFunc(nodes.Items, func(n corev1.Node) bool { return nodeReady(n) || kubeclient.IsServerless(n) })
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
