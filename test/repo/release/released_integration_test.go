//go:build integration

package release

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// TestBaselineLists checks that the lists are those of their commits, so that deleting a line hides nothing.
func TestBaselineLists(t *testing.T) {
	cluster.EachRelease(t, func(t *testing.T, r cluster.Release) {
		file := r.Name + ".txt"
		b := readList(t, file)
		names, err := Collect(r.Source, r.Binary())
		require.NoError(t, err)
		if !*write {
			require.Equal(t, names, b.names, "%s is not the list of its commit: run make released", file)
			return
		}
		b.names = names
		b.write(t)
	})
}
