//go:build linux

// Package readme runs the commands on the README's first screen. TestReadme in test/clusters runs those of its quick start.
package readme

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/logbuffer"
	"github.com/isthmus-dns/isthmus/test/lib/namespace"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/uniq"
)

var (
	root        = filepath.Join("..", "..", "..")
	noNamespace string
)

func TestMain(m *testing.M) {
	noNamespace = namespace.Enter() // the demo has fixed ports
	os.Exit(m.Run())
}

// findOnFirstScreen returns the groups of a pattern's first match before the README's first section.
func findOnFirstScreen(t *testing.T, pattern string) []string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, "README.md"))
	require.NoError(t, err)
	screen, _, _ := strings.Cut(string(text), "\n## ")
	match := regexp.MustCompile(pattern).FindStringSubmatch(screen)
	require.NotNil(t, match, pattern)
	return match[1:]
}

// run returns all that a command line prints.
func run(line string) string {
	out, _ := exec.Command("sh", "-c", line).CombinedOutput() // the output has the error
	return string(out)
}

func TestDemoAnswersAsShown(t *testing.T) {
	if noNamespace != "" {
		need.Missing(t, noNamespace)
	}
	need.Program(t, "dig")
	need.Program(t, "curl")

	var output logbuffer.Buffer
	demo := exec.CommandContext(t.Context(), "sh", "-c", "exec "+findOnFirstScreen(t, `(?m)^    (make demo.*)$`)[0])
	demo.Dir = root
	demo.Env = append(os.Environ(), "DEMO_DIR="+filepath.Join(t.TempDir(), "demo"), "MAKEFLAGS=") // CI buffers the output of make
	demo.Stdout, demo.Stderr = &output, &output
	demo.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	demo.Cancel = func() error { return syscall.Kill(-demo.Process.Pid, syscall.SIGINT) } // as Ctrl-C does
	demo.WaitDelay = 30 * time.Second
	require.NoError(t, demo.Start())
	exited := make(chan struct{})
	go func() {
		_ = demo.Wait()
		close(exited)
	}()
	t.Cleanup(func() { <-exited })

	const coldBuild = 8 * time.Minute
	for timeout := time.After(coldBuild); !strings.Contains(output.String(), "Ready after"); {
		select {
		case <-exited:
			t.Fatalf("the demo has exited:\n%s", output.String())
		case <-timeout:
			t.Fatalf("the demo is not ready:\n%s", output.String())
		case <-time.After(100 * time.Millisecond):
		}
	}

	const command, counts = `    \$ (.*)\n`, `((?: +\d+ \S+\n)+)`
	split := findOnFirstScreen(t, command+counts)
	require.Len(t, uniq.Counts(split[1]), 2)
	uniq.Await(t, split[1], func() string { return run(split[0]) })

	switched := findOnFirstScreen(t, command+command+counts)
	require.Empty(t, run(switched[0]))
	require.Len(t, uniq.Counts(switched[2]), 1)
	uniq.Await(t, switched[2], func() string { return run(switched[1]) })

	page, err := exec.Command("curl", "-fsSL", "--noproxy", "*", findOnFirstScreen(t, `Open <(http://.*?)>`)[0]).CombinedOutput()
	require.NoError(t, err, "%s", page)
	require.Contains(t, string(page), "<title>")
}

// TestGoInstallIsPossible checks what `go install PACKAGE@latest` requires, because the version under test is not published.
func TestGoInstallIsPossible(t *testing.T) {
	goTool := func(args ...string) string {
		cmd := exec.Command("go", args...)
		cmd.Dir = root
		out, err := cmd.Output()
		require.NoError(t, err)
		return strings.TrimSpace(string(out))
	}
	require.Equal(t, "main", goTool("list", "-f", "{{.Name}}", findOnFirstScreen(t, "`go install (.*?)@latest`")[0]))
	require.NotRegexp(t, `"(Replace|Exclude)": \[`, goTool("mod", "edit", "-json"))
}
