// Package stock builds the plugin into a CoreDNS that is not ours, with the commands of the plugin's README.
package stock

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// plugins is a plugin.cfg with some of CoreDNS' plugins. All of them take seven minutes.
const plugins = "errors:errors\nhosts:hosts\nforward:forward\n"

func TestPluginInAStockCoreDNS(t *testing.T) {
	root, err := filepath.Abs("../../..")
	require.NoError(t, err)
	readme, err := os.ReadFile(filepath.Join(root, "plugin/isthmus/README.md"))
	require.NoError(t, err)
	_, section, found := strings.Cut(string(readme), "\n## In your own CoreDNS\n")
	require.True(t, found)
	commands := regexp.MustCompile(`(?s)~~~ sh\n(.*?)~~~`).FindStringSubmatch(section)
	require.NotNil(t, commands)

	source, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/coredns/coredns").Output()
	require.NoError(t, err)
	clone := filepath.Join(t.TempDir(), "coredns")
	shell := func(lines string) string {
		t.Helper()
		out, err := exec.Command("sh", "-exc", lines).CombinedOutput()
		require.NoError(t, err, string(out))
		return string(out)
	}
	shell("cp -r " + strings.TrimSpace(string(source)) + " " + clone + " && chmod -R u+w " + clone)
	t.Chdir(clone)
	require.NoError(t, os.WriteFile("plugin.cfg", []byte(plugins), 0o600))
	shell("go mod edit -replace github.com/isthmus-dns/isthmus@v0.1.0=" + root)
	shell(strings.Replace(commands[1], "@latest", "@v0.1.0", 1))
	require.Contains(t, strings.Fields(shell("./coredns -plugins")), "isthmus")

	packages := shell("go list -mod=mod -deps .")
	for _, unwanted := range []string{"k8s.io/client-go/", "k8s.io/api/", "github.com/hashicorp/memberlist"} {
		require.NotContains(t, packages, unwanted)
	}
}
