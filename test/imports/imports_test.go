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
	"slices"
	"strings"
	"sync"
	"testing"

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
	return fs.WalkDir(os.DirFS("../.."), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && slices.Contains([]string{".git", "bin", "build", "dist"}, name) {
			return fs.SkipDir
		}
		return err
	})
}

// TestImportDirections checks which of our packages each tree may import.
func TestImportDirections(t *testing.T) {
	allowed := map[string][]string{
		"discovery":            {},
		"discovery/suggest":    {},
		"discovery/answer":     {"discovery"},
		"discovery/export":     {"discovery"},
		"discovery/kube":       {"discovery"},
		"discovery/locality":   {"discovery"},
		"discovery/manifest":   {"discovery"},
		"discovery/probe":      {"discovery"},
		"discovery/virtual":    {"discovery"},
		"discovery/atomicfile": {},
		"discovery/lognews":    {},
		"gossip/limit":         {},
		"gossip":               {"discovery", "gossip/limit", "discovery/atomicfile", "discovery/lognews"},
		"gossip/trust":         {"discovery/lognews"},
		"gossip/transport":     {"gossip", "gossip/trust", "gossip/limit", "discovery/lognews"},
		"gossip/tunnel":        {"gossip/trust", "gossip/limit", "gossip/tunnel", "discovery/lognews", "internal/dial", "internal/accesslog"},
		"gossip/part":          {"discovery", "gossip/trust", "gossip/replica/wire"},
		"gossip/replica":       {"discovery", "gossip/part", "gossip/trust", "gossip/replica", "gossip/limit", "discovery/atomicfile", "discovery/lognews"},
		"gossip/replica/wire":  {},

		"gossip/replica/internal/rpc":       {"gossip/trust", "gossip/replica/wire"},
		"gossip/replica/internal/store":     {"discovery", "gossip/part", "gossip/trust", "gossip/replica/wire"},
		"gossip/replica/internal/pull":      {"discovery", "gossip/part", "gossip/replica/internal/store", "gossip/replica/internal/rpc", "gossip/replica/wire"},
		"gossip/replica/internal/exchange":  {"discovery", "gossip/part", "gossip/trust", "gossip/limit", "gossip/replica/internal/pull", "gossip/replica/internal/store", "gossip/replica/internal/rpc", "gossip/replica/wire"},
		"gossip/replica/internal/stream":    {"discovery", "gossip/part", "gossip/trust", "gossip/limit", "gossip/replica/internal/store", "gossip/replica/internal/rpc", "gossip/replica/wire"},
		"gossip/replica/internal/podstream": {"gossip/trust", "gossip/replica/internal/rpc", "gossip/replica/wire"},
		"gossip/replica/internal/agent":     {"discovery", "gossip/replica/internal/podstream", "gossip/part", "gossip/trust", "gossip/replica/internal/stream", "gossip/replica/internal/pull", "gossip/replica/internal/store", "gossip/replica/internal/rpc", "gossip/replica/wire"},
		"gossip/replica/internal/publisher": {"discovery", "gossip/part", "gossip/trust", "gossip/replica/internal/store", "gossip/replica/wire"},
		"gossip/replica/internal/storetest": {"discovery", "gossip/trust", "gossip/replica/internal/store", "test/parttest"},

		"discovery/kube/kubernetes": {},

		"gossip/tunnel/internal/wire": {},

		"internal/access":    {},
		"internal/accesslog": {},
		"internal/pods":      {"internal/access"},
		"internal/ledger":    {"discovery"},
		"internal/dial":      {},
		"internal/relay":     {"discovery", "gossip/trust", "gossip/limit", "internal/dial", "internal/relay"},

		"internal/relay/wire": {},

		"plugin/pkg/batch": {},
		"plugin/isthmus":   {"discovery", "gossip/replica", "gossip/trust", "plugin/isthmus"},
	}
	all := packages(t)
	for name, may := range allowed {
		p, ok := all[name]
		require.True(t, ok, "%s is gone: update this test", name)
		for _, imported := range p.Imports {
			ours, isOurs := strings.CutPrefix(imported, module+"/")
			if !isOurs {
				continue
			}
			ok := ours == "internal/access" || ours == "internal/ledger" && strings.HasPrefix(name, "gossip/") ||
				ours == "internal/pods" && (name == "discovery/kube" || strings.HasPrefix(name, "gossip/replica"))
			for _, prefix := range may {
				// A tree's name allows the packages below it, but gossip means
				// only itself: memberlist must not come in through a sibling.
				ok = ok || ours == prefix || prefix != "gossip" && strings.HasPrefix(ours, prefix+"/")
			}
			require.True(t, ok, "%s imports %s", name, ours)
		}
	}
	for name := range all {
		top, _, _ := strings.Cut(name, "/")
		if top == "cmd" || top == "test" || top == "deploy" {
			continue
		}
		require.Contains(t, allowed, name, "a new package: say here what it may import")
	}
}

// TestNewPackagesAreInternal keeps the set of importable packages from growing: their exported names must stay
// compatible permanently.
func TestNewPackagesAreInternal(t *testing.T) {
	// Do not add to this list.
	released := strings.Fields(`
		deploy deploy/examples deploy/release deploy/release/licenses
		discovery discovery/answer discovery/atomicfile discovery/export discovery/kube discovery/kube/kubernetes
		discovery/locality discovery/lognews discovery/manifest discovery/probe discovery/suggest discovery/virtual
		gossip gossip/limit gossip/part gossip/replica gossip/replica/wire gossip/transport gossip/trust gossip/tunnel
		plugin/isthmus plugin/pkg/batch`)
	for name := range packages(t) {
		dirs := strings.Split(name, "/")
		if dirs[0] != "cmd" && dirs[0] != "test" && !slices.Contains(dirs, "internal") && !slices.Contains(released, name) {
			t.Errorf("new package %s is public: move it under internal/", name)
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
		if strings.HasPrefix(name, "cmd/") || strings.HasPrefix(name, "test/") || name == "deploy" {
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
		"discovery/answer":         {module + "/gossip", "github.com/miekg/dns", "google.golang.org/grpc", "google.golang.org/protobuf"},
		"cmd/isthmus/internal/api": {module + "/plugin", "github.com/coredns/coredns"},
		"plugin/isthmus":           {"k8s.io/client-go", "github.com/hashicorp/memberlist"},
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
		plain := !strings.Contains(first, ".") || dep == module+"/internal/access" || strings.HasPrefix(dep, "vendor/") || strings.HasPrefix(dep, "github.com/puzpuzpuz/xsync/")
		require.True(t, plain, "discovery depends on %s", dep)
	}
}
