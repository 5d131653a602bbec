package convert

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/isthmus-dns/isthmus/internal/failover/preflight"
)

func newOrders(annotations map[string]string) *corev1.Service {
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "orders", Annotations: annotations},
		Spec: corev1.ServiceSpec{
			IPFamilies: []corev1.IPFamily{corev1.IPv4Protocol},
			Selector:   map[string]string{"app": "orders"},
			Ports:      []corev1.ServicePort{{Name: "http", Port: 80, TargetPort: intstr.FromString("main")}},
		},
	}
}

// reviewOrders reviews a Service whose second Pod is ready.
func reviewOrders(t *testing.T, svc *corev1.Service, forward forwarder) (speaksHTTP bool, printed string, _ error) {
	starting := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "orders-0", Labels: svc.Spec.Selector},
		Spec:       corev1.PodSpec{Containers: []corev1.Container{{Ports: []corev1.ContainerPort{{Name: "main", ContainerPort: 8080}}}}},
	}
	ready := starting.DeepCopy()
	ready.Name = "orders-1"
	ready.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}

	pods := []*corev1.Pod{starting, ready}
	r := review{
		Options: Options{Routed: true}, progress: func(line string) { printed += line + "\n" }, forward: forward,
		subject: preflight.Subject{Service: svc, Level: preflight.Routed, Pods: pods, Cluster: &preflight.Cluster{}},
	}
	speaksHTTP, err := r.run(t.Context(), nil)
	return speaksHTTP, printed, err
}

// forwardTo starts the server of the ready Pod.
func forwardTo(t *testing.T, serve func(net.Listener)) forwarder {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go serve(l)

	return func(_ context.Context, namespace, pod string, port int, f func(string) error) error {
		require.Equal(t, []any{"shop", "orders-1", 8080}, []any{namespace, pod, port})
		return f(l.Addr().String())
	}
}

// script returns a server that sends a greeting, and a reply to the client's first bytes.
func script(greeting, reply string) func(net.Listener) {
	return func(l net.Listener) {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			_, _ = io.WriteString(c, greeting)
			_, _ = c.Read(make([]byte, 100))
			_, _ = io.WriteString(c, reply)
			_ = c.Close()
		}
	}
}

func serveHTTP(t *testing.T, isHTTP2 bool) func(net.Listener) {
	server := &http.Server{Protocols: &http.Protocols{}, Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("the application got %s %s", r.Method, r.URL)
	})}
	server.Protocols.SetHTTP1(!isHTTP2)
	server.Protocols.SetUnencryptedHTTP2(isHTTP2)
	return func(l net.Listener) { _ = server.Serve(l) }
}

const mysqlGreeting = "I\x00\x00\x00\n9.6.0\x00"

func TestPortIsTestedForHTTP(t *testing.T) {
	for name, tt := range map[string]struct {
		serve  func(net.Listener)
		reason string
	}{
		"HTTP/1":      {serveHTTP(t, false), ""},
		"only HTTP/2": {serveHTTP(t, true), ""},
		"gRPC":        {script("\x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x05\x00\x00\x40\x00", ""), ""},
		"any status":  {script("", "HTTP/1.1 426 Upgrade Required\r\n\r\n"), ""},
		"Redis":       {script("", "-ERR unknown command\r\n"), `answers a request with "-ERR unkn"`},
		"PostgreSQL":  {script("", ""), "does not answer a request"},
		"MySQL":       {script(mysqlGreeting, ""), `speaks first, with "I\x00\x00\x00\n9.6."`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			speaksHTTP, printed, err := reviewOrders(t, newOrders(nil), forwardTo(t, tt.serve))
			require.NoError(t, err)
			require.Equal(t, tt.reason == "", speaksHTTP, printed)
			require.Equal(t, speaksHTTP, !strings.Contains(printed, "warning: omitting isthmus.dev/balance"), printed)
			require.Contains(t, printed, tt.reason)
		})
	}
}

func TestUntestedPortIsRoutedPerConnection(t *testing.T) {
	forward := func(context.Context, string, string, int, func(string) error) error {
		return apierrors.NewForbidden(corev1.Resource("pods/portforward"), "orders-1", errors.New("no rule"))
	}
	speaksHTTP, printed, err := reviewOrders(t, newOrders(nil), forward)
	require.NoError(t, err)
	require.False(t, speaksHTTP)
	require.Contains(t, printed, "Port 80 was not tested for HTTP: that needs permission to port-forward")

	svc := newOrders(nil)
	svc.Spec.Ports = append(svc.Spec.Ports, corev1.ServicePort{Name: "grpc", Port: 81, TargetPort: intstr.FromString("missing")})
	speaksHTTP, printed, err = reviewOrders(t, svc, forwardTo(t, serveHTTP(t, false)))
	require.NoError(t, err)
	require.False(t, speaksHTTP, "the annotation would apply to both ports")
	require.Contains(t, printed, "Port 81 was not tested for HTTP: no ready Pod")
}

func TestOwnersBalance(t *testing.T) {
	mysql := forwardTo(t, script(mysqlGreeting, ""))
	_, printed, err := reviewOrders(t, newOrders(map[string]string{"isthmus.dev/balance": "request"}), mysql)
	require.ErrorIs(t, err, errRefused)
	require.Contains(t, printed, "the clients of port 80 would hang")

	_, printed, err = reviewOrders(t, newOrders(map[string]string{"isthmus.dev/balance": "connection"}), mysql)
	require.NoError(t, err)
	require.Empty(t, printed)
}
