//go:build integration

package examples_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// balancer is the Service of a Gateway, with the annotations that it gets.
const balancer = `apiVersion: v1
kind: Service
metadata: {namespace: traefik, name: traefik, annotations: {isthmus.dev/export: %q, isthmus.dev/aliases: %q}}
spec: {type: LoadBalancer, clusterIP: 10.97.0.1, ports: [{name: https, port: 443}]}
status: {loadBalancer: {ingress: [{ip: 198.51.100.1}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: traefik, name: traefik-1, labels: {kubernetes.io/service-name: traefik}}
addressType: IPv4
ports: [{name: https, port: 8443}]
endpoints: [{addresses: [10.245.0.1]}]
`

// TestTLS checks that the name in docs/security.md resolves to the Gateway with its certificate and route, locally and
// remotely.
func TestTLS(t *testing.T) {
	text, err := os.ReadFile("tls.yaml")
	require.NoError(t, err)
	first, second, _ := strings.Cut(string(text), "\n---\n")
	var gateway gatewayv1.Gateway
	require.NoError(t, yaml.UnmarshalStrict([]byte(first), &gateway))
	var route gatewayv1.HTTPRoute
	require.NoError(t, yaml.UnmarshalStrict([]byte(second), &route))
	page, err := os.ReadFile(filepath.Join("..", "..", "docs", "security.md"))
	require.NoError(t, err)
	annotations := regexp.MustCompile(`annotate service traefik isthmus\.dev/export=(\S+) isthmus\.dev/aliases=(\S+)`).FindStringSubmatch(string(page))
	require.NotNil(t, annotations)
	host := annotations[2]
	require.Equal(t, []gatewayv1.Hostname{gatewayv1.Hostname(host)}, route.Spec.Hostnames)
	_, domain, _ := strings.Cut(host, ".")
	require.Equal(t, gatewayv1.Hostname("*."+domain), *gateway.Spec.Listeners[0].Hostname)
	require.Contains(t, string(page), "DNS:*."+domain)
	require.Contains(t, string(page), "https://"+host+"\n")

	clusters := cluster.New(t, "west", "east")
	west, east := clusters.Clusters[0], clusters.Clusters[1]
	require.NoError(t, cluster.Replace(filepath.Join(east.Dir, "manifests", "traefik.yaml"), fmt.Sprintf(balancer, annotations[1], host)))
	east.Export(cluster.Service{Namespace: "demo", Name: "echo", Ready: 1})
	clusters.Start()
	west.Answers(host, "A", "198.51.100.1")
	east.Answers(host, "A", "10.97.0.1")
}
