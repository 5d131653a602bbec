package release

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

func TestMain(m *testing.M) { cluster.Main(m) }

var write = flag.Bool("write", false, "update the lists of names")

// nameList is the content of a file such as previous.txt.
type nameList struct {
	file    string
	header  string            // the first line. That of a baseline names its commit, for the Makefile
	names   []string          // the other lines, without reasons
	reasons map[string]string // why a name may be gone
}

func readList(t *testing.T, file string) nameList {
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	header, rest, _ := strings.Cut(string(text), "\n")

	l := nameList{file: file, header: header, reasons: map[string]string{}}
	for line := range strings.Lines(rest) {
		name, reason, _ := strings.Cut(strings.TrimSpace(line), "  # ")
		l.names = append(l.names, name)
		l.reasons[name] = reason
	}
	return l
}

func (l nameList) write(t *testing.T) {
	lines := []string{l.header}
	for _, name := range l.names {
		if reason := l.reasons[name]; reason != "" {
			name += "  # " + reason
		}
		lines = append(lines, name)
	}
	require.NoError(t, os.WriteFile(l.file, []byte(strings.Join(lines, "\n")+"\n"), 0o644))
}

// unlisted returns the names that none of the lists has, sorted and without repeats.
func unlisted(names []string, lists ...nameList) []string {
	rest := sets.New(names...)
	for _, l := range lists {
		rest.Delete(l.names...)
	}
	return sets.List(rest)
}

// TestReleasedNames compares the public names of this source tree with the lists.
func TestReleasedNames(t *testing.T) {
	t.Parallel()
	binary := cluster.Binary(t)
	current, err := Collect(filepath.Join("..", "..", ".."), binary)
	require.NoError(t, err)

	var lists []nameList
	for _, release := range cluster.Baselines {
		l := readList(t, release+".txt")
		require.NotEmpty(t, l.names, "%s is empty: run make released", l.file)
		lists = append(lists, l)
	}
	added := readList(t, "added.txt")
	if *write { // a name that is gone stays listed, because every commit of main is a release
		added.names = unlisted(slices.Concat(added.names, current), lists...)
		added.write(t)
	}
	lists = append(lists, added)

	t.Run("none is gone", func(t *testing.T) {
		for _, l := range lists {
			for _, name := range unlisted(l.names, nameList{names: current}) {
				command, isCommand := strings.CutPrefix(name, "command isthmus ")
				if l.reasons[name] != "" || isCommand && accepts(binary, command) {
					continue
				}
				t.Errorf("%q was released, and is gone or has changed: keep it as an alias, "+
					"or append two spaces, # and the reason to its line in test/repo/release/%s", name, l.file)
			}
		}
	})

	t.Run("each is listed", func(t *testing.T) {
		for _, name := range unlisted(current, lists...) {
			t.Errorf("%q is a new public name, and will be permanent: if you need it, run make generate", name)
		}
	})

	t.Run("each API route has its JSON listed", func(t *testing.T) {
		for _, name := range current {
			route, isAPI := strings.CutPrefix(name, "http GET /api/v1/")
			isField := func(other string) bool { return strings.HasPrefix(other, "/api/v1/"+route+" ") }
			if isAPI && !slices.ContainsFunc(current, isField) {
				t.Errorf("/api/v1/%s has no fields: name its type and package in test/repo/release/collect.go", route)
			}
		}
	})
}

// accepts reports whether the binary knows a command or flag that its help omits, as cobra does with deprecated ones.
func accepts(binary, command string) bool {
	out, _ := exec.Command(binary, append(strings.Fields(command), "--help")...).CombinedOutput()
	return !strings.Contains(string(out), "unknown ")
}
