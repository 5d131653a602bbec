// Package ekspolicy tests the egress example against the resolver of EKS's network policy controller.
//
// It is a module of its own, because the controller needs an older client-go.
package ekspolicy

import (
	"os"
	"testing"

	"github.com/aws/amazon-network-policy-controller-k8s/pkg/resolvers"
	"github.com/go-logr/logr"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client/fake"
	"sigs.k8s.io/yaml"
)

// TestEgressExample: EKS decides before address translation, so the virtual IP itself must be allowed.
func TestEgressExample(t *testing.T) {
	text, err := os.ReadFile("../../../../deploy/examples/egress.yaml")
	require.NoError(t, err)
	var policy networkingv1.NetworkPolicy
	require.NoError(t, yaml.UnmarshalStrict(text, &policy))
	resolver := resolvers.NewEndpointsResolver(fake.NewFakeClient(
		&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "isthmus", Labels: map[string]string{corev1.LabelMetadataName: "isthmus"}}},
		&corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: "isthmus", Name: "vip-web-demo"},
			Spec:       corev1.ServiceSpec{ClusterIP: "10.96.0.80", ClusterIPs: []string{"10.96.0.80"}, Ports: []corev1.ServicePort{{Port: 80, Protocol: corev1.ProtocolTCP}}},
		},
	), logr.Discard())

	_, egress, _, err := resolver.Resolve(t.Context(), &policy)
	require.NoError(t, err)
	require.Len(t, egress, 1)
	require.EqualValues(t, "10.96.0.80", egress[0].CIDR)

	policy.Spec.Egress[0].To[0].PodSelector = &metav1.LabelSelector{MatchLabels: map[string]string{"app.kubernetes.io/name": "isthmus-tunnel"}}
	_, egress, _, err = resolver.Resolve(t.Context(), &policy)
	require.NoError(t, err)
	require.Empty(t, egress, "a rule for the tunnel's Pods does not cover a virtual IP without a selector")
}
