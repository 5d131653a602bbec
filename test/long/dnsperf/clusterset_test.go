//go:build linux

package dnsperf

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

const (
	// services is the size of a large cluster's exports. Neither server's table then fits into the L2 cache.
	services = 1000
	teams    = 10
	// gateway answers for all of them: one address, as hosts has one. It is that of the second cluster.
	gateway = "192.0.2.2"
)

// qname is the name of a service, without the trailing dot.
func qname(i int) string {
	return fmt.Sprintf("service-%04d.team-%d.global", i, i%teams)
}

// startClusterset runs the watchers of two clusters: east, which has the services, and west, whose agents resolve them. It returns west.
func startClusterset(tb testing.TB) *cluster.Cluster {
	s := cluster.New(tb, "west", "east")
	west, east := s.Clusters[0], s.Clusters[1]
	writeManifests(tb, filepath.Join(east.Dir, "manifests"))
	west.Watcher.Start()
	east.Watcher.Start()
	return west
}

const serviceYAML = `---
apiVersion: v1
kind: Service
metadata: {namespace: team-%[2]d, name: service-%04[1]d, annotations: {isthmus.dev/export: "true"}}
spec: {clusterIP: 10.3.%[3]d.%[4]d, ports: [{name: http, port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: team-%[2]d, name: service-%04[1]d-1, labels: {kubernetes.io/service-name: service-%04[1]d}}
addressType: IPv4
ports: [{name: http, port: 80}]
endpoints:
  - {addresses: [10.4.%[3]d.%[4]d], zone: us-east1-b, conditions: {ready: true}}
  - {addresses: [10.5.%[3]d.%[4]d], zone: us-east1-b, conditions: {ready: true}}
`

// writeManifests writes a file a namespace.
func writeManifests(tb testing.TB, dir string) {
	var files [teams]strings.Builder
	for i := range services {
		fmt.Fprintf(&files[i%teams], serviceYAML, i, i%teams, i/250, i%250+1)
	}
	for team := range files {
		name := filepath.Join(dir, fmt.Sprintf("team-%d.yaml", team))
		require.NoError(tb, os.WriteFile(name, []byte(files[team].String()), 0o600))
	}
}
