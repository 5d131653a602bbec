package kube_test

import (
	"context"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// checks stands for the endpoint prober.
type checks struct {
	mu     sync.Mutex
	wanted map[discovery.Key][]discovery.EndpointCheck
	dead   map[netip.Addr]bool
	look   func(discovery.Key)
}

func newChecks() *checks {
	return &checks{wanted: map[discovery.Key][]discovery.EndpointCheck{}, dead: map[netip.Addr]bool{}}
}

func (c *checks) Run(ctx context.Context, look func(discovery.Key)) error {
	c.mu.Lock()
	c.look = look
	c.mu.Unlock()
	<-ctx.Done()
	return nil
}

func (c *checks) Check(service discovery.Key, checks []discovery.EndpointCheck) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wanted[service] = checks
}

func (c *checks) Down(_ discovery.Key, check discovery.EndpointCheck) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.dead[check.Endpoint.Addr()]
}

func (c *checks) Settle(context.Context) {}

// of returns where a service's endpoints are to be checked.
func (c *checks) of(service discovery.Key) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []string
	for _, check := range c.wanted[service] {
		out = append(out, check.Endpoint.String())
	}
	return strings.Join(out, " ")
}

// test has endpoints of a Service without a selector checked as long as it has the
// annotation and no selector, and counts those that are down as not ready.
func (c *checks) test(t *testing.T, w *world, v *view, ns string) {
	service := discovery.MakeKey(ns, "db")
	annotations := map[string]string{export.AnnotationExport: "true", export.AnnotationCheck: "tcp:80"}
	w.service(ns, "db", corev1.ServiceTypeClusterIP, func(svc *corev1.Service) { svc.Annotations = annotations })
	w.slice(ns, "db-1", "db", "192.0.2.1", "192.0.2.2")
	eventually(t, func(try wait.Try) { require.Equal(try, "192.0.2.1:80 192.0.2.2:80", c.of(service)) }, "both are to be checked")
	w.slice(ns, "db-1", "db", "192.0.2.1", "192.0.2.3")
	eventually(t, func(try wait.Try) {
		require.Equal(try, "192.0.2.1:80 192.0.2.3:80", c.of(service))
	}, "another machine, as many as before")

	c.mu.Lock()
	c.dead[netip.MustParseAddr("192.0.2.3")] = true
	look := c.look
	c.mu.Unlock()
	look(service)
	eventually(t, func(try wait.Try) { require.Equal(try, "1/2", v.counts(ns, "db")) }, "one is down")

	w.annotate(ns, "db", map[string]string{export.AnnotationExport: "true"})
	eventually(t, func(try wait.Try) {
		require.Empty(try, c.of(service))
		require.Equal(try, "2/2", v.counts(ns, "db"))
	}, "without the annotation")
	w.annotate(ns, "db", annotations)
	eventually(t, func(try wait.Try) { require.Equal(try, "1/2", v.counts(ns, "db")) }, "with it again")
	w.changeService(ns, "db", func(svc *corev1.Service) { svc.Spec.Selector = map[string]string{"app": "db"} })
	eventually(t, func(try wait.Try) { require.Empty(try, c.of(service)) }, "its Pods decide")
}

func (w *world) changeService(namespace, name string, change func(*corev1.Service)) {
	w.t.Helper()
	svc, err := w.c.CoreV1().Services(namespace).Get(w.t.Context(), name, metav1.GetOptions{})
	require.NoError(w.t, err)
	change(svc)
	_, err = w.c.CoreV1().Services(namespace).Update(w.t.Context(), svc, metav1.UpdateOptions{})
	require.NoError(w.t, err)
}
