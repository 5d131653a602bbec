package managed

import (
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// TestPatchRemovesOnlyOurClass checks that the class of a webhook stays, because its removal would replace the load balancer.
func TestPatchRemovesOnlyOurClass(t *testing.T) {
	balancer := func(class *string, port int32) *corev1.Service {
		return &corev1.Service{
			TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Service"}, ObjectMeta: metav1.ObjectMeta{Name: "web-isthmus"},
			Spec: corev1.ServiceSpec{LoadBalancerClass: class, Ports: []corev1.ServicePort{{Port: port}}},
		}
	}
	class := new("example.com/lb")
	patchAfter := func(created *corev1.Service) string {
		sent, _, err := WithMarks(created, Expose, "web.shop")
		require.NoError(t, err)
		stored := balancer(class, 80)
		stored.Annotations = sent.GetAnnotations()
		stored.ManagedFields = []metav1.ManagedFieldsEntry{
			{Manager: Component, FieldsV1: metav1.NewFieldsV1(`{"f:spec":{"f:loadBalancerClass":{}}}`)},
		}

		want, _, err := WithMarks(balancer(nil, 81), Expose, "web.shop")
		require.NoError(t, err)
		return string(Patch(stored, want.Object))
	}

	require.Contains(t, patchAfter(balancer(class, 80)), `"loadBalancerClass":null`)
	require.NotContains(t, patchAfter(balancer(nil, 80)), "loadBalancerClass", "a webhook has added it")
}
