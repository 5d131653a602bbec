package kubeclient

import (
	"testing"

	"github.com/stretchr/testify/require"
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
