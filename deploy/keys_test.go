//go:build integration

package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// workstation is a user's machine, with a clone of the repository in the home directory.
type workstation struct {
	t           *testing.T
	home, clone string
	tracked     []string
	env         []string
}

func newWorkstation(t *testing.T) *workstation {
	t.Helper()
	binary := need.Path(t, "ISTHMUS_BIN", "build")
	out, err := run("git", "-C", "..", "ls-files")
	if err != nil {
		need.Missing(t, "not a Git clone: "+out)
	}
	w := &workstation{t: t, home: t.TempDir(), tracked: strings.Fields(out)}
	w.clone = filepath.Join(w.home, "isthmus")
	w.env = append(os.Environ(), "HOME="+w.home, "XDG_CONFIG_HOME=",
		"PATH="+filepath.Dir(binary)+":"+os.Getenv(toolsEnv)+":"+os.Getenv("PATH"))
	for _, name := range w.tracked {
		data, err := os.ReadFile(filepath.Join("..", name))
		require.NoError(t, err)
		file := filepath.Join(w.clone, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o700))
		require.NoError(t, os.WriteFile(file, data, 0o600))
	}
	return w
}

// try runs commands in the clone's directory deploy.
func (w *workstation) try(lines ...string) (string, error) {
	cmd := exec.Command("sh", "-ec", strings.Join(lines, "\n"))
	cmd.Dir, cmd.Env = filepath.Join(w.clone, "deploy"), w.env
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (w *workstation) do(lines ...string) string {
	w.t.Helper()
	out, err := w.try(lines...)
	require.NoError(w.t, err, "%s\n%s", lines, out)
	return out
}

// documented returns the indented commands of a page that match a pattern.
func documented(t *testing.T, page, pattern string) (commands []string) {
	t.Helper()
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	for _, m := range regexp.MustCompile(`(?m)^ {4,}((?:`+pattern+`).*)$`).FindAllStringSubmatch(string(text), -1) {
		commands = append(commands, m[1])
	}
	require.NotEmpty(t, commands, "%s: %s", page, pattern)
	return commands
}

// findKeys skips the fixtures of stored data, whose keys are for tests only.
const findKeys = "find .. -name '*.key' -not -path '*/testdata/stored/*'"

// TestDocumentedKeysAreOutsideClone runs the commands that create a CA, from the top of the clone.
func TestDocumentedKeysAreOutsideClone(t *testing.T) {
	t.Parallel()
	w := newWorkstation(t)
	for _, page := range []string{"README.md", "../docs/without-kubernetes.md", "../docs/certificates.md"} {
		commands := documented(t, page, "PKI=|(?:bin/)?isthmus pki init")
		if len(commands) == 1 { // a rotation needs the CA of the previous page
			w.do("rm -rf ~/.config")
		}
		w.do("cd ..", strings.ReplaceAll(strings.Join(commands, "\n"), "bin/", ""))
		require.Empty(t, w.do(findKeys), page)
	}
	w.do("rm -rf ~/.config", "isthmus pki --help | grep '^  isthmus pki i' | sh -e", "find ~ -name ca.key | grep .")
	require.Empty(t, w.do(findKeys), "the examples of --help")
}
