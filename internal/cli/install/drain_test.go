package install

import (
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/rest"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
)

func TestContextOf(t *testing.T) {
	file := kubeconfig(t, &rest.Config{Host: "https://127.0.0.1:1"}, &rest.Config{Host: "https://127.0.0.1:1"}) // west and east
	context, err := kubeclient.ContextOf(file, "east")
	require.NoError(t, err)
	require.Equal(t, "east", context)
	_, err = kubeclient.ContextOf(file, "north")
	require.ErrorIs(t, err, kubeclient.ErrContext)
	require.ErrorContains(t, err, "0 contexts in the kubeconfig match north: select the cluster's context with --context")
}
