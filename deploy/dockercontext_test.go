//go:build integration

package deploy_test

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"
	"github.com/stretchr/testify/require"
)

// TestDockerContext evaluates .dockerignore with Docker's library. The context must have no keys, and all tracked
// files: otherwise the image's version ends in "+dirty".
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
