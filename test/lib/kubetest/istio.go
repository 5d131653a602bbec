package kubetest

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// IstioCRDs are Istio's own, of ServiceEntry, WorkloadEntry and further resources such as virtualservices. Without them the
// test is skipped.
func IstioCRDs(t testing.TB, more ...string) []*unstructured.Unstructured {
	t.Helper()
	dir := need.Path(t, "ISTHMUS_DEPLOY_TOOLS", "deploy-tools")
	data, err := os.ReadFile(filepath.Join(dir, "crds", "istio.yaml"))
	require.NoError(t, err)
	objects, err := Decode(data)
	require.NoError(t, err)

	wanted := append([]string{"serviceentries", "workloadentries"}, more...)
	objects = slices.DeleteFunc(objects, func(o *unstructured.Unstructured) bool {
		return !slices.Contains(wanted, strings.TrimSuffix(o.GetName(), ".networking.istio.io"))
	})
	require.Len(t, objects, len(wanted))
	return objects
}
