package kubeclient

import (
	"testing"

	"github.com/stretchr/testify/require"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
	clienttesting "k8s.io/client-go/testing"

	"github.com/isthmus-dns/isthmus/test/lib/fakekube"
)

func TestClusterName(t *testing.T) {
	for context, want := range map[string]string{
		"west": "west", "west_2": "west-2", "shop/west": "shop-west",
		"kind-west": "west", "k3d-west": "west",
		"gke_project_us-west1_Shop":                       "shop",
		"arn:aws:eks:us-west-2:123456789012:cluster/shop": "shop",
		"arn:aws-cn:eks:cn-north-1:1:cluster/shop_2":      "shop-2",
		"ops@shop.us-west-2.eksctl.io":                    "shop",
		"kubernetes-admin@shop.example":                   "shop-example",
		"default/api-ocp1-example-com:6443/kube:admin":    "ocp1-example-com",
		"apps/api-ocp2-example-com:6443/someone@corp":     "ocp2-example-com",
		"/api-ocp2-example-com:6443/kube:admin":           "ocp2-example-com",
	} {
		require.Equal(t, want, clusterName(context), context)
	}
}

// TestRefuseUninstall uses an error other than routed Services, because each one blocks the release.
func TestRefuseUninstall(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	t.Setenv("ISTHMUS_HELM_ROLLBACK", "helm rollback mesh 7 -n edge")
	err := RefuseUninstall(t.Context())
	require.ErrorIs(t, err, rest.ErrNotInCluster)
	require.ErrorContains(t, err, "repair it with `helm rollback mesh 7 -n edge`, or the last revision in `helm history`")

	t.Setenv("ISTHMUS_HELM_ROLLBACK", "")
	require.Equal(t, rest.ErrNotInCluster, RefuseUninstall(t.Context()))
}

func TestPickWatcherNamesMissingPermission(t *testing.T) {
	client := fakekube.New()
	c := &Cluster{Name: "west", Client: client}
	const noPod = "no running Pod with " + WatcherLabel + " in the namespace isthmus of west"

	_, err := c.PickWatcher(t.Context())
	require.EqualError(t, err, noPod, "not installed")

	client.PrependReactor("get", "clusterrolebindings", func(clienttesting.Action) (bool, runtime.Object, error) {
		return true, nil, apierrors.NewForbidden(rbacv1.Resource("clusterrolebindings"), "isthmus-watcher", nil)
	})
	_, err = c.PickWatcher(t.Context())
	require.ErrorContains(t, err, noPod)
	require.ErrorContains(t, err, "`get` on clusterrolebindings/isthmus-watcher")
}
