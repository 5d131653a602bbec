//go:build integration

package kube_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

func TestHostEvents(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.ApplyObjects(kubetest.IstioCRDs(t, "virtualservices")...)
	w := newWorld(t, c)
	w.namespace("shop")
	w.service("shop", "web", corev1.ServiceTypeLoadBalancer, func(svc *corev1.Service) {
		svc.Annotations = map[string]string{"isthmus.dev/publish": "bank.example.com"}
	})
	s := newSource(t, watcher(c), withZone)
	follow(t, s).synced(t)
	lead(t, s)
	eventually(t, func(try wait.Try) {
		require.Equal(try, "PublishProblem", strings.Join(w.eventsOn("shop", "web"), " "))
	}, "a new leader reports the refusal")
	patch := `{"metadata": {"annotations": {"isthmus.dev/publish": "shop.example.com", "isthmus.dev/publish-addresses": "198.51.100.1"}}}`
	_, err := w.c.CoreV1().Services("shop").Patch(t.Context(), "web", types.MergePatchType, []byte(patch), metav1.PatchOptions{})
	require.NoError(t, err)
	eventually(t, func(try wait.Try) {
		require.Equal(try, "PublishProblem Published", strings.Join(w.eventsOn("shop", "web"), " "))
	}, "and its end")

	c.ApplyYAML(manifestOf(istioV1, "VirtualService", "name: public, annotations: {isthmus.dev/publish: 'true'}",
		"spec: {hosts: [shop.example.com], gateways: [public]}"))
	eventually(t, func(try wait.Try) {
		selector := metav1.ListOptions{FieldSelector: "involvedObject.kind=VirtualService,reason=PublishProblem"}
		events, err := w.c.CoreV1().Events("shop").List(t.Context(), selector)
		require.NoError(try, err)
		require.Len(try, events.Items, 1)
		require.Contains(try, events.Items[0].Message, "has no effect here: annotate an Ingress")
	}, "a kind that cannot publish")
}
