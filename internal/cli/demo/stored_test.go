package demo

import (
	"io"
	"io/fs"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/watcher"
	"github.com/isthmus-dns/isthmus/test/lib/fixture"
)

// TestStoredDemo prepares the demo in a directory of 335541a, which has no private cluster. All its files must stay as they are.
func TestStoredDemo(t *testing.T) {
	fixture.Each(t, []string{"335541a"}, func(t *testing.T, f fixture.Fixture) {
		dir := f.Path("demo")
		before := readFiles(t, dir)

		found := present(dir, newClusters(0))
		require.NoError(t, prepare(dir, found))
		require.Equal(t, before, readFiles(t, dir))

		var names []string
		for _, c := range found {
			conf, err := config.Load(configFile(dir, c))
			require.NoError(t, err)
			require.NoError(t, watcher.Check(conf, io.Discard))
			names = append(names, conf.Cluster)
		}
		require.ElementsMatch(t, []string{"west", "central", "east"}, names)
	})
}

// readFiles returns the content of all files below a directory.
func readFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	files, all := os.DirFS(dir), map[string]string{}
	require.NoError(t, fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := fs.ReadFile(files, name)
		all[name] = string(data)
		return err
	}))
	return all
}
