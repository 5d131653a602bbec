//go:build integration

package kube_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/kube"
)

// TestGossipAddress: a watcher finds where other clusters reach it, with the permissions that it has.
func TestGossipAddress(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	client := c.Client().CoreV1()
	clients, err := kube.ConnectTo(watcher(c))
	require.NoError(t, err)
	find := func(node string) (string, error) {
		return kube.GossipAddress(t.Context(), clients.Kubernetes, namespace, node)
	}
	_, err = find("n2")
	require.ErrorContains(t, err, "no Service "+namespace+"/isthmus-gossip")

	service, err := client.Services(namespace).Create(t.Context(), &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: "isthmus-gossip"},
		Spec:       corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, Ports: []corev1.ServicePort{{Port: 7946}}},
	}, metav1.CreateOptions{})
	require.NoError(t, err)
	_, err = find("n2")
	require.ErrorContains(t, err, "has no address yet")

	for want, ingress := range map[string]corev1.LoadBalancerIngress{
		"203.0.113.7:7946": {IP: "203.0.113.7"}, "[2001:db8::7]:7946": {IP: "2001:db8::7"}, "lb.example.net:7946": {Hostname: "lb.example.net"},
	} {
		service.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{ingress}
		service, err = client.Services(namespace).UpdateStatus(t.Context(), service, metav1.UpdateOptions{})
		require.NoError(t, err)
		got, err := find("n2")
		require.NoError(t, err)
		require.Equal(t, want, got)
	}

	service.Spec.Type, service.Spec.Ports[0].NodePort = corev1.ServiceTypeNodePort, 30946
	_, err = client.Services(namespace).Update(t.Context(), service, metav1.UpdateOptions{})
	require.NoError(t, err)
	_, err = find("n2")
	require.ErrorContains(t, err, `no address of node "n2"`)
	for name, addresses := range map[string][]corev1.NodeAddress{
		"n1": {{Type: corev1.NodeInternalIP, Address: "10.0.0.1"}},
		"n2": {{Type: corev1.NodeInternalIP, Address: "10.0.0.2"}, {Type: corev1.NodeExternalIP, Address: "198.51.100.2"}},
	} {
		node, err := client.Nodes().Create(t.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}}, metav1.CreateOptions{})
		require.NoError(t, err)
		node.Status.Addresses = addresses
		_, err = client.Nodes().UpdateStatus(t.Context(), node, metav1.UpdateOptions{})
		require.NoError(t, err)
	}
	for node, want := range map[string]string{"n1": "10.0.0.1:30946", "n2": "198.51.100.2:30946"} {
		got, err := find(node)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}
