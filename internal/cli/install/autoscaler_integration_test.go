//go:build integration

package install

import (
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

func TestAutoscalingKeepsReplicas(t *testing.T) {
	t.Parallel()
	server := kubetest.Start(t)
	deployments := server.Client().AppsV1().Deployments(namespace)
	o := Options{
		Kubeconfig: kubeconfig(t, server.Admin()), Contexts: []string{"west"},
		PKI: pki.Dir(t.TempDir()), Image: "example.com/isthmus:v1", Out: io.Discard,
	}

	// install returns the tunnel's replicas once the chart is applied. No controller runs here, so the rollout would never finish.
	install := func(run string, autoscales bool) (replicas int32) {
		o.Values = map[string]any{"tunnel": map[string]any{
			"enabled": true, "replicas": int64(3),
			"autoscaling": map[string]any{"enabled": autoscales}, "podLabels": map[string]any{"run": run},
		}}
		f, err := openFleet(t.Context(), o)
		require.NoError(t, err)
		require.NoError(t, f.chooseValues(true))
		require.NoError(t, f.clusters[0].applyChart(t.Context(), "Namespace"))

		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- f.install(ctx, f.clusters[0]) }()
		wait.For(t, func(try wait.Try) {
			tunnel, err := deployments.Get(t.Context(), "isthmus-tunnel", metav1.GetOptions{})
			require.NoError(try, err)
			require.Equal(try, run, tunnel.Spec.Template.Labels["run"])
			replicas = *tunnel.Spec.Replicas
		})
		cancel()
		<-ended
		return replicas
	}

	require.EqualValues(t, 3, install("first", false))
	require.EqualValues(t, 3, install("enabled", true))

	asAutoscaler := metav1.PatchOptions{FieldManager: "kube-controller-manager"}
	seven := []byte(`{"spec":{"replicas":7}}`)
	_, err := deployments.Patch(t.Context(), "isthmus-tunnel", types.MergePatchType, seven, asAutoscaler, "scale")
	require.NoError(t, err)
	require.EqualValues(t, 7, install("scaled", true))
	require.EqualValues(t, 3, install("disabled", false))

	// After an interrupted connect, invite or disconnect can be the first to apply the stored values.
	o.Values = map[string]any{"tunnel": map[string]any{"autoscaling": map[string]any{"enabled": true}}}
	f, err := openFleet(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, f.chooseValues(false))
	require.NoError(t, f.clusters[0].applyChart(t.Context()))

	tunnel, err := deployments.Get(t.Context(), "isthmus-tunnel", metav1.GetOptions{})
	require.NoError(t, err)
	require.EqualValues(t, 3, *tunnel.Spec.Replicas)
}
