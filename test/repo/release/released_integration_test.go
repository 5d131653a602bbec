//go:build integration

package release

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

var write = flag.Bool("write", false, "update the list of names")

// TestListOfNames checks that the list is that of its commit, so that deleting or marking a line hides nothing.
func TestListOfNames(t *testing.T) {
	release := cluster.Previous(t)
	want, err := Collect(release.Source, release.Binary())
	require.NoError(t, err)
	commit, lines := readList(t)
	if *write {
		require.NoError(t, os.WriteFile(listFile, []byte("commit "+commit+"\n"+strings.Join(want, "\n")+"\n"), 0o644))
		return
	}

	manual := readManual(t, release)
	var got []string
	for _, line := range lines {
		name, isMarked := strings.CutSuffix(line, undocumented)
		got = append(got, name)
		if isMarked {
			shown := regexp.MustCompile(regexp.QuoteMeta(spelling(name)) + `[^\w/-]`)
			require.Empty(t, shown.FindString(manual), "the manual shows %s: give it an upgrade step instead", name)
		}
	}
	require.Equal(t, want, got, "%s is not the list of its commit: run make previous-names", listFile)
}

// readManual returns the text of the pages that are for users.
func readManual(t *testing.T, release cluster.Release) string {
	var manual strings.Builder
	for _, pattern := range []string{"README.md", "docs/*.md", "deploy/*.md", "deploy/examples/*/*.md", "plugin/isthmus/README.md"} {
		pages, err := filepath.Glob(filepath.Join(release.Source, pattern))
		require.NoError(t, err)
		require.NotEmpty(t, pages, pattern)
		for _, page := range pages {
			manual.WriteString(read(t, page))
		}
	}
	return manual.String()
}
