package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

func TestMain(m *testing.M) { cluster.Main(m) }

const (
	root     = "../../.."
	listFile = "previous.txt"
	// undocumented ends the line of a name that the release's manual does not show. Such a name may go without an upgrade step.
	undocumented = "  # undocumented"
)

// readList returns the release's commit, and the other lines of its list.
func readList(t *testing.T) (commit string, lines []string) {
	text, err := os.ReadFile(listFile)
	require.NoError(t, err)
	lines = strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.TrimPrefix(lines[0], "commit "), lines[1:]
}

// spelling returns a listed name as a user writes it, without its kind.
func spelling(name string) string {
	_, text, _ := strings.Cut(name, " ")
	return strings.TrimPrefix(strings.TrimPrefix(text, "GET "), "POST ")
}

// upgradeSteps returns the changelog's section for upgrades from a commit.
func upgradeSteps(changelog, commit string) string {
	_, rest, _ := strings.Cut(changelog, "# Upgrade from "+commit[:8]+"\n")
	return regexp.MustCompile(`(?m)^#{1,3} `).Split(rest, 2)[0]
}

// unannounced returns the names that are gone without an upgrade step. A step quotes the name, or one above it that is gone too.
func unannounced(gone []string, steps string) []string {
	rest := slices.Clone(gone)
	for _, announced := range gone {
		if strings.Contains(steps, "`"+spelling(announced)+"`") {
			covered := regexp.MustCompile("^" + regexp.QuoteMeta(announced) + `($|[.[{ ])`)
			rest = slices.DeleteFunc(rest, covered.MatchString)
		}
	}
	return rest
}

// TestReleasedNames checks that this source tree has each name of the release, or else an upgrade step for it.
func TestReleasedNames(t *testing.T) {
	t.Parallel()
	binary := cluster.Binary(t)
	current, err := Collect(root, binary)
	require.NoError(t, err)

	t.Run("none is gone", func(t *testing.T) {
		commit, released := readList(t)
		require.NotEmpty(t, released, "%s is empty: run make previous-names", listFile)
		changelog, err := os.ReadFile(filepath.Join(root, "CHANGELOG.md"))
		require.NoError(t, err)

		gone := slices.DeleteFunc(released, func(name string) bool {
			return slices.Contains(current, name) || strings.HasSuffix(name, undocumented) || isHiddenCommand(binary, name)
		})
		for _, name := range unannounced(gone, upgradeSteps(string(changelog), commit)) {
			t.Errorf("%q was released, and is gone: keep it, or give `%s` a step under \"Upgrade from %.8s\" in CHANGELOG.md. "+
				"If the release's manual does not show it, append %q to its line in test/repo/release/%s",
				name, spelling(name), commit, undocumented, listFile)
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

// isHiddenCommand reports whether a name is a command or flag that the binary knows but omits from its help, as cobra does with
// deprecated ones.
func isHiddenCommand(binary, name string) bool {
	command, isCommand := strings.CutPrefix(name, "command isthmus ")
	if !isCommand {
		return false
	}
	out, _ := exec.Command(binary, append(strings.Fields(command), "--help")...).CombinedOutput()
	return !strings.Contains(string(out), "unknown ")
}

func TestUnannounced(t *testing.T) {
	const changelog = "## Unreleased\n\nIt has `Before`.\n\n### Upgrade from 01234567\n\n" +
		"* Remove `agent.old` and `Listed`, and then run `isthmus status`.\n\n### DNS\n\nIt has `After`.\n"
	for name, wantStep := range map[string]bool{
		"code Listed":                   true,
		"chart agent.old":               true,
		"chart agent.old.size":          true,
		"chart agent.older":             false,
		"code List":                     false,
		"code Before":                   false,
		"code After":                    false,
		"command isthmus status --addr": false,
	} {
		gone := []string{"chart agent.old", name}
		got := unannounced(gone, upgradeSteps(changelog, "0123456789"))
		require.Equal(t, wantStep, !slices.Contains(got, name), name)
		require.Equal(t, gone, unannounced(gone, upgradeSteps(changelog, "fedcba9876")), "the steps are for another release")
	}
}
