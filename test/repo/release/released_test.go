package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

func TestMain(m *testing.M) { cluster.Main(m) }

// baseline is the content of a baseline's list, such as previous.txt.
type baseline struct {
	commit  string            // the first line, which the Makefile reads
	names   []string          // the other lines, without reasons
	reasons map[string]string // why a name may be gone
}

func readBaseline(t *testing.T, file string) baseline {
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	b := baseline{reasons: map[string]string{}}
	commit, rest, _ := strings.Cut(string(text), "\n")
	b.commit = commit
	for line := range strings.Lines(rest) {
		name, reason, _ := strings.Cut(strings.TrimSpace(line), "  # ")
		b.names, b.reasons[name] = append(b.names, name), reason
	}
	return b
}

// TestReleasedNames checks that every name of each baseline still exists.
func TestReleasedNames(t *testing.T) {
	t.Parallel()
	binary := cluster.Binary(t)
	names, err := Collect(filepath.Join("..", "..", ".."), binary)
	require.NoError(t, err)
	current := map[string]bool{}
	for _, name := range names {
		current[name] = true
	}
	for _, release := range cluster.Baselines {
		file := release + ".txt"
		b := readBaseline(t, file)
		require.NotEmpty(t, b.names, "%s is empty: run make baseline", file)
		for _, name := range b.names {
			if command, ok := strings.CutPrefix(name, "command isthmus "); current[name] || b.reasons[name] != "" || ok && accepts(binary, command) {
				continue
			}
			t.Errorf("%q was released, and is gone or has changed: keep it as an alias, or append two spaces, # and the reason to its line in test/repo/release/%s", name, file)
		}
	}
}

// accepts reports whether the binary knows a command or flag that its help omits, as cobra does with deprecated ones.
func accepts(binary, command string) bool {
	out, _ := exec.Command(binary, append(strings.Fields(command), "--help")...).CombinedOutput()
	return !strings.Contains(string(out), "unknown ")
}
