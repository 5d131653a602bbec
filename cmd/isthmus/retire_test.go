package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestRetireByContext: with a context, the other flags have no place, and nothing is asked before that is clear.
func TestRetireByContext(t *testing.T) {
	dir := t.TempDir()
	for args, want := range map[string]string{
		"--context east --watcher 192.0.2.1": "leave out -c, --watcher",
		"--context east --cert a":            "leave out -c, --watcher",
		"--context east --kubeconfig none":   "none",
	} {
		code, _, stderr := run(t, dir, append([]string{"retire", "west"}, strings.Fields(args)...)...)
		require.NotZero(t, code)
		require.Contains(t, stderr, want)
	}
}

func TestRetireWarnsOfDelegation(t *testing.T) {
	s := newSite(t)
	const zones = "publish: {zones: [{name: a.example.com, nameServers: [ns.example.net]}, {name: example.org, nameServers: [ns.example.net]}]}"
	s.write(t, "zones.yaml", s.config()+zones)
	warnings := func(args ...string) string { // no watcher runs
		_, _, stderr := run(t, s.dir, append([]string{"retire", "west", "--watcher", "127.0.0.1:" + s.gossip}, args...)...)
		return stderr
	}

	require.Contains(t, warnings("-c", "zones.yaml"),
		"warning: west may have a name server of a.example.com and example.org. Remove it from the parent zone")
	require.NotContains(t, warnings("-c", "zones.yaml", "--undo"), "name server")
	require.NotContains(t, warnings("-c", "watcher.yaml"), "name server")
}
