package config

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// fenced matches a block's indentation, which it has in a list, and its text.
var fenced = regexp.MustCompile("(?s)( *)```yaml(\n.*?) *```")

// TestExamples: what documents say of watcher.yaml is accepted.
func TestExamples(t *testing.T) {
	pages, err := filepath.Glob(filepath.Join("..", "..", "docs", "*.md"))
	require.NoError(t, err)
	found := 0
	for _, name := range pages {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		for _, m := range fenced.FindAllStringSubmatch(string(text), -1) {
			example := strings.ReplaceAll(m[2], "\n"+m[1], "\n")[1:]
			isOtherFile := strings.HasPrefix(example, "apiVersion:") || strings.HasPrefix(example, "# prometheus.yml\n") ||
				strings.HasPrefix(example, "nameReference:")
			if isOtherFile || strings.HasPrefix(example, "# watcher.yaml\nsource:") {
				continue
			}
			switch {
			case strings.HasPrefix(example, "clusterset:"):
			case strings.HasPrefix(example, "services:"):
				example = "clusterset: prod\ncluster: west\ninsecure: true\n" + example
			default:
				example = strings.Join(base, "\n") + "\n" + example
			}
			_, err := Parse("watcher.yaml", []byte(example))
			require.NoError(t, err, "%s:\n%s", name, example)
			found++
		}
	}
	require.GreaterOrEqual(t, found, 10)
}
