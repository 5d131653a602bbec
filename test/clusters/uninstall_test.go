package clusters

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// testUninstall: what the manual says takes everything away, from the first
// cluster; in the others the product goes on.
func testUninstall(t *testing.T, f *fleet) {
	if f.kept {
		t.Skip("the clusters are kept as they are")
	}
	lines := f.manual.commands(t, "## Uninstalling")
	require.Len(t, lines, 1)
	c := f.clusters[0]
	stub := f.steps.rest[len(f.steps.rest)-1]
	add := regexp.MustCompile(`corefile\.sh add "\$\([^)]*\)"`)
	require.Regexp(t, add, stub)
	require.NoError(t, f.types(c, add.ReplaceAllLiteralString(stub, "corefile.sh remove")))
	go c.hurry(t.Context(), "isthmus")
	require.NoError(t, f.types(c, lines...))

	require.NotContains(t, c.kubectl(t, "-n kube-system get configmap coredns -o yaml"), "global:53")
	everything := c.kubectl(t, `get "$(kubectl api-resources --verbs=list -o name | paste -sd, -)" -A -o name`)
	require.Contains(t, everything, "configmap/coredns")
	for line := range strings.Lines(everything) {
		require.NotContains(t, line, "isthmus")
	}
}

// hurry changes a namespace until it is gone or ctx ends. Otherwise Kubernetes sees only after half of the tunnel's
// grace period that it is empty.
func (c *cluster) hurry(ctx context.Context, namespace string) {
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-time.After(5 * time.Second):
			if _, err := c.shell("", fmt.Sprintf("kubectl annotate namespace %s --overwrite test/at=%d", namespace, now.Unix()), ""); err != nil {
				return
			}
		}
	}
}
