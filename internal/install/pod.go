package install

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/tools/portforward"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/client-go/transport/spdy"
	"k8s.io/klog/v2"
	"k8s.io/streaming/pkg/httpstream"

	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// The ports of watchers.
const gossipPort, httpPort = 7946, 8080

// pickPod returns a running Pod with the labels. It prefers ready Pods, because a crashing Pod's phase is also Running, and among
// watchers the leader, whose status is the most complete.
func (c *cluster) pickPod(ctx context.Context, namespace, labels string) (name string, err error) {
	pods, err := c.client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{LabelSelector: labels, FieldSelector: "status.phase=Running"})
	if err != nil {
		return "", err
	}
	if len(pods.Items) == 0 {
		return "", fmt.Errorf("no running Pod with %s in the namespace %s of %s", labels, namespace, c.name)
	}
	leader := ""
	if lease, err := c.client.CoordinationV1().Leases(namespace).Get(ctx, "isthmus-watcher", metav1.GetOptions{}); err == nil && lease.Spec.HolderIdentity != nil {
		leader, _, _ = strings.Cut(*lease.Spec.HolderIdentity, ".") // POD.CLUSTER
	}
	if i := slices.IndexFunc(pods.Items, func(pod corev1.Pod) bool { return pod.Name == leader && podReady(pod) }); i >= 0 {
		return leader, nil
	}
	return pods.Items[max(0, slices.IndexFunc(pods.Items, podReady))].Name, nil
}

func podReady(pod corev1.Pod) bool {
	return pod.DeletionTimestamp == nil && slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// status returns the status of one of the cluster's watchers.
func (c *cluster) status(ctx context.Context) (api.Status, error) {
	pod, err := c.pickPod(ctx, namespace, watcherLabel)
	if err != nil {
		return api.Status{}, fmt.Errorf("its watcher does not respond: %w", err)
	}
	return c.podStatus(ctx, pod)
}

func (c *cluster) podStatus(ctx context.Context, pod string) (s api.Status, err error) {
	// The command exits with 1 if it finds problems, but its output is still valid.
	out, err := c.execIn(ctx, namespace, pod, statusCommand...)
	if json.Unmarshal(out, &s) != nil {
		return s, fmt.Errorf("its watcher does not respond: %w", err)
	}
	return s, nil
}

// exec runs a command in a Pod with the labels, and returns its output.
func (c *cluster) exec(ctx context.Context, namespace, labels string, command ...string) ([]byte, error) {
	pod, err := c.pickPod(ctx, namespace, labels)
	if err != nil {
		return nil, err
	}
	return c.execIn(ctx, namespace, pod, command...)
}

func (c *cluster) execIn(ctx context.Context, namespace, pod string, command ...string) ([]byte, error) {
	request := c.client.CoreV1().RESTClient().Post().Namespace(namespace).Resource("pods").Name(pod).SubResource("exec").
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
	err = executor.StreamWithContext(withoutKlog(ctx), remotecommand.StreamOptions{Stdout: &out, Stderr: io.Writer(&stderr)})
	if text := strings.TrimSpace(stderr.String()); err != nil && text != "" {
		err = errors.New(text)
	}
	return out.Bytes(), err
}

// forwardPort calls f with a local address that is forwarded to a port of one of the cluster's watchers.
func (c *cluster) forwardPort(ctx context.Context, port int, f func(address string) error) error {
	pod, err := c.pickPod(ctx, namespace, "app.kubernetes.io/name=isthmus-watcher")
	if err != nil {
		return err
	}
	return c.forwardPod(ctx, pod, port, f)
}

// forwardPod is forwardPort for any Pod in the namespace of Isthmus.
func (c *cluster) forwardPod(ctx context.Context, pod string, port int, f func(address string) error) error {
	url := c.client.CoreV1().RESTClient().Post().Namespace(namespace).Resource("pods").Name(pod).SubResource("portforward").URL()
	socket, err := portforward.NewSPDYOverWebsocketDialerForStreamingWithLogger(logr.Discard(), url, c.config)
	if err != nil {
		return err
	}
	transport, upgrader, err := spdy.RoundTripperFor(c.config)
	if err != nil {
		return err
	}
	spdyDialer := spdy.NewDialerForStreaming(upgrader, &http.Client{Transport: transport}, http.MethodPost, url)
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
		return fmt.Errorf("port-forward to %s in %s: %w", pod, c.name, err)
	case <-time.After(requestTimeout):
		return fmt.Errorf("port-forward to %s in %s: timed out after %s", pod, c.name, requestTimeout)
	}
	ports, err := forwarder.GetPorts()
	if err != nil {
		return err
	}
	return f(fmt.Sprintf("127.0.0.1:%d", ports[0].Local))
}

// shouldFallBackToSPDY reports whether the WebSocket upgrade failed, as kubectl does.
func shouldFallBackToSPDY(err error) bool {
	return httpstream.IsUpgradeFailure(err) || httpstream.IsHTTPSProxyError(err)
}

// withoutKlog keeps client-go's log out of the progress lines. Its errors carry the relevant details.
func withoutKlog(ctx context.Context) context.Context { return klog.NewContext(ctx, logr.Discard()) }
