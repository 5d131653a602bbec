package kube_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	clienttesting "k8s.io/client-go/testing"

	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/fakekube"
)

// leaseServer is an API server that has nothing but the Lease.
func leaseServer() *fakekube.Client {
	resource := schema.GroupResource{Group: coordinationv1.GroupName, Resource: "leases"}
	api, lease := fakekube.New(), &coordinationv1.Lease{}
	api.PrependReactor("*", resource.Resource, func(action clienttesting.Action) (bool, runtime.Object, error) {
		if write, ok := action.(clienttesting.UpdateAction); ok { // or a CreateAction, which has the same methods
			next := write.GetObject().(*coordinationv1.Lease).DeepCopy()
			if next.ResourceVersion != lease.ResourceVersion {
				return true, nil, apierrors.NewConflict(resource, kube.LeaseName, nil)
			}
			next.ResourceVersion += "1"
			lease = next
		}
		if lease.ResourceVersion == "" {
			return true, nil, apierrors.NewNotFound(resource, kube.LeaseName)
		}
		return true, lease.DeepCopy(), nil
	})
	return api
}

// TestHandover: each new holder counts once, and who has lost the Lease holds it no more, even while lead winds up.
func TestHandover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api := leaseServer()
		leases := api.CoordinationV1().Leases(namespace)
		term := func(name string, lead func(ctx context.Context, s *kube.Source, lease *coordinationv1.Lease)) {
			s, err := kube.New(kube.Config{
				Settings: west(), Client: api, Namespace: namespace, Identity: name,
				Feed: func(context.Context, map[string]kube.Store, func()) {},
			})
			require.NoError(t, err)
			ctx, stop := context.WithCancel(t.Context())
			require.NoError(t, s.Elect(ctx, func(ctx context.Context) {
				defer stop()
				lease, err := leases.Get(ctx, kube.LeaseName, metav1.GetOptions{})
				if err == nil {
					lead(ctx, s, lease)
				}
			}))
			require.NoError(t, s.Run(ctx, nil)) // ends its queues
		}
		var counts []int32
		for _, name := range []string{"a", "b"} {
			term(name, func(_ context.Context, _ *kube.Source, lease *coordinationv1.Lease) {
				counts = append(counts, *lease.Spec.LeaseTransitions)
			})
		}
		require.Equal(t, []int32{1, 2}, counts)

		var held []bool
		term("a", func(ctx context.Context, s *kube.Source, lease *coordinationv1.Lease) {
			held = append(held, s.Holds())
			lease.Spec.HolderIdentity = new("b")
			_, err := leases.Update(ctx, lease, metav1.UpdateOptions{})
			<-ctx.Done()
			held = append(held, s.Holds() || err != nil)
		})
		require.Equal(t, []bool{true, false}, held)
	})
}
