//go:build integration

package deploy_test

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestBaseIsAccepted applies the base and makes its Pods.
func TestBaseIsAccepted(t *testing.T) {
	t.Parallel()
	c := kubetest.Start(t)
	c.Apply(filepath.Join("crds", "serviceexport.yaml"))
	for _, file := range base(t).Resources {
		c.Apply(filepath.Join("base", file))
	}
	pods := c.Client().CoreV1().Pods("isthmus")
	for file, template := range podTemplates(t) {
		t.Run(file, func(t *testing.T) {
			pod := &corev1.Pod{ObjectMeta: template.ObjectMeta, Spec: template.Spec}
			pod.Name = "probe-" + pod.Labels["app.kubernetes.io/name"]
			made, err := pods.Create(t.Context(), pod, metav1.CreateOptions{})
			require.NoError(t, err, "the namespace enforces the restricted Pod Security Standard")
			hasToken := slices.ContainsFunc(made.Spec.Volumes, func(v corev1.Volume) bool { return v.Projected != nil })
			require.Equal(t, file == "watcher-deployment.yaml", hasToken)

			loose := pod.DeepCopy()
			loose.Name += "-loose"
			loose.Spec.SecurityContext.SeccompProfile = nil
			_, err = pods.Create(t.Context(), loose, metav1.CreateOptions{})
			require.True(t, apierrors.IsForbidden(err), "the check is on: %v", err)
		})
	}
	t.Run("selectors find the Pods", func(t *testing.T) {
		services, err := c.Client().CoreV1().Services("isthmus").List(t.Context(), metav1.ListOptions{})
		require.NoError(t, err)
		require.Len(t, services.Items, 4)
		for _, svc := range services.Items {
			found, err := pods.List(t.Context(), metav1.ListOptions{LabelSelector: metav1.FormatLabelSelector(&metav1.LabelSelector{MatchLabels: svc.Spec.Selector})})
			require.NoError(t, err)
			require.Len(t, found.Items, 1, svc.Name)
			for _, port := range svc.Spec.Ports {
				require.True(t, hasTargetPort(found.Items[0], port), "%s port %s", svc.Name, port.Name)
			}
		}
	})
}

// hasTargetPort reports whether the Pod declares the Service port's target.
func hasTargetPort(pod corev1.Pod, port corev1.ServicePort) bool {
	return slices.ContainsFunc(pod.Spec.Containers, func(c corev1.Container) bool {
		return slices.ContainsFunc(c.Ports, func(p corev1.ContainerPort) bool {
			return p.Name == port.TargetPort.StrVal && p.Protocol == port.Protocol
		})
	})
}
