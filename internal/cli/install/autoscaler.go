package install

import (
	"context"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	appsapply "k8s.io/client-go/applyconfigurations/apps/v1"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
)

// handoverManager owns a Deployment's number of replicas until its autoscaler first changes that.
const handoverManager = "isthmus-handover-to-hpa"

// handOverReplicas keeps the size of the Deployments that the chart leaves to an autoscaler. Kubernetes resets a field to its default,
// here one replica, when its last owner stops applying it. See "Transferring ownership" in its documentation of server-side apply.
func (c *cluster) handOverReplicas(ctx context.Context, objects []*unstructured.Unstructured) error {
	deployments := c.Client.AppsV1().Deployments(namespace)
	for _, o := range objects {
		_, hasReplicas, _ := unstructured.NestedFieldNoCopy(o.Object, "spec", "replicas")
		if o.GetKind() != "Deployment" || hasReplicas {
			continue
		}

		current, err := deployments.Get(ctx, o.GetName(), metav1.GetOptions{})
		if err == nil {
			size := appsapply.Deployment(current.Name, namespace).WithSpec(appsapply.DeploymentSpec().WithReplicas(*current.Spec.Replicas))
			_, err = deployments.Apply(ctx, size, metav1.ApplyOptions{FieldManager: handoverManager})
		}
		isScaled := apierrors.IsConflict(err) // since it was read, so the autoscaler owns the field
		if !isScaled && kubeclient.IgnoreNotFound(err) != nil {
			return fmt.Errorf("%s %s: %w", o.GetKind(), o.GetName(), err)
		}
	}
	return nil
}
