package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	appsapply "k8s.io/client-go/applyconfigurations/apps/v1"

	"github.com/isthmus-dns/isthmus/internal/finding"
	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
)

// A private cluster's new watcher becomes ready only if it reaches the relays as well as the old ones do. So one goes first, and
// verifies the path for the tunnels, the load balancer and the stored values.

const (
	watcherName = "isthmus-watcher"
	revisionKey = "deployment.kubernetes.io/revision"
	// undoTimeout bounds the one request that follows Ctrl-C.
	undoTimeout = 10 * time.Second
)

// hasPathToKeep reports whether the cluster is or becomes private, and has watchers that may be connected.
func (c *cluster) hasPathToKeep() bool { return c.private && (c.installed || c.unreachable) }

// installAll installs in all clusters. Those with a path to keep come last: it can't be verified while their relays restart.
func (f *fleet) installAll(ctx context.Context) error {
	for _, last := range []bool{false, true} {
		err := f.inParallel(func(ctx context.Context, c *cluster) error {
			if c.hasPathToKeep() != last {
				return nil
			}
			return f.install(ctx, c)
		})(ctx)
		if err != nil {
			return err
		}
	}
	return nil
}

var errHeld = errors.New("the rollout was stopped, and the old watchers keep serving. Allow that connection in the firewall and the proxy, " +
	"or correct --relay, --proxy or `via` in --values, and run the command again")

// verifyPath starts the rollout of the watchers alone, and waits for the first new one. Without one, also if it is interrupted, it undoes the
// rollout, which would otherwise continue during the next outage of the relay.
func (f *fleet) verifyPath(ctx context.Context, c *cluster, objects []*unstructured.Unstructured) error {
	deployments := c.Client.AppsV1().Deployments(namespace)
	before, err := deployments.Get(ctx, watcherName, metav1.GetOptions{})
	if err != nil {
		return kubeclient.IgnoreNotFound(err) // the first installation was interrupted
	}
	if !c.installed { // the next run would not detect again that it is private
		if err := c.saveState(ctx); err != nil {
			return err
		}
	}
	first := slices.DeleteFunc(slices.Clone(objects), func(o *unstructured.Unstructured) bool {
		return o.GetName() == "isthmus-gossip" || applyOrder(o.GetKind()) == applyOrder("Deployment") && o.GetName() != watcherName
	})
	if err := c.Apply(ctx, first...); err != nil {
		return err
	}
	limit, _ := f.peersLimit()
	var heldSince time.Time
	err = f.progress(c).Await(ctx, kubeclient.RolloutTimeout+limit, func(ctx context.Context) (string, error) {
		pods, err := c.newWatchers(ctx)
		if err != nil || slices.ContainsFunc(pods, kubeclient.PodReady) {
			return "", err
		}
		if len(pods) == 0 {
			return "waiting for a new watcher", c.PodStartError(ctx, namespace, "")
		}
		cause := c.heldCause(ctx, pods[0].Name)
		switch {
		case cause == "":
			return "waiting for a new watcher", c.PodStartError(ctx, namespace, pods[0].Spec.Containers[0].Image)
		case heldSince.IsZero():
			heldSince = time.Now()
		case time.Since(heldSince) > limit:
			return "", kubeclient.Permanent(fmt.Errorf("its new watcher can't connect to %s (%s): %w", c.describePath(), cause, errHeld))
		}
		return "waiting for the new watcher to reach its relays: " + cause, nil
	})
	if err == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	undo, undoErr := appsapply.ExtractDeployment(before, kubeclient.FieldManager)
	if undoErr == nil {
		_, undoErr = deployments.Apply(ctx, undo, metav1.ApplyOptions{FieldManager: kubeclient.FieldManager, Force: true})
	}
	return errors.Join(err, undoErr)
}

// newWatchers returns the Pods of the watchers' latest revision.
func (c *cluster) newWatchers(ctx context.Context) ([]corev1.Pod, error) {
	d, err := c.Client.AppsV1().Deployments(namespace).Get(ctx, watcherName, metav1.GetOptions{})
	if err != nil || d.Status.ObservedGeneration < d.Generation {
		return nil, err
	}
	sets, err := c.Client.AppsV1().ReplicaSets(namespace).List(ctx, metav1.ListOptions{LabelSelector: kubeclient.WatcherLabel})
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(sets.Items, func(r appsv1.ReplicaSet) bool { return r.Annotations[revisionKey] == d.Annotations[revisionKey] })
	if i < 0 {
		return nil, nil
	}
	pods, err := c.Client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{LabelSelector: metav1.FormatLabelSelector(sets.Items[i].Spec.Selector)})
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(pods.Items, func(p corev1.Pod) bool { return p.DeletionTimestamp != nil }), nil
}

// heldCause returns the relays' errors if they keep a watcher from becoming ready, and "" otherwise.
func (c *cluster) heldCause(ctx context.Context, pod string) string {
	s, err := c.podStatus(ctx, pod)
	if err != nil || s.HeldBy == "" { // it may still be starting
		return ""
	}
	var causes []string
	for _, p := range s.Problems {
		if p.Code == finding.RelayUnreachable || p.Code == "" { // older watchers send no codes
			causes = append(causes, p.Text)
		}
	}
	return strings.Join(causes, "; ")
}
