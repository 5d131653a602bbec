//go:build integration

package release

import (
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

var write = flag.Bool("write", false, "rewrite the baselines' lists from their source trees")

// TestBaselineLists checks that the lists are those of their commits, so that deleting a line hides nothing.
func TestBaselineLists(t *testing.T) {
	cluster.EachRelease(t, func(t *testing.T, r cluster.Release) {
		file := r.Name + ".txt"
		b := readBaseline(t, file)
		names, err := Collect(r.Source, r.Binary())
		require.NoError(t, err)
		if !*write {
			require.Equal(t, names, b.names, "%s is not the list of its commit: run make baseline", file)
			return
		}
		lines := []string{b.commit}
		for _, name := range names {
			if reason := b.reasons[name]; reason != "" {
				name += "  # " + reason
			}
			lines = append(lines, name)
		}
		require.NoError(t, os.WriteFile(file, []byte(strings.Join(lines, "\n")+"\n"), 0o644))
	})
}
