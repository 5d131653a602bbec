package imports

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestDemoBuild checks that the binary of `make demo` lacks the slowest dependencies. `make vet` compiles it.
func TestDemoBuild(t *testing.T) {
	out, err := exec.Command("go", "list", "-tags", "demo", "-deps", module+"/cmd/isthmus").CombinedOutput()
	require.NoError(t, err, string(out))
	for dep := range strings.Lines(string(out)) {
		slow := []string{"k8s.io/client-go/kubernetes", "helm.sh/helm", "github.com/aws/aws-sdk-go-v2", module + "/internal/cli/install"}
		for _, long := range slow {
			require.False(t, strings.HasPrefix(strings.TrimSpace(dep)+"/", long+"/"), "the demo needs %s", dep)
		}
	}
}
