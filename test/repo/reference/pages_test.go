package reference

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/gosource"
)

const repoRoot = "../../.."

// manualPages returns the file names of the pages.
func manualPages(t *testing.T) []string {
	pages, err := fs.Glob(os.DirFS(filepath.Join(repoRoot, "docs")), "*.md")
	require.NoError(t, err)
	require.NotEmpty(t, pages)
	return pages
}

func TestREADMEListsEveryPage(t *testing.T) {
	_, table, found := strings.Cut(readFile(t, "README.md"), "\n## Documentation\n")
	require.True(t, found, "README.md has no section Documentation")
	for _, page := range manualPages(t) {
		require.Contains(t, table, "](docs/"+page+")", "add the page to the table in README.md")
	}
}

func TestIndexListsEveryPage(t *testing.T) {
	index := readFile(t, "docs/README.md")
	for _, page := range manualPages(t) {
		if page != "README.md" {
			require.Contains(t, index, "]("+page+")", "add the page to docs/README.md")
		}
	}
}

func TestHTTPAPIListsEveryRoute(t *testing.T) {
	const pattern = `(?:GET|POST|PUT|PATCH|DELETE) /[^\s` + "`]*"
	page := readFile(t, "docs/http-api.md")
	watcher, tunnel, found := strings.Cut(page, "\n## Tunnel endpoints\n")
	require.True(t, found, "docs/http-api.md has no section Tunnel endpoints")
	route := regexp.MustCompile("^" + pattern + "$")
	for dir, section := range map[string]string{"internal/status": watcher, "tunnel": tunnel} {
		t.Run(filepath.Base(dir), func(t *testing.T) {
			var served []string
			for _, file := range parseSources(t, dir) {
				for node := range ast.Preorder(file) {
					if s := gosource.String(node); route.MatchString(s) {
						served = append(served, strings.TrimSuffix(s, "{$}"))
					}
				}
			}
			require.NotEmpty(t, served)
			documented := regexp.MustCompile(pattern).FindAllString(section, -1)
			slices.Sort(documented)
			require.ElementsMatch(t, served, slices.Compact(documented), "list A is served, list B is in docs/http-api.md")
		})
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(repoRoot, name))
	require.NoError(t, err)
	return string(data)
}

// parseSources returns the Go files below dirs, except tests, by their path in the repository.
func parseSources(t *testing.T, dirs ...string) map[string]*ast.File {
	t.Helper()
	files := map[string]*ast.File{}
	for _, dir := range dirs {
		require.NoError(t, fs.WalkDir(os.DirFS(repoRoot), dir, func(name string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") {
				return err
			}
			files[name], err = parser.ParseFile(token.NewFileSet(), name, readFile(t, name), parser.SkipObjectResolution)
			return err
		}))
	}
	return files
}

// TestManualNamesNoCommit: the manual describes today's product, so only the promises of compatibility need a commit.
func TestManualNamesNoCommit(t *testing.T) {
	paths := []string{"README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "deploy/README.md", "plugin/isthmus/README.md"}
	for _, page := range manualPages(t) {
		paths = append(paths, "docs/"+page)
	}

	for _, path := range paths {
		text, _, _ := strings.Cut(readFile(t, path), "\n## Compatibility\n")
		for _, word := range regexp.MustCompile(`[^\w.-][0-9a-f]{7,8}[^\w-]`).FindAllString(text, -1) {
			isCommit := strings.ContainsAny(word, "abcdef") && strings.ContainsAny(word, "0123456789")
			require.False(t, isCommit, "%s names the commit %s", path, word)
		}
	}
}
