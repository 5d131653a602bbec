package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// PreviousEnv names the source tree of the previous release, which has its bin/isthmus.
const PreviousEnv = "ISTHMUS_PREVIOUS"

// Release is a built source tree.
type Release struct {
	Source string // directory
}

// Binary returns the path of the release's isthmus binary.
func (r Release) Binary() string { return filepath.Join(r.Source, "bin", "isthmus") }

// Previous returns the release that users upgrade from and roll back to. It skips the test if that was not built.
func Previous(t testing.TB) Release {
	t.Helper()
	source := os.Getenv(PreviousEnv)
	if source == "" {
		need.Missing(t, PreviousEnv+" does not name the result of `make previous`: see test/README.md")
	}
	return Release{source}
}
