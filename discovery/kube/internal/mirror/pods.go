package mirror

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	apiwatch "k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery/kube/internal/apiserver"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

// Pods are not mirrored by a Reflector. It holds a whole list in memory before it trims it, and does not say whether its watch is
// open, on which the trust in an address depends.

const (
	// podPage is client-go's page size: some 10 MiB of Pods at once.
	podPage = 500
	// confirmInterval is well below pods.FreshFor.
	confirmInterval = time.Second
	// podListTimeout bounds one page. podWatchTimeout is how long a watch may hang unnoticed behind a proxy that answers pings.
	podListTimeout, podWatchTimeout = time.Minute, time.Minute
)

var livePods = fields.ParseSelectorOrDie("spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed")

// podChange returns what the index knows about a Pod.
func podChange(pod *corev1.Pod) pods.Change {
	p := pods.Pod{
		Key: pods.Key{Namespace: pod.Namespace, Name: pod.Name}, Node: pod.Spec.NodeName, HostNetwork: pod.Spec.HostNetwork,
		ServiceAccount: cmp.Or(pod.Spec.ServiceAccountName, pod.Spec.DeprecatedServiceAccount, "default"),
		MayEnd:         pod.DeletionTimestamp != nil || mayEnd(pod),
		Labels:         pods.NewLabels(pod.Labels),
	}
	if hasFinished(pod) {
		return pods.Change{Key: p.Key}
	}
	for _, ip := range slices.Concat([]corev1.PodIP{{IP: pod.Status.PodIP}}, pod.Status.PodIPs) {
		if a, err := netip.ParseAddr(ip.IP); err == nil && !slices.Contains(p.Addrs, a.Unmap()) {
			p.Addrs = append(p.Addrs, a.Unmap())
		}
	}
	interned := p.Intern()
	return pods.Change{Key: interned.Key, Pod: interned}
}

// restartPolicyOf returns that of a container, which overrides its Pod's (KEP-5307).
func restartPolicyOf(pod *corev1.Pod, c corev1.Container) corev1.RestartPolicy {
	return cmp.Or(corev1.RestartPolicy(ptr.Deref(c.RestartPolicy, "")), pod.Spec.RestartPolicy, corev1.RestartPolicyAlways)
}

// mayEnd reports whether a Pod can finish by itself, because none of its containers always restarts.
func mayEnd(pod *corev1.Pod) bool {
	if len(pod.Spec.Containers) == 0 { // a manifest may omit them
		return restartPolicyOf(pod, corev1.Container{}) != corev1.RestartPolicyAlways
	}
	return !slices.ContainsFunc(pod.Spec.Containers, func(c corev1.Container) bool { return restartPolicyOf(pod, c) == corev1.RestartPolicyAlways })
}

// hasFinished reports whether a Pod has no process left. The kubelet reports the containers' end before it releases the address, and
// the phase only afterwards.
func hasFinished(pod *corev1.Pod) bool {
	s := &pod.Status
	if s.Phase == corev1.PodSucceeded || s.Phase == corev1.PodFailed {
		return true
	}
	mayRestart := func(c corev1.Container) bool {
		return restartPolicyOf(pod, c) != corev1.RestartPolicyNever || len(c.RestartPolicyRules) > 0
	}
	if !mayEnd(pod) || slices.ContainsFunc(pod.Spec.Containers, mayRestart) || len(s.ContainerStatuses) == 0 {
		return false
	}
	mayRun := func(c corev1.ContainerStatus) bool { return c.State.Terminated == nil }
	return !slices.ContainsFunc(s.ContainerStatuses, mayRun) && !slices.ContainsFunc(s.InitContainerStatuses, mayRun)
}

// FollowPods keeps the index equal to the API server's Pods until ctx ends.
func (c *Cluster) FollowPods(ctx context.Context, index *pods.Index) {
	lw := cache.NewListWatchFromClient(c.Client.CoreV1().RESTClient(), "pods", metav1.NamespaceAll, livePods)
	for refusals, pacing := 0, requestBackoff; ; {
		version, err := c.listPods(ctx, index, lw)
		if err == nil {
			refusals, pacing = 0, requestBackoff
		}
		for err == nil && ctx.Err() == nil {
			version, err = c.watchPods(ctx, index, lw, version)
		}
		pause := pacing.Step()
		switch {
		case ctx.Err() != nil:
			return
		case apierrors.IsForbidden(err):
			// An API server that starts forbids everything for a moment, so a known list is left to expire.
			if time.Since(index.State().Confirmed) > index.KeepFor() {
				index.SetState(pods.State{Disabled: true})
				index.Replace(nil)
			}
			if refusals++; refusals == 2 {
				c.Log.Info("listing Pods is forbidden, so local clients match only rules for the whole cluster: " +
					"run `isthmus connect`, set the chart value podIdentity, or apply deploy/components/pod-identity")
			}
			pause = backoff.Delay(time.Second, c.DiscoverEvery, refusals-1)
		default:
			c.Log.Debug("Pods not watched, retrying", slog.Any("error", err))
		}
		if !backoff.Sleep(ctx, pause) {
			return
		}
	}
}

// listPods replaces the index, and returns the resource version of the list.
func (c *Cluster) listPods(ctx context.Context, index *pods.Index, lw *cache.ListWatch) (version string, _ error) {
	all, seconds := map[pods.Key]*pods.Pod{}, int64(podListTimeout/time.Second)
	for o := (metav1.ListOptions{Limit: podPage, TimeoutSeconds: &seconds}); ; {
		obj, err := lw.ListWithContext(ctx, o)
		page, ok := obj.(*corev1.PodList)
		if err != nil || !ok {
			return "", cmp.Or(err, errNoPods)
		}
		for i := range page.Items {
			if change := podChange(&page.Items[i]); change.Pod != nil {
				all[change.Key] = change.Pod
			}
		}
		if o.Continue = page.Continue; o.Continue == "" {
			index.Replace(all)
			return page.ResourceVersion, nil
		}
	}
}

var errNoPods = errors.New("the response has no Pods")

// watchPods applies the events of one watch, and confirms the index while that is open. It returns the version to continue from.
func (c *Cluster) watchPods(ctx context.Context, index *pods.Index, lw *cache.ListWatch, version string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, podWatchTimeout+pods.FreshFor)
	defer cancel()
	ctx = apiserver.WithFailureHook(ctx, cancel) // client-go would retry, but after an outage only a new list is reliable: see errRelist
	began, seconds := time.Now(), int64(podWatchTimeout/time.Second)
	w, err := lw.WatchWithContext(ctx, metav1.ListOptions{ResourceVersion: version, AllowWatchBookmarks: true, TimeoutSeconds: &seconds})
	if err != nil {
		return "", err
	}
	defer w.Stop()
	var confirming sync.WaitGroup
	defer confirming.Wait()
	defer cancel()
	confirming.Go(func() { c.confirmPods(ctx, index) })
	for event := range w.ResultChan() {
		pod, ok := event.Object.(*corev1.Pod)
		switch {
		case !ok:
			return "", apierrors.FromObject(event.Object)
		case event.Type == apiwatch.Deleted:
			index.Apply(pods.Change{Key: pods.Key{Namespace: pod.Namespace, Name: pod.Name}})
		case event.Type != apiwatch.Bookmark:
			index.Apply(podChange(pod))
		}
		version = pod.ResourceVersion
	}
	if time.Since(began) < confirmInterval {
		return "", errors.New("the watch has ended at once")
	}
	return version, ctx.Err()
}

// confirmPods marks the Pods as current whenever the API server can read them, until ctx ends. A watch stays open for 45 s after its
// packets have begun to vanish, but these requests share its HTTP/2 connection. A list without a resource version needs etcd, and
// one for a single name reads a single key, which need not exist.
func (c *Cluster) confirmPods(ctx context.Context, index *pods.Index) {
	// The first pause lets the watch deliver what it has missed.
	for pause := confirmInterval / 10; backoff.Sleep(ctx, pause); pause = confirmInterval {
		asked := time.Now()
		list := c.Client.CoreV1().RESTClient().Get().Namespace(metav1.NamespaceDefault).Resource("pods")
		if list.Param("fieldSelector", "metadata.name=isthmus-storage-check").Do(ctx).Error() == nil {
			index.SetState(pods.State{Confirmed: asked})
		}
	}
}

// FedPods passes the Pods of a Feed to the index too.
type FedPods struct {
	*Mirror
	Index *pods.Index
}

// Update implements kube.Store.
func (f FedPods) Update(obj any) error {
	if pod, ok := obj.(*corev1.Pod); ok {
		f.Index.Apply(podChange(pod))
	}
	return f.Mirror.Update(obj)
}

// Delete implements kube.Store.
func (f FedPods) Delete(obj any) error {
	if m, err := meta.Accessor(obj); err == nil {
		f.Index.Apply(pods.Change{Key: pods.Key{Namespace: m.GetNamespace(), Name: m.GetName()}})
	}
	return f.Mirror.Delete(obj)
}

// Confirm marks the Pods of a Feed as current until ctx ends. A Feed without Pods identifies no client, so none waits for that.
func (f FedPods) Confirm(ctx context.Context) {
	for {
		state := pods.State{Confirmed: time.Now()}
		if len(f.ListKeys()) == 0 {
			state = pods.State{Disabled: true}
		}
		if f.Index.SetState(state); !backoff.Sleep(ctx, confirmInterval) {
			return
		}
	}
}
