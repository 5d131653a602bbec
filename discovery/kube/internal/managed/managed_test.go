package managed

import (
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"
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

func TestImportStatusDatesEachTransition(t *testing.T) {
	readyAt := func(current *mcsv1beta1.ServiceImport, status metav1.ConditionStatus) metav1.Time {
		desired := &mcsv1beta1.ServiceImport{}
		desired.Status.Conditions = []metav1.Condition{{Type: "Ready", Status: status}}
		require.NoError(t, runtime.DefaultUnstructuredConverter.FromUnstructured(ImportStatus(current, desired), current))
		return current.Status.Conditions[0].LastTransitionTime
	}

	created := metav1.Unix(1_700_000_000, 0)
	current := &mcsv1beta1.ServiceImport{}
	for _, status := range []metav1.ConditionStatus{metav1.ConditionTrue, metav1.ConditionTrue, metav1.ConditionFalse} {
		current.CreationTimestamp = created
		at := readyAt(current, status)
		require.Equal(t, status == metav1.ConditionFalse, at.After(created.Time), at)
		require.False(t, at.Before(&created))
	}
}
