package deploy_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// toolsEnv names the directory with helm, kustomize and the CRDs.
const toolsEnv = "ISTHMUS_DEPLOY_TOOLS"

// tool is the path of a file that `make deploy-tools` made.
func tool(t *testing.T, name string) string {
	t.Helper()
	return filepath.Join(need.Path(t, toolsEnv, "deploy-tools"), name)
}

// run returns a command's standard output. Its standard error is in the error.
func run(name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1") // Helm and kustomize need less processor time with one thread
	var out, complaints bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &complaints
	err := cmd.Run()
	if err != nil {
		return complaints.String(), err
	}
	return out.String(), nil
}

// commandResults has a sync.OnceValues for each command line of runOnce.
var commandResults sync.Map

// runOnce is run for a command that only reads the repository. Many tests need the same manifests.
func runOnce(name string, args ...string) (string, error) {
	first := sync.OnceValues(func() (string, error) { return run(name, args...) })
	result, _ := commandResults.LoadOrStore(fmt.Sprintf("%q %q", name, args), first)
	return result.(func() (string, error))()
}

func decode(t *testing.T, text string) []*unstructured.Unstructured {
	t.Helper()
	objects, err := kubetest.Decode([]byte(text))
	require.NoError(t, err)
	require.NotEmpty(t, objects)
	return objects
}

// kustomize builds a directory.
func kustomize(t *testing.T, dir string) []*unstructured.Unstructured {
	t.Helper()
	return decode(t, kustomizeYAML(t, dir))
}

func kustomizeYAML(t *testing.T, dir string) string {
	t.Helper()
	build := runOnce
	if filepath.IsAbs(dir) { // a test's own copy, which it may change
		build = run
	}

	out, err := build(tool(t, "kustomize"), "build", dir)
	require.NoError(t, err, out)
	return out
}

// chart is this directory.
const chart = "."

// unvalidated saves a third of a Helm installation or upgrade. It is for tests of which values an upgrade keeps: others validate the
// same objects.
const unvalidated = "--disable-openapi-validation"

// helm renders the chart with values, as --set takes them.
func helm(t *testing.T, values ...string) (string, error) {
	t.Helper()
	args := []string{"template", "isthmus", chart, "--namespace", "isthmus", "--kube-version", "1.36.0"}
	for _, value := range values {
		args = append(args, "--set", value)
	}
	return runOnce(tool(t, "helm"), args...)
}

// cluster holds the chart's required values, as in base/watcher.yaml.
var cluster = []string{
	"clusterset=prod", "cluster=west", "gossip.join={east.example.net:7946}", withoutOptions,
}

// withoutOptions are the values that `helm template` requires, all off. A later --set overrides them.
const withoutOptions = "tunnel.enabled=false,podIdentity=false,importServices=false"

func rendered(t *testing.T, values ...string) []*unstructured.Unstructured {
	t.Helper()
	out, err := helm(t, append(cluster, values...)...)
	require.NoError(t, err, out)
	return decode(t, out)
}

func readYAML(t *testing.T, file string, into any) {
	t.Helper()
	data, err := os.ReadFile(file)
	require.NoError(t, err)
	require.NoError(t, yaml.Unmarshal(data, into))
}
