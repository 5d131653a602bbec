package watcher

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
)

// TestAdvertise: it is the address that is listened on, unless that is every
// address.
func TestAdvertise(t *testing.T) {
	parse := func(listen string) *config.Config {
		dir := t.TempDir()
		c, err := config.Parse(filepath.Join(dir, "watcher.yaml"), fmt.Appendf(nil,
			"clusterset: prod\ncluster: west\ninsecure: true\nsource: {manifests: {dir: %s}}\nstate: state\nhttp: %s\ngossip: {listen: \"%s\"}\n",
			dir, freeport.Addr(t), listen))
		require.NoError(t, err)
		return c
	}
	own := freeport.Addr(t)
	c := parse(own)
	require.Equal(t, own, c.Gossip.Advertise)
	require.NoError(t, Check(c, io.Discard))
	w, err := New(c, Options{Logger: slog.New(slog.DiscardHandler), Watcher: "w0"})
	require.NoError(t, err)
	w.Close()

	c = parse("0.0.0.0:7946")
	const want = "watcher.yaml:7: gossip.advertise: is missing: add advertise: HOST:PORT, the address at which remote clusters reach this one"
	require.ErrorContains(t, Check(c, io.Discard), want)
	_, err = New(c, Options{Logger: slog.New(slog.DiscardHandler), Watcher: "w0"})
	require.ErrorContains(t, err, want)
}

func TestCheckOutsideThePod(t *testing.T) {
	const inPod = `clusterset: prod
cluster: west
source: {kubernetes: {}}
tls: {cert: /etc/isthmus-tls/tls.crt, key: /etc/isthmus-tls/tls.key, ca: /etc/isthmus-tls/ca.crt}
via: [east=192.0.2.1:15443]
proxy: {url: "http://west@192.0.2.2:3128", passwordFile: /etc/isthmus-proxy/password}
`
	check := func(text string) (string, error) {
		c, err := config.Parse("watcher.yaml", []byte(text))
		require.NoError(t, err)
		var out strings.Builder
		err = Check(c, &out)
		return out.String(), err
	}

	out, err := check(inPod)
	require.NoError(t, err)
	require.Contains(t, out, "watcher.yaml:4: tls: not checked, because only the watcher's Pod has /etc/isthmus-tls\n")
	require.Contains(t, out, "watcher.yaml:6: proxy.passwordFile: not checked, because only the watcher's Pod has /etc/isthmus-proxy\n")

	for name, tt := range map[string]struct{ old, new, want string }{
		"misspelled key":      {"isthmus-tls/tls.key", "isthmus-tsl/tls.key", "watcher.yaml:4: tls: "},
		"misspelled password": {"isthmus-proxy", "isthmus-prxy", "watcher.yaml:6: proxy.passwordFile: "},
		"kubeconfig":          {"kubernetes: {}", "kubernetes: {kubeconfig: missing}", "certificate file does not exist"},
		"no Kubernetes":       {"kubernetes: {}", "manifests: {dir: " + t.TempDir() + "}", "certificate file does not exist"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := check(strings.Replace(inPod, tt.old, tt.new, 1))
			require.ErrorContains(t, err, tt.want)
		})
	}
}

func TestCheckManifestsEncryption(t *testing.T) {
	dir := t.TempDir()
	for name, gateway := range map[string]string{"ledger": "tunnel", "web": "192.0.2.1"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name+".yaml"), fmt.Appendf(nil, `apiVersion: v1
kind: Service
metadata: {name: %[1]s, namespace: shop, annotations: {isthmus.dev/export: "true", isthmus.dev/gateway: %[2]s}}
spec: {clusterIP: 10.96.0.7, ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %[1]s, namespace: shop, labels: {kubernetes.io/service-name: %[1]s}}
addressType: IPv4
ports: [{port: 80}]
endpoints: [{addresses: [10.1.0.1]}]
`, name, gateway), 0o600))
	}
	var out strings.Builder
	require.NoError(t, CheckManifests(dir, &out))
	require.Contains(t, out.String(), dir+": encrypted: shop/ledger\n"+dir+": not encrypted, unless watcher.yaml selects the tunnel: shop/web\n")
}

func TestCheckEncryptionPolicy(t *testing.T) {
	require.Regexp(t, "^not encrypted: all exports.*instead of insecure$", encryptionPolicy(&config.Config{Insecure: true}))

	var c config.Config
	require.Regexp(t, "^not encrypted: all exports, because there is no tunnel", encryptionPolicy(&c))
	c.Tunnel.Listen = "0.0.0.0:7947"
	require.Contains(t, encryptionPolicy(&c), "only exports that select the tunnel")
	c.Expose.Type = config.ExposeTunnel
	require.Contains(t, encryptionPolicy(&c), "only exports without a gateway")
	c.Security.RequireTunnel, c.Network = true, "vpc-1"
	require.Regexp(t, "^encrypted: all exports.*; not encrypted: traffic within network vpc-1$", encryptionPolicy(&c))
}

func TestCheckImports(t *testing.T) {
	for manifest, want := range map[string]string{
		`"a b!"}}, spec: {clusterIP: 10.96.0.2`:                               `"a b!" names nothing`,
		`alawys}}, spec: {clusterIP: 10.96.0.2`:                               `did you mean "always"?`,
		`"yes"}}, spec: {clusterIP: 10.96.0.2`:                                `did you mean "true"?`,
		`"true"}}, spec: {clusterIP: None`:                                    "a headless or ExternalName Service",
		`"true"}}, spec: {clusterIP: 10.96.0.2, internalTrafficPolicy: Local`: "the traffic policy Local",
		`east.ledger}}, spec: {clusterIP: 10.96.0.2`:                          "", // a remote cluster may export it
		`"true"}}, spec: {clusterIP: 10.96.0.2, type: NodePort`:               "", // watcher.yaml may allow it
	} {
		dir := t.TempDir()
		text := "{apiVersion: v1, kind: Service, metadata: {name: a, namespace: shop, annotations: {isthmus.dev/import: " + manifest + ", ports: [{port: 80}]}}"
		require.NoError(t, os.WriteFile(filepath.Join(dir, "a.yaml"), []byte(text), 0o600))
		var out strings.Builder
		err := CheckManifests(dir, &out)
		if want == "" {
			require.NoError(t, err, manifest)
		} else {
			require.ErrorContains(t, err, "a.yaml:1: Service shop/a: ", manifest)
			require.ErrorContains(t, err, want)
		}
		require.Contains(t, out.String(), "isthmus.dev/import has an effect only on Kubernetes")
	}
}

func TestCheckRoutedService(t *testing.T) {
	const manifests = `{apiVersion: v1, kind: Service, metadata: {name: a, namespace: shop, annotations: {isthmus.dev/backend: a-pods}},
  spec: {selector: {app: a, isthmus.dev/routed: a-pods}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: %s, namespace: shop}, spec: {selector: {app: a}, ports: [{port: %d}]}}`
	check := func(backend string, port int) string {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "a.yaml"), fmt.Appendf(nil, manifests, backend, port), 0o600))
		return fmt.Sprint(CheckManifests(dir, io.Discard))
	}
	require.NotContains(t, check("a-pods", 80), "backend")
	require.Contains(t, check("b-pods", 80), "a.yaml:1: Service shop/a: its backend a-pods does not exist")
	require.Contains(t, check("a-pods", 81), "its backend a-pods has no port 80/TCP")
}

func TestCheckRuleWithoutOptIn(t *testing.T) {
	const manifests = `{apiVersion: v1, kind: Service, metadata: {name: a, namespace: shop, annotations: {isthmus.dev/export: "true", %s}},
  spec: {selector: {app: a}, clusterIP: 10.96.0.2, ports: [{name: %s, port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: a, namespace: shop, labels: {kubernetes.io/service-name: a}},
  addressType: IPv4, ports: [{name: %[2]s, port: 80}], endpoints: [{addresses: [10.1.0.1]}]}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: a, namespace: shop}, spec: {hosts: [%s.shop.global], http: [{timeout: 1s}]}}`
	notes := func(annotation, portName, host string) string {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "a.yaml"), fmt.Appendf(nil, manifests, annotation, portName, host), 0o600))
		var out strings.Builder
		_ = CheckManifests(dir, &out) // a port that is not for HTTP is an error too
		return out.String()
	}
	const unused, optIn = "VirtualService shop/a: not used for a.shop", "isthmus.dev/balance: request"
	require.Contains(t, notes("", "http", "a"), unused)
	require.Contains(t, notes(optIn, "web", "a"), unused)
	require.NotContains(t, notes(optIn, "http", "a"), "not used")
	require.NotContains(t, notes("", "http", "remote"), "not used", "a remote cluster may have opted in")
}

func TestCheckSummarizesRules(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	var manifests strings.Builder
	for i := range 1000 {
		fmt.Fprintf(&manifests, `{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: s%03d, namespace: shop},
  spec: {hosts: [s%03[1]d.shop.global], http: [{fault: {}, route: [{destination: {host: s%03[1]d}}]}]}}
---
`, i)
	}
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "a.yaml"), []byte(manifests.String()), 0o600))
	lines := strings.Split(CheckManifests(dir, io.Discard).Error(), "\n")
	require.Len(t, lines, 5)
	require.Contains(t, lines[4], "a.yaml:14: VirtualService shop/s004: applied without one field: spec.http[0].fault is not supported: remove it. "+
		"The same goes for shop/s005, shop/s006, shop/s007 and 992 more")
}

func TestCheckManifestsFromGit(t *testing.T) {
	const fromGit = `{apiVersion: v1, kind: Service, spec: {selector: {app: a}, ports: [{port: 80}]},
  metadata: {name: a, namespace: shop, annotations: {isthmus.dev/export: "true", isthmus.dev/import: "true"}}}
---
{apiVersion: v1, kind: Service, spec: {selector: {app: c}, type: LoadBalancer, ports: [{port: 80}]},
  metadata: {name: c, namespace: shop, annotations: {isthmus.dev/export: "true"}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: c, namespace: shop},
  spec: {defaultBackend: {service: {name: c, port: {number: 80}}}}}
---
{apiVersion: v1, kind: Service, spec: {selector: {app: b}, clusterIP: None, ports: [{port: 80}]},
  metadata: {name: b, namespace: shop, annotations: {isthmus.dev/export: "true"}}}`
	const missing = "Service shop/a: no clusterIP and no EndpointSlice"
	write := func(text string) string {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "a.yaml"), []byte(text), 0o600))
		return dir
	}

	dir := write(fromGit)
	var out strings.Builder
	require.NoError(t, CheckManifests(dir, &out))
	require.Contains(t, out.String(), dir+": checked as manifests for Kubernetes")
	require.NotContains(t, out.String(), "has an effect only on Kubernetes")

	t.Run("a watcher reads them", func(t *testing.T) {
		const settings = "{clusterset: prod, cluster: west, insecure: true, gossip: {advertise: 192.0.2.1}, source: {manifests: {dir: %s}}}"
		c, err := config.Parse("watcher.yaml", fmt.Appendf(nil, settings, dir))
		require.NoError(t, err)
		require.ErrorContains(t, Check(c, io.Discard), missing)
	})
	for name, tt := range map[string]struct{ text, want string }{
		"an invalid annotation": {strings.Replace(fromGit, `import: "true"`, "import: alawys", 1), `did you mean "always"?`},
		"a cluster IP":          {strings.Replace(fromGit, "None", "10.96.0.2", 1), missing},
		"an EndpointSlice": {fromGit + `
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: b, namespace: shop, labels: {kubernetes.io/service-name: b}},
  addressType: IPv4, ports: [{port: 80}], endpoints: [{addresses: [10.1.0.1]}]}`, missing},
	} {
		t.Run(name, func(t *testing.T) {
			require.ErrorContains(t, CheckManifests(write(tt.text), io.Discard), tt.want)
		})
	}
}

func TestCheckManifestsWithHandwrittenSlice(t *testing.T) {
	const manifests = `{apiVersion: v1, kind: Service, spec: {ports: [{name: https, port: 443, targetPort: 8443}]},
  metadata: {name: db, namespace: shop, annotations: {isthmus.dev/export: "true"}}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: db, namespace: shop, labels: {kubernetes.io/service-name: db}},
  addressType: IPv4, ports: [{name: https, port: 8443}], endpoints: [{addresses: [192.0.2.1]}]}`
	const withSelector = manifests + `
---
{apiVersion: v1, kind: Service, spec: {selector: {app: a}, ports: [{port: 80}]},
  metadata: {name: a, namespace: shop, annotations: {isthmus.dev/export: "true"}}}`
	pinned := strings.Replace(withSelector, "spec: {", "spec: {clusterIP: 10.96.0.2, ", 1)

	for name, tt := range map[string]struct{ text, want string }{
		"a target port":          {manifests, ""},
		"beside a selector":      {withSelector, ""},
		"with its own ClusterIP": {pinned, ""},
		"another port name":      {strings.Replace(pinned, "name: https", "name: tls", 1), "port 443 has no backend"},
		"a complete directory":   {strings.Replace(withSelector, "selector:", "clusterIP: 10.96.0.2, selector:", 1), "set port: 8443"},
		"several addresses":      {strings.Replace(manifests, "192.0.2.1", "192.0.2.1, 192.0.2.2", 1), "only the first is exported"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.WriteFile(filepath.Join(dir, "a.yaml"), []byte(tt.text), 0o600))

			var out strings.Builder
			err := CheckManifests(dir, &out)
			if tt.want != "" {
				require.ErrorContains(t, err, tt.want)
				return
			}
			require.NoError(t, err)
			require.Contains(t, out.String(), "checked as manifests for Kubernetes")
		})
	}
}
