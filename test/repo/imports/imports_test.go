// Package imports checks which package imports which. That keeps client-go out of
// agents, and memberlist out of DNS.
package imports

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const module = "github.com/isthmus-dns/isthmus"

type listed struct {
	ImportPath string
	Imports    []string
	Deps       []string
}

// packages returns all packages of the module, by path below it.
func packages(t *testing.T) map[string]listed {
	t.Helper()
	all, err := list()
	require.NoError(t, err)
	require.NotEmpty(t, all)
	return all
}

// list runs go list once for all tests, because it loads a thousand packages.
var list = sync.OnceValues(func() (map[string]listed, error) {
	if err := readSourceDirs(); err != nil {
		return nil, err
	}
	out, err := exec.Command("go", "list", "-json=ImportPath,Imports,Deps", module+"/...").Output()
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		return nil, fmt.Errorf("%w: %s", err, exit.Stderr)
	}
	all := map[string]listed{}
	for d := json.NewDecoder(bytes.NewReader(out)); err == nil; {
		var p listed
		if err = d.Decode(&p); err == nil {
			all[strings.TrimPrefix(p.ImportPath, module+"/")] = p
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return all, err
})

// readSourceDirs makes go test discard its cached result when a package is added or changed. The cache tracks what the
// test reads, but not what go list reads.
func readSourceDirs() error {
	return fs.WalkDir(os.DirFS("../../.."), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && slices.Contains([]string{".git", "bin", "build", "dist"}, name) {
			return fs.SkipDir
		}
		return err
	})
}

// layers are listed from the top. An entry includes the packages below it that have no entry of their own.
var layers = []string{
	"test",
	"cmd",
	"internal/watcher internal/agent internal/cli",
	"internal/config internal/cli/pki internal/status internal/tunnel plugin deploy",
	"gossip",
	"discovery/answer discovery/export discovery/kube discovery/manifest discovery/probe discovery/virtual internal/failover " +
		"internal/publish internal/reminder internal/routing/istio internal/routing/capability internal/routing/rulecheck",
	"internal/routing/serving",
	"internal/routing internal/failover/routedsvc discovery/locality",
	"discovery internal/model/ledger internal/model/liveness",
	"internal/model internal/routing/outlier discovery/atomicfile discovery/lognews discovery/suggest gossip/limit",
	"internal/pkg",
}

func layerOf(t *testing.T, name string) int {
	for dir := name; dir != "."; dir = path.Dir(dir) {
		if i := slices.IndexFunc(layers, func(layer string) bool { return slices.Contains(strings.Fields(layer), dir) }); i >= 0 {
			return i
		}
	}
	require.FailNow(t, "a new package: add it to a layer", name)
	return 0
}

// TestLayers checks that no package imports one of a higher layer.
func TestLayers(t *testing.T) {
	for name, p := range packages(t) {
		for _, imported := range p.Imports {
			if ours, ok := strings.CutPrefix(imported, module+"/"); ok && path.Base(name) != "storetest" { // it serves tests
				assert.GreaterOrEqual(t, layerOf(t, ours), layerOf(t, name), "%s imports %s of a higher layer", name, ours)
			}
		}
	}
}

// TestOnlyImporters: libraries that have one place.
func TestOnlyImporters(t *testing.T) {
	only := map[string]string{
		"k8s.io/client-go":                "discovery/kube",
		"github.com/hashicorp/memberlist": "gossip",
		"github.com/coredns/coredns":      "plugin/isthmus",
		"google.golang.org/grpc":          "gossip/replica",
	}
	for name, p := range packages(t) {
		if layerOf(t, name) <= layerOf(t, "internal/watcher") || name == "deploy" { // these put the others together
			continue
		}
		for _, imported := range p.Imports {
			for library, home := range only {
				if imported != library && !strings.HasPrefix(imported, library+"/") {
					continue
				}
				require.True(t, name == home || library != "github.com/hashicorp/memberlist" && strings.HasPrefix(name, home+"/"),
					"%s imports %s; only %s may", name, imported, home)
			}
		}
	}
}

// TestNotLinked checks for libraries that packages must not link. The commands explain and status need no DNS server,
// and a DNS server needs neither the Kubernetes client nor memberlist.
func TestNotLinked(t *testing.T) {
	all := packages(t)
	for name, libraries := range map[string][]string{
		"discovery/answer":    {module + "/gossip", "github.com/miekg/dns", "google.golang.org/grpc", "google.golang.org/protobuf"},
		"internal/status":     {module + "/plugin", "github.com/coredns/coredns"},
		"internal/status/api": {module + "/plugin", "github.com/coredns/coredns"},
		"plugin/isthmus":      {"k8s.io/client-go", "github.com/hashicorp/memberlist"},
	} {
		require.Contains(t, all, name)
		for _, dep := range all[name].Deps {
			for _, library := range libraries {
				require.False(t, dep == library || strings.HasPrefix(dep, library+"/"), "%s links %s", name, dep)
			}
		}
	}
	require.NotContains(t, all["cmd/isthmus"].Imports, module+"/plugin/isthmus")
}

// TestModelIsPlain: the model needs nothing but the standard library and a concurrent
// map.
func TestModelIsPlain(t *testing.T) {
	for _, dep := range packages(t)["discovery"].Deps {
		first, _, _ := strings.Cut(dep, "/")
		libraries := strings.Fields("model/access model/finding model/ipfamily model/pathhealth model/sighting pkg/immutable pkg/order")
		isLibrary := slices.Contains(libraries, strings.TrimPrefix(dep, module+"/internal/"))
		plain := !strings.Contains(first, ".") || isLibrary || strings.HasPrefix(dep, "vendor/") || strings.HasPrefix(dep, "github.com/puzpuzpuz/xsync/")
		require.True(t, plain, "discovery depends on %s", dep)
	}
}

// TestOnlyRouteDecidesPaths keeps the rules for relays and shared networks from being copied again. The model in discovery defines them.
func TestOnlyRouteDecidesPaths(t *testing.T) {
	out, err := exec.Command("grep", "-rnE", "--include=*.go", "--exclude=*_test.go", `\.(SharesNetwork|RelaysTo|TunnelOf)\(|\.RelayAt\([^,]*(Record|Find)`,
		"../../../cmd", "../../../discovery", "../../../gossip", "../../../internal", "../../../plugin").Output()
	require.NoError(t, err)
	for line := range strings.Lines(string(out)) {
		file, _, _ := strings.Cut(line, ":")
		assert.Contains(t, []string{"../../../discovery", "../../../internal/routing/route"}, path.Dir(file), "use package route: %s", line)
	}
}
