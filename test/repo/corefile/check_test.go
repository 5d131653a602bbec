//go:build linux && integration

package corefile

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestCheckAgreesWithDNS checks that each Corefile of the manual, the manifests and the tests, valid or not, passes
// `isthmus check --conf` exactly if `isthmus dns` starts with it.
func TestCheckAgreesWithDNS(t *testing.T) {
	unshare := need.Program(t, "unshare")
	need.Program(t, "ip")
	if err := exec.Command(unshare, "--net", "true").Run(); err != nil {
		need.Missing(t, "only root can make network namespaces")
	}

	authority, err := trust.NewAuthority(cluster.Name)
	require.NoError(t, err)
	host := t.TempDir()
	cluster.IssueAll(t, authority, "west", host, "")
	require.NoError(t, os.WriteFile(filepath.Join(host, "resolv.conf"), []byte("nameserver 192.0.2.53\n"), 0o600))

	// Each process has a network of its own, in which all ports are free, all addresses can be bound, and none is reachable.
	const isolated = `ip link set lo up && echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind && exec "$@"`
	isthmus := func(t *testing.T, args ...string) *cluster.Process {
		dir := t.TempDir()
		prefix := []string{"--net", "--wd", dir, "sh", "-c", isolated, "sh", cluster.Binary(t)}
		p := cluster.Program(t, dir, args[0], unshare, slices.Concat(prefix, args)...)
		p.Start()
		return p
	}

	verdicts := map[bool]int{}
	forUsers := corefiles(t)
	for _, f := range slices.Concat(forUsers, corefilesOfTests(t)) {
		t.Run(f.String(), func(t *testing.T) {
			dir := t.TempDir()
			file, pidFile := filepath.Join(dir, "Corefile"), filepath.Join(dir, "pid")
			text := withEnvironment(f.text, host)
			require.NoError(t, os.WriteFile(file, []byte(text), 0o600))

			check := isthmus(t, "check", "--conf", file)
			server := isthmus(t, "dns", "--conf", file, "--pidfile", pidFile)
			checkCode, serverCode := check.Wait(), exitCodeAfterStart(t, server, pidFile)

			require.Contains(t, [][]int{{0, 0}, {1, 2}}, []int{checkCode, serverCode}, "exit codes of check and dns for\n%s", text)
			verdicts[checkCode == 0]++

			if slices.Contains(forUsers, f) {
				require.Zero(t, checkCode)
				require.NotContains(t, check.Log(), "warning")
			}
		})
	}
	t.Logf("%d Corefiles start, and %d are refused", verdicts[true], verdicts[false])
	require.Greater(t, verdicts[true], 100, "both commands also agree if the environment is broken")
}

// exitCodeAfterStart stops a server once it listens. The code is 0 unless it has ended by itself.
func exitCodeAfterStart(t *testing.T, server *cluster.Process, pidFile string) int {
	wait.For(t, func(try wait.Try) {
		if server.Running() {
			require.FileExists(try, pidFile)
		}
	})

	if server.Running() {
		server.Stop()
	}
	return server.Wait()
}

var rootDirective = regexp.MustCompile(`(?m)^(\s+root) +\S+$`)

var kubernetesWithoutBlock = regexp.MustCompile(`(?m)^[ \t]+kubernetes( [^{#\n]*)?$`)

// withEnvironment points a Corefile to the files in dir, and shortens its waits. Zones, addresses and ports stay.
func withEnvironment(text, dir string) string {
	text = tls.ReplaceAllString(text, "$1 "+dir+"/agent.crt "+dir+"/agent.key "+dir+"/ca.crt")
	text = set.ReplaceAllString(text, "$1 "+cluster.Name)
	text = rootDirective.ReplaceAllString(text, "$1 .")
	text = snapshot.ReplaceAllString(text, "$1 snapshot")
	text = resolv.ReplaceAllString(text, dir+"/resolv.conf")
	text = kubernetesWithoutBlock.ReplaceAllString(text, "$0 {\n}")
	text = kubernetes.ReplaceAllString(text, "$0\n endpoint http://127.0.0.1:1\n startup_timeout 1ms")
	return lameduck.ReplaceAllString(loop.ReplaceAllString(text, ""), "$1 1ms")
}

// corefilesOfTests returns the Corefiles of test data, and those in the strings of Go files, each only once.
func corefilesOfTests(t *testing.T) (all []found) {
	for _, path := range files(t, func(name string) bool { return strings.HasSuffix(name, ".corefile") }) {
		name, text := read(t, path)
		all = append(all, found{name, 1, string(text)})
	}
	for _, path := range files(t, func(name string) bool { return strings.HasSuffix(name, ".go") }) {
		name, text := read(t, path)
		all = append(all, inGoFile(t, name, text)...)
	}
	require.Greater(t, len(all), 100)

	seen := map[string]bool{}
	return slices.DeleteFunc(all, func(f found) bool {
		isCopy := seen[f.text]
		seen[f.text] = true
		return isCopy
	})
}

// inGoFile returns the strings that are Corefiles, or isthmus stanzas, which get a server block.
func inGoFile(t *testing.T, name string, source []byte) (all []found) {
	positions := token.NewFileSet()
	file, err := parser.ParseFile(positions, name, source, 0)
	require.NoError(t, err)

	ast.Inspect(file, func(node ast.Node) bool {
		text := stringOf(node)
		if text == unknownValue {
			return true
		}

		text = fillValues(text)
		if stanza.MatchString(text) {
			text = ".:53 {\n" + text + "\n}\n"
		}
		if corefilePattern(text) {
			all = append(all, found{name, positions.Position(node.Pos()).Line, text})
		}
		return false
	})
	return all
}

// unknownValue stands for a part of a string that only the running test knows.
const unknownValue = "%v"

// stringOf evaluates a string literal, a constant of the same file, or a sum of them.
func stringOf(node ast.Node) string {
	switch n := node.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(n.Value); err == nil {
			return text
		}
	case *ast.BinaryExpr:
		if n.Op == token.ADD {
			return stringOf(n.X) + stringOf(n.Y)
		}
	case *ast.Ident:
		if n.Obj != nil && n.Obj.Kind == ast.Con {
			spec := n.Obj.Decl.(*ast.ValueSpec)
			if len(spec.Values) == 1 {
				return stringOf(spec.Values[0])
			}
		}
	}
	return unknownValue
}

const verb = `%(?:\[\d\])?[sdv]`

var (
	stanza      = regexp.MustCompile(`^\s*isthmus .*\{\n`)
	portVerb    = regexp.MustCompile(`:` + verb)
	bindVerb    = regexp.MustCompile(`bind ` + verb)
	addressVerb = regexp.MustCompile(`\b(watcher|ready|health|prometheus|pprof|forward \S+) ` + verb + `(?::1053)?`)
	otherVerb   = regexp.MustCompile(verb)
)

// fillValues replaces the verbs of a format by what is likely there. If it is wrong, both commands have to refuse the result.
func fillValues(text string) string {
	text = portVerb.ReplaceAllString(text, ":1053")
	text = bindVerb.ReplaceAllString(text, "bind 127.0.0.1")
	text = addressVerb.ReplaceAllString(text, "$1 127.0.0.1:1054")
	text = tls.ReplaceAllString(text, "$1 a b c")
	text = rootDirective.ReplaceAllString(text, "$1 .")
	text = snapshot.ReplaceAllString(text, "$1 snapshot")
	return otherVerb.ReplaceAllString(text, "")
}
