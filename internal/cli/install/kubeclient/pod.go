package kubeclient

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/portforward"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/client-go/transport/spdy"
	"k8s.io/klog/v2"
	"k8s.io/streaming/pkg/httpstream"
)

// The ports of watchers, and the label of their Pods.
const (
	GossipPort   = 7946
	HTTPPort     = 8080
	WatcherLabel = "app.kubernetes.io/name=isthmus-watcher"
)

// PickPod returns the first of rankPods.
func (c *Cluster) PickPod(ctx context.Context, namespace, labels string) (name string, err error) {
	names, err := c.rankPods(ctx, namespace, labels)
	if err != nil {
		return "", err
	}
	return names[0], nil
}

// rankPods returns the running Pods with the labels, at least one. Ready Pods come first, because a crashing Pod's phase is also
// Running, and among watchers the leader, whose status is the most complete.
func (c *Cluster) rankPods(ctx context.Context, namespace, labels string) (names []string, err error) {
	pods, err := c.Client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{LabelSelector: labels, FieldSelector: "status.phase=Running"})
	if err != nil {
		return nil, err
	}
	if len(pods.Items) == 0 {
		return nil, fmt.Errorf("no running Pod with %s in the namespace %s of %s", labels, namespace, c.Name)
	}
	leader := ""
	if lease, err := c.Client.CoordinationV1().Leases(namespace).Get(ctx, "isthmus-watcher", metav1.GetOptions{}); err == nil && lease.Spec.HolderIdentity != nil {
		leader, _, _ = strings.Cut(*lease.Spec.HolderIdentity, ".") // POD.CLUSTER
	}
	var unready []string
	for _, pod := range pods.Items {
		switch {
		case !PodReady(pod):
			unready = append(unready, pod.Name)
		case pod.Name == leader:
			names = slices.Insert(names, 0, pod.Name)
		default:
			names = append(names, pod.Name)
		}
	}
	return append(names, unready...), nil
}

// headStart is how long a watcher has to respond before the next one is tried too.
const headStart = 2 * time.Second

// PickWatcher is PickPod for a watcher that responds. One on a dead node stays ready for a while. If none responds it returns the
// first, so that the caller's request has the error.
func (c *Cluster) PickWatcher(ctx context.Context) (name string, err error) {
	namespace, err := c.FindNamespace(ctx)
	if err != nil {
		return "", err
	}
	names, err := c.rankPods(ctx, namespace, WatcherLabel)
	if err != nil {
		return "", c.addNamespaceRemedy(ctx, err)
	}
	if len(names) == 1 {
		return names[0], nil
	}
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	results := make(chan string, len(names)) // the name, or "" after a failure
	for started, ended := 0, 0; ended < len(names); {
		if started < len(names) {
			go func(name string) {
				if c.checkHealth(ctx, name) != nil {
					name = ""
				}
				results <- name
			}(names[started])
			started++
		}
		select {
		case name := <-results:
			if name != "" {
				return name, nil
			}
			ended++
		case <-time.After(headStart):
		}
	}
	return names[0], nil
}

// checkHealth returns nil if a watcher responds to HTTP.
func (c *Cluster) checkHealth(ctx context.Context, pod string) error {
	return c.ForwardPod(ctx, pod, HTTPPort, func(address string) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/healthz", nil)
		if err != nil {
			return err
		}
		request.Close = true
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		return response.Body.Close()
	})
}

// PodReady reports whether a Pod is ready and not being deleted.
func PodReady(pod corev1.Pod) bool {
	return pod.DeletionTimestamp == nil && slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// Exec runs a command in a Pod with the labels, and returns its output.
func (c *Cluster) Exec(ctx context.Context, namespace, labels string, command ...string) ([]byte, error) {
	pod, err := c.PickPod(ctx, namespace, labels)
	if err != nil {
		return nil, err
	}
	return c.ExecIn(ctx, namespace, pod, command...)
}

// ExecIn is Exec for a Pod by its name.
func (c *Cluster) ExecIn(ctx context.Context, namespace, pod string, command ...string) ([]byte, error) {
	request := c.Client.CoreV1().RESTClient().Post().Namespace(namespace).Resource("pods").Name(pod).SubResource("exec").
		VersionedParams(&corev1.PodExecOptions{Command: command, Stdout: true, Stderr: true}, scheme.ParameterCodec)
	socket, err := remotecommand.NewWebSocketExecutor(c.config, "GET", request.URL().String())
	if err != nil {
		return nil, err
	}
	spdyExecutor, err := remotecommand.NewSPDYExecutor(c.config, "POST", request.URL())
	if err != nil {
		return nil, err
	}
	executor, err := remotecommand.NewFallbackExecutor(socket, spdyExecutor, shouldFallBackToSPDY)
	if err != nil {
		return nil, err
	}
	var out, stderr bytes.Buffer
	err = executor.StreamWithContext(withoutKlog(ctx), remotecommand.StreamOptions{Stdout: &out, Stderr: &stderr})
	if text := strings.TrimSpace(stderr.String()); err != nil && text != "" {
		err = errors.New(text)
	}
	return out.Bytes(), err
}

// StreamLog reads a container's log until ctx ends. RequestTimeout would cut off the newest lines on a slow link.
func (c *Cluster) StreamLog(ctx context.Context, namespace, pod string, options *corev1.PodLogOptions) (io.ReadCloser, error) {
	client, err := corev1client.NewForConfig(c.config)
	if err != nil {
		return nil, err
	}
	return client.Pods(namespace).GetLogs(pod, options).Stream(ctx)
}

// ForwardPort calls f with a local address that is forwarded to a port of one of the cluster's watchers.
func (c *Cluster) ForwardPort(ctx context.Context, port int, f func(address string) error) error {
	pod, err := c.PickWatcher(ctx)
	if err != nil {
		return err
	}
	return c.ForwardPod(ctx, pod, port, f)
}

// ForwardPod is ForwardPort for any Pod in the namespace of Isthmus.
func (c *Cluster) ForwardPod(ctx context.Context, pod string, port int, f func(address string) error) error {
	namespace, err := c.FindNamespace(ctx)
	if err != nil {
		return err
	}
	return c.ForwardPodIn(ctx, namespace, pod, port, f)
}

// ForwardPodIn is ForwardPod for any namespace.
func (c *Cluster) ForwardPodIn(ctx context.Context, namespace, pod string, port int, f func(address string) error) error {
	target := c.Client.CoreV1().RESTClient().Post().Namespace(namespace).Resource("pods").Name(pod).SubResource("portforward").URL()
	socket, err := portforward.NewSPDYOverWebsocketDialerForStreamingWithLogger(logr.Discard(), target, c.config)
	if err != nil {
		return err
	}
	transport, upgrader, err := spdy.RoundTripperFor(c.config)
	if err != nil {
		return err
	}
	spdyDialer := spdy.NewDialerForStreaming(upgrader, &http.Client{Transport: transport}, http.MethodPost, target)
	ctx, cancel := context.WithCancel(withoutKlog(ctx)) // stops the port-forward
	defer cancel()
	ready, ended := make(chan struct{}), make(chan error, 1)
	forwarder, err := portforward.NewOnAddressesForStreamingWithContext(ctx, portforward.NewFallbackDialerForStreaming(socket, spdyDialer, shouldFallBackToSPDY),
		[]string{"127.0.0.1"}, []string{fmt.Sprintf("0:%d", port)}, ready, io.Discard, io.Discard)
	if err != nil {
		return err
	}
	go func() { ended <- forwarder.ForwardPorts() }()
	select {
	case <-ready:
	case err := <-ended:
		return fmt.Errorf("port-forward to %s in %s: %w", pod, c.Name, restoreForbidden(err))
	case <-ctx.Done():
		return fmt.Errorf("port-forward to %s in %s: %w", pod, c.Name, ctx.Err())
	case <-time.After(RequestTimeout):
		return fmt.Errorf("port-forward to %s in %s: timed out after %s", pod, c.Name, RequestTimeout)
	}
	ports, err := forwarder.GetPorts()
	if err != nil {
		return err
	}
	return f(fmt.Sprintf("127.0.0.1:%d", ports[0].Local))
}

// restoreForbidden makes apierrors.IsForbidden recognize a refused upgrade, of which client-go keeps only the message.
func restoreForbidden(err error) error {
	if err == nil || !strings.Contains(err.Error(), " is forbidden: ") {
		return err
	}
	status := metav1.Status{Code: http.StatusForbidden, Reason: metav1.StatusReasonForbidden, Message: err.Error()}
	return &apierrors.StatusError{ErrStatus: status}
}

// shouldFallBackToSPDY reports whether the WebSocket upgrade failed, as kubectl does.
func shouldFallBackToSPDY(err error) bool {
	return httpstream.IsUpgradeFailure(err) || httpstream.IsHTTPSProxyError(err)
}

// withoutKlog keeps client-go's log out of the progress lines. Its errors carry the relevant details.
func withoutKlog(ctx context.Context) context.Context { return klog.NewContext(ctx, logr.Discard()) }

// Through port-forwards to the HTTP port of a watcher in a context's cluster, and calls f with the local address. The forward ends
// when f returns.
func Through(ctx context.Context, kubeconfig, context string, f func(address string) error) error {
	return forwardTo(ctx, kubeconfig, context, HTTPPort, f)
}

// ToGossip is Through for the watcher's gossip port.
func ToGossip(ctx context.Context, kubeconfig, context string, f func(address string) error) error {
	return forwardTo(ctx, kubeconfig, context, GossipPort, f)
}

// viewerRole has the permissions that forwardTo needs.
const viewerRole = "isthmus-viewer"

func forwardTo(ctx context.Context, kubeconfig, context string, port int, f func(address string) error) error {
	c, err := Open(kubeconfig, context)
	if err != nil {
		return err
	}
	var failed error // kept apart: hints about the API server don't apply to it
	err = c.ForwardPort(ctx, port, func(address string) error {
		failed = f(address)
		return nil
	})
	if errors.As(err, new(*url.Error)) && ctx.Err() == nil || apierrors.IsServiceUnavailable(err) {
		return fmt.Errorf("%w. Remote clusters still know its state: run `isthmus status` with the --context of one", AddRemedy(err))
	}
	if apierrors.IsForbidden(err) && !IsAdmissionRefusal(err) {
		return fmt.Errorf("%w: ask an administrator to bind the Role %s in the namespace of Isthmus to this account", err, viewerRole)
	}
	return cmp.Or(AddRemedy(err), failed)
}

// BuildCommand builds an image for the common architectures.
const BuildCommand = "docker buildx build --platform linux/amd64,linux/arm64 --push -t REGISTRY/isthmus:TAG ."

// PodStartError returns a permanent reason why Pods of an image don't start, nil if there is none.
func (c *Cluster) PodStartError(ctx context.Context, namespace, image string) error {
	pods, err := c.Client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{})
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
					return permanentError{fmt.Errorf("the image %s is for another architecture than the node %s: build it with `%s`", image, pod.Spec.NodeName, BuildCommand)}
				}
				if reason == "CrashLoopBackOff" {
					return fmt.Errorf("%s is in CrashLoopBackOff: see `kubectl --context %s -n %s logs %s --previous`", pod.Name, c.Context, namespace, pod.Name)
				}
			}
		}
	}
	events, err := c.Client.CoreV1().Events(namespace).List(ctx, metav1.ListOptions{FieldSelector: "reason=FailedCreate"})
	if err != nil {
		return err
	}

	// The latest come first, because the cause of an earlier refusal may have been repaired.
	slices.SortStableFunc(events.Items, compareNewestFirst)
	for _, e := range events.Items {
		if time.Since(e.LastTimestamp.Time) < 2*errorTolerance && c.lacksPods(ctx, e.InvolvedObject) {
			return fmt.Errorf("the cluster rejects Pods of %s: %s: allow them in the namespace %s", e.InvolvedObject.Name, e.Message, namespace)
		}
	}
	return nil
}

// hasWrongArchitecture reports whether the kernel could not execute a container's binary.
func (c *Cluster) hasWrongArchitecture(ctx context.Context, pod *corev1.Pod, s corev1.ContainerStatus) bool {
	options := &corev1.PodLogOptions{Container: s.Name, LimitBytes: new(int64(1024))}
	log, _ := c.Client.CoreV1().Pods(pod.Namespace).GetLogs(pod.Name, options).DoRaw(ctx) // without it, the general advice applies
	return strings.Contains(s.State.Waiting.Message+string(log), "exec format error")
}

// lacksPods reports whether a workload of ours has still not created all its Pods. A new quota rejects some for a moment.
func (c *Cluster) lacksPods(ctx context.Context, owner corev1.ObjectReference) bool {
	isOurs := strings.HasPrefix(owner.Name, "isthmus-") || owner.Namespace == TestNamespace
	if !isOurs {
		return false
	}

	switch apps := c.Client.AppsV1(); owner.Kind {
	case "ReplicaSet":
		r, err := apps.ReplicaSets(owner.Namespace).Get(ctx, owner.Name, metav1.GetOptions{})
		return err == nil && r.Status.Replicas < *r.Spec.Replicas
	case "DaemonSet":
		d, err := apps.DaemonSets(owner.Namespace).Get(ctx, owner.Name, metav1.GetOptions{})
		return err == nil && d.Status.UpdatedNumberScheduled < d.Status.DesiredNumberScheduled
	}
	return false
}
