package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/wait"
	"github.com/isthmus-dns/isthmus/test/lib/watchertest"
)

// TestPublishedHost runs the commands against the demo, whose name servers and ingresses are on loopback.
func TestPublishedHost(t *testing.T) {
	const (
		host    = "shop.apps.example.com"
		servers = " --name-server 127.241.0.53:1293 --name-server 127.242.0.53:1293"
	)
	s := site{dir: t.TempDir()}
	watchertest.WritePKI(t, filepath.Join(s.dir, "demo", "pki"), "demo", "west", "central", "east", "edge") // cheap with the race detector
	demo := s.start(t, "demo", "--shift", "240", "--dir", "demo")
	expect := func(line string, wantCode int, want ...string) {
		t.Helper()
		wait.For(t, func(try wait.Try) {
			code, stdout, stderr := run(t, s.dir, strings.Fields(line+" --addr 127.0.0.1:8321")...)
			require.Equal(try, wantCode, code, stdout+stderr)
			for _, text := range want {
				require.Contains(try, strings.Join(strings.Fields(stdout+stderr), " "), text)
			}
		}, line)
	}
	expect("list", exitOK, "production ledger", host+" production ok east central -")
	expect("list --hosts -o json", exitOK, `"servedBy": [ "east" ]`)
	expect("explain "+host, exitOK, host+" for visitors from outside is served by east.",
		"east in 100% 0 1 127.243.0.80 http:8080/ up - Ingress shop", "run `isthmus failover check "+host+" --addr 127.0.0.1:8321`")
	expect("explain "+host+" --without east", exitUsage, "--without does not apply to a published host")
	expect("explain cart.apps.example.com", exitFailure, `no cluster publishes "cart.apps.example.com"`)
	expect("failover check "+host+servers, exitOK, host+" east central ok", "127.242.0.53:1293 127.243.0.80 ok", "was not checked",
		host+" has a standby: central could take over from east.", "the cluster is lost with its ingress yes",
		"the checked path replies 5xx unknown: ") // west does not publish it
	expect("failover check "+host+servers+" -o json", exitOK, `"survives": false, "unknown": true`)
	expect("failover check "+host+" --name-server 127.0.0.1:1293 -o json", exitFailure, `"code": "nameServerFails"`) // west's agent
	expect("failover check "+host+" --name-server 127.241.0.53", exitUsage, "want HOST:PORT")
	expect("failover check ledger.production"+servers, exitUsage, "published host: see `isthmus list --hosts --addr 127.0.0.1:8321`")
	expect("failover check cart.apps.example.com", exitUsage, "no cluster publishes")
	_, _, stderr := run(t, s.dir, "failover", "check", "--without", "east", "--addr", "127.0.0.1:8321")
	require.Contains(t, stderr, "published hosts were not checked: run `isthmus failover check HOST --addr 127.0.0.1:8321` for "+host)

	manifest, err := os.ReadFile(filepath.Join(s.dir, "demo/east/shop.yaml"))
	require.NoError(t, err)
	s.write(t, "demo/west/shop.yaml", strings.Replace(string(manifest), "namespace: production", "namespace: ads", 1))
	expect("status", exitFailure, "Ingress ads/shop has a problem: the namespace ads may not publish "+host)
	require.NoError(t, os.Remove(filepath.Join(s.dir, "demo/central/shop.yaml")))
	expect("failover check "+host+servers, exitFailure, "fails: no other cluster could take over", host+" east - no standby")
	demo.stop(t)
}
