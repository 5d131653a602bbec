package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
)

// binary is the isthmus binary that this test process uses.
var binary struct {
	once sync.Once
	path string
	dir  string // is removed in the end; "" if nothing was built
	err  error
}

// Main runs the tests of a package and removes the binary that was built for them. Call it from TestMain.
func Main(m *testing.M) {
	m.Run()
	if binary.dir != "" {
		_ = os.RemoveAll(binary.dir)
	}
}

// Binary returns the path of the isthmus binary: $ISTHMUS_BIN, or one that it builds.
func Binary(t testing.TB) string {
	t.Helper()
	binary.once.Do(func() { binary.path, binary.err = findOrBuild() })
	if binary.err != nil {
		t.Fatal(binary.err)
	}
	return binary.path
}

func findOrBuild() (string, error) {
	if path := os.Getenv("ISTHMUS_BIN"); path != "" {
		path, err := filepath.Abs(path)
		if err != nil {
			return "", err
		}
		if _, err := os.Stat(path); err != nil {
			return "", fmt.Errorf("ISTHMUS_BIN: %w", err)
		}
		return path, nil
	}
	dir, err := os.MkdirTemp("", "isthmus-bin-")
	if err != nil {
		return "", err
	}
	binary.dir = dir
	path := filepath.Join(dir, "isthmus")
	build := exec.Command("go", "build", "-trimpath", "-ldflags", "-s -w", "-o", path,
		"github.com/isthmus-dns/isthmus/cmd/isthmus")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build of isthmus: %w\n%s", err, out)
	}
	return path, nil
}
