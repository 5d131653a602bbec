package clusters

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// testBugReport reads the report of a cluster with a routed Service. A Pod gets neither the profiles nor the clients that it has.
func (s shop) testBugReport(t *testing.T) {
	dir := t.TempDir()
	archive := filepath.Join(dir, "west.tar.gz")
	t.Log(s.run(t, "bug-report --context west --output "+archive))
	out, err := exec.Command("tar", "-xzf", archive, "-C", dir, "--strip-components=1").CombinedOutput()
	require.NoError(t, err, string(out))

	// Terminating Pods of the previous release may still be there, so one Pod of each component is enough.
	const gzipHeader = "\x1f\x8b"
	for pattern, want := range map[string]string{
		"versions.txt":                          "gitVersion",
		"installation/configmaps.yaml":          "name: isthmus-values",
		"services/routed.yaml":                  "isthmus.dev/routed: orders-pods",
		"services/backend-endpointslices.yaml":  "kubernetes.io/service-name: orders-pods",
		"services/endpointslices.yaml":          "import.isthmus.dev",
		"services/events.yaml":                  "reason: Routed",
		"pods/isthmus-watcher-*/log.txt":        "INFO",
		"pods/isthmus-watcher-*/status.json":    `"cluster":"west"`,
		"pods/isthmus-watcher-*/calls.json":     "orders.shop",
		"pods/isthmus-watcher-*/goroutines.txt": "goroutine profile",
		"pods/isthmus-watcher-*/heap.pprof":     gzipHeader,
		"pods/isthmus-tunnel-*/log.txt":         "INFO",
		"pods/isthmus-tunnel-*/calls.json":      "orders.shop",
		"pods/isthmus-tunnel-*/goroutines.txt":  "goroutine profile",
		"pods/isthmus-tunnel-*/heap.pprof":      gzipHeader,
		"pods/isthmus-agent-*/log.txt":          ".:53",
		"pods/isthmus-agent-*/goroutines.txt":   "goroutine profile",
		"pods/isthmus-agent-*/heap.pprof":       gzipHeader,
	} {
		files, err := filepath.Glob(filepath.Join(dir, pattern))
		require.NoError(t, err)
		var all []byte
		for _, file := range files {
			content, err := os.ReadFile(file)
			require.NoError(t, err)
			all = append(all, content...)
		}
		require.Contains(t, string(all), want, pattern)
	}

	urlOf := func(component, port string) string {
		pods := "-n isthmus get pods -l app.kubernetes.io/name=isthmus-" + component + " --sort-by=.metadata.creationTimestamp"
		return "http://" + net.JoinHostPort(s.west.kubectl(t, pods+" -o 'jsonpath={.items[-1:].status.podIP}'"), port)
	}
	watcher := urlOf("watcher", "8080")
	s.west.awaitCurl(t, watcher+"/api/v1/calls", "only port-forwards may read this report")
	s.west.awaitCurl(t, watcher+"/api/v1/topology", `"clientsHidden":true`)
	s.west.awaitCurl(t, watcher+"/debug/pprof/heap", "only port-forwards may fetch profiles")
	s.west.awaitCurl(t, urlOf("tunnel", "8080")+"/debug/pprof/heap", "only port-forwards may fetch profiles")
	body, err := s.west.exec("curl -sS --max-time 1 " + urlOf("agent", "6053") + "/debug/pprof/goroutine?debug=1")
	require.Error(t, err, body)
}
