//go:build integration

package deploy_test

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// TestDockerContext evaluates .dockerignore with Docker's library. The context must have none of the user's keys, and all
// tracked files: otherwise the image's version ends in "+dirty".
func TestDockerContext(t *testing.T) {
	t.Parallel()
	w := newWorkstation(t)
	w.do(keysInChartDir, "cp pki/ca.key root.pem; isthmus pki secrets --cluster west >partner.yaml",
		"cp -r pki root.pem partner.yaml ..; cp -r pki ../isthmus-demo-10",
		"mkdir overlays/west; echo secret >overlays/west/password",
		"isthmus pki init --clusterset prod --dir ../docs/pki; rm ../docs/pki/ca.crt",
		"mkdir ../.git; touch ../.git/HEAD ../isthmus")
	text, err := os.ReadFile(filepath.Join(w.clone, ".dockerignore"))
	require.NoError(t, err)
	patterns, err := ignorefile.ReadAll(bytes.NewReader(text))
	require.NoError(t, err)
	matcher, err := patternmatcher.New(patterns)
	require.NoError(t, err)
	missing := map[string]bool{".git/HEAD": true, "isthmus": true}
	for _, name := range w.tracked {
		missing[name] = true
	}
	var untracked []string
	require.NoError(t, fs.WalkDir(os.DirFS(w.clone), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		ignored, err := matcher.MatchesOrParentMatches(name)
		if !ignored {
			if !missing[name] {
				untracked = append(untracked, name)
			}
			delete(missing, name)
		}
		return err
	}))
	require.Empty(t, untracked)
	require.Empty(t, missing, "add these to .dockerignore")
}

// TestFixtureKeysStayOut checks that the private keys among the tracked files are neither in the chart nor in the binary, which is all
// that the image gets from the context.
func TestFixtureKeysStayOut(t *testing.T) {
	t.Parallel()
	w := newWorkstation(t)
	binary, err := os.ReadFile(need.Path(t, "ISTHMUS_BIN", "build"))
	require.NoError(t, err)

	keys := 0
	for _, name := range w.tracked {
		if filepath.Ext(name) != ".key" && filepath.Base(name) != "invitation.yaml" {
			continue
		}
		keys++
		require.Contains(t, name, "/testdata/stored/")
		require.False(t, strings.HasPrefix(name, "deploy/"), "%s is in the chart", name)

		key, err := os.ReadFile(filepath.Join(w.clone, name))
		require.NoError(t, err)
		require.False(t, bytes.Contains(binary, key), "%s is embedded", name)
	}
	require.NotZero(t, keys)
}
