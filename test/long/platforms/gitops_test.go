package platforms

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	helmv2 "github.com/fluxcd/helm-controller/api/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

const examples = "../../../deploy/examples/fleet/"

func readObjects(t *testing.T, file string) []*unstructured.Unstructured {
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	objects, err := kubetest.Decode(text)
	require.NoError(t, err)
	return objects
}

// moduleFile returns the path of a file in a Go module.
func moduleFile(t *testing.T, module, file string) string {
	download := exec.Command("go", "mod", "download", "-json", module)
	download.Dir = t.TempDir()
	out, err := download.Output()
	require.NoError(t, err, string(out))
	var found struct{ Dir string }
	require.NoError(t, json.Unmarshal(out, &found))
	return filepath.Join(found.Dir, file)
}

// TestGitOpsExamples validates the examples strictly, against their CRDs. Flux publishes HelmRelease as Go types.
func TestGitOpsExamples(t *testing.T) {
	c := kubetest.Start(t)
	c.Apply(moduleFile(t, "github.com/argoproj/argo-cd/v3@v3.4.19", "manifests/crds/applicationset-crd.yaml"),
		moduleFile(t, "github.com/fluxcd/source-controller@v1.9.6", "config/crd/bases/source.toolkit.fluxcd.io_gitrepositories.yaml"))
	client, err := dynamic.NewForConfig(c.Admin())
	require.NoError(t, err)
	flux := readObjects(t, examples+"flux.yaml")
	for resource, object := range map[string]*unstructured.Unstructured{"applicationsets": readObjects(t, examples+"argocd.yaml")[0], "gitrepositories": flux[0]} {
		object.SetNamespace("default")
		require.EventuallyWithT(t, func(check *assert.CollectT) { // until the CRD is served
			_, err := client.Resource(object.GroupVersionKind().GroupVersion().WithResource(resource)).Namespace("default").
				Create(t.Context(), object, metav1.CreateOptions{FieldValidation: metav1.FieldValidationStrict})
			assert.NoError(check, err)
		}, 30*time.Second, 200*time.Millisecond)
	}
	require.Equal(t, helmv2.GroupVersion.WithKind(helmv2.HelmReleaseKind), flux[1].GroupVersionKind())
	require.NoError(t, runtime.DefaultUnstructuredConverter.FromUnstructuredWithValidation(flux[1].Object, &helmv2.HelmRelease{}, true))
}
