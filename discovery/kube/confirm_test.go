//go:build integration

package kube_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

var crdResource = schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1", Resource: "customresourcedefinitions"}

// TestConfirm asks for services that are there, not there, and there in part.
func TestConfirm(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.Apply(crd)
	w := newWorld(t, c)
	w.namespace("shop")
	w.service("shop", "user", corev1.ServiceTypeClusterIP)
	w.service("shop", "cart", corev1.ServiceTypeClusterIP, undeclared)
	w.export("v1beta1", "shop", "cart")
	w.slice("shop", "user-1", "user", "-10.1.0.1")
	s := newSource(t, watcher(c))

	require.NoError(t, s.Confirm(t.Context(), keys("other.shop"), nil))
	require.ErrorContains(t, s.Confirm(t.Context(), keys("other.shop", "user.shop"), nil), "1 services, including user.shop")
	require.ErrorContains(t, s.Confirm(t.Context(), keys("user.shop", "cart.shop"), nil), "2 services, including cart.shop")
	require.ErrorContains(t, s.Confirm(t.Context(), nil, keys("user.shop")), "user.shop", "not ready is an endpoint, too")
	require.NoError(t, s.Confirm(t.Context(), nil, keys("cart.shop")))

	w.slice("shop", "user-1", "user")
	require.NoError(t, s.Confirm(t.Context(), nil, keys("user.shop")))
	w.annotate("shop", "user", nil)
	require.NoError(t, s.Confirm(t.Context(), keys("user.shop"), nil))
	w.unexport("v1beta1", "shop", "cart")
	require.NoError(t, s.Confirm(t.Context(), keys("cart.shop"), nil))

	t.Run("without permissions", func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, newSource(t, c.ServiceAccount(namespace, "isthmus-agent")).Confirm(ctx, keys("other.shop"), nil), context.DeadlineExceeded)
	})
}

// TestPermissionsLost: an account that may list nothing any more has nothing to say,
// neither in updates nor when it is asked.
func TestPermissionsLost(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.Apply(crd)
	w := newWorld(t, c)
	w.namespace("shop")
	w.service("shop", "user", corev1.ServiceTypeClusterIP)
	w.service("shop", "cart", corev1.ServiceTypeClusterIP, undeclared)
	w.export("v1beta1", "shop", "cart")
	log := &lines{}
	s := newSource(t, watcher(c), log.to)
	v := follow(t, s)
	v.synced(t)

	require.NoError(t, w.c.RbacV1().ClusterRoleBindings().Delete(t.Context(), "isthmus-watcher", metav1.DeleteOptions{}))
	c.StopAPI() // which ends all watches
	c.StartAPI()
	for _, resource := range []string{"services", "serviceexports"} {
		eventually(t, func(try wait.Try) {
			require.True(try, log.has("listing this kind is forbidden", resource), log)
		}, resource+" are asked for in vain")
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	require.ErrorIs(t, s.Confirm(ctx, keys("user.shop"), nil), context.DeadlineExceeded)
	require.Empty(t, v.everRemoved())
	require.Equal(t, []discovery.Key{"cart.shop", "user.shop"}, v.keys())
}
