package manifest_test

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestFrontendsAndServiceEntries: what routes to a Service in a directory is what routes to
// it in a cluster.
func TestFrontendsAndServiceEntries(t *testing.T) {
	dir := t.TempDir()
	r := start(t, dir)
	r.until()
	gateway := func(key discovery.Key) string {
		r.mu.Lock()
		defer r.mu.Unlock()
		if s := r.services[key]; s != nil && len(s.Gateways) > 0 {
			return s.Gateways[0].Addresses[0].String()
		}
		return ""
	}
	write(t, dir, "web.yaml", docs(serviceYAML("web"), sliceYAML("web", 1), `apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: production}
spec:
  ingressClassName: nginx
  rules:
    - host: web.production.global
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
status: {loadBalancer: {ingress: [{ip: 203.0.113.1}]}}
`))
	wait.For(t, func(try wait.Try) { require.Equal(try, "203.0.113.1", gateway("web.production")) })
	write(t, dir, "shop.yaml", docs(serviceYAML("shop"), sliceYAML("shop", 1), `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: production}
spec: {gatewayClassName: x, listeners: [{name: http, port: 80, protocol: HTTP}]}
status:
  addresses: [{type: IPAddress, value: 203.0.113.2}]
  conditions: [{type: Programmed, status: "True"}]
`, `apiVersion: gateway.networking.k8s.io/v1beta1
kind: HTTPRoute
metadata: {name: shop, namespace: production}
spec:
  hostnames: [shop.production.global]
  parentRefs: [{name: edge}]
  rules: [{backendRefs: [{name: shop, port: 80}]}]
status:
  parents: [{parentRef: {name: edge}, conditions: [{type: Accepted, status: "True"}]}]
`))
	wait.For(t, func(try wait.Try) { require.Equal(try, "203.0.113.2", gateway("shop.production")) })
	write(t, dir, "billing.yaml", `apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: billing, namespace: production, annotations: {isthmus.dev/export: "true"}}
spec:
  hosts: [billing.production.global]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{name: http, number: 8080, protocol: HTTP}]
  endpoints: [{address: 192.0.2.20}, {address: 192.0.2.21}]
`)
	r.until("billing.production=2", "shop.production=1", "web.production=1")
}

// TestWithoutClusterIP: without a selector a Service stands for machines outside
// Kubernetes; with one it is a Service as its author wrote it.
func TestWithoutClusterIP(t *testing.T) {
	dir := t.TempDir()
	bare := func(name, spec string) string {
		return docs(strings.Replace(serviceYAML(name), "  clusterIP: 10.96.0.7\n", spec, 1), sliceYAML(name, 1))
	}
	write(t, dir, "machines.yaml", bare("machines", ""))
	write(t, dir, "pods.yaml", bare("pods", "  selector: {app: pods}\n"))
	r := start(t, dir)
	r.until("machines.production=1", "pods.production=1")
	require.Equal(t, discovery.KindExternal, r.services["machines.production"].Kind)
	require.Equal(t, discovery.KindClusterIP, r.services["pods.production"].Kind)
}

// TestLoadLocatesProblemsOfOtherKinds: an error in a ServiceEntry has its line, too.
func TestLoadLocatesProblemsOfOtherKinds(t *testing.T) {
	require.Equal(t, []string{
		"a.yaml:1: ServiceEntry production/billing: not exported: no host of it is NAME.NAMESPACE.global",
	}, load(t, map[string]string{"a.yaml": `apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: billing, namespace: production, annotations: {isthmus.dev/export: "true"}}
spec: {hosts: [billing.example.com], resolution: STATIC, endpoints: [{address: 192.0.2.20}]}
`}))
}

// TestExampleOfMachines: the example of docs/annotations.md has no error.
func TestExampleOfMachines(t *testing.T) {
	readme, err := os.ReadFile("../../docs/annotations.md")
	require.NoError(t, err)
	_, rest, found := strings.Cut(string(readme), "```yaml\n")
	require.True(t, found)
	example, _, _ := strings.Cut(rest, "```")
	require.Empty(t, load(t, map[string]string{"billing.yaml": example}))
}

// TestServiceEntryForPods: as in Istio, its selector chooses Pods, too. Those that are not ready don't serve.
func TestServiceEntryForPods(t *testing.T) {
	dir := t.TempDir()
	pod := func(name, ip, ready string) string {
		return "apiVersion: v1\nkind: Pod\nmetadata: {name: " + name + ", namespace: production, labels: {app: exporter}}\n" +
			"spec: {containers: [{name: main, image: example}]}\nstatus: {podIP: " + ip + ", conditions: [{type: Ready, status: \"" + ready + "\"}]}\n"
	}
	write(t, dir, "entry.yaml", docs(`apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: exporter, namespace: production, annotations: {isthmus.dev/export: "true"}}
spec:
  hosts: [exporter.production.global]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{name: http, number: 80, protocol: HTTP}]
  workloadSelector: {labels: {app: exporter}}
`, pod("a", "10.1.0.1", "True"), pod("b", "10.1.0.2", "False"),
		"apiVersion: v1\nkind: Node\nmetadata: {name: node-1}\nspec: {podCIDRs: [10.1.0.0/16]}\n"))
	r := start(t, dir)
	r.until("exporter.production=1")
	write(t, dir, "more.yaml", pod("c", "10.1.0.3", "True"))
	r.until("exporter.production=2")
}
