package watcher_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
	"github.com/isthmus-dns/isthmus/test/lib/watchertest"
)

// ingressWithBackend takes a name, further annotations, the ingress's address, and the endpoints.
const ingressWithBackend = `apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: shop, name: %[1]s, annotations: {isthmus.dev/publish: "true", %[2]s}}
spec:
  rules:
    - host: shop.example.com
      http: {paths: [{path: /%[1]s, pathType: Prefix, backend: {service: {name: %[1]s, port: {number: 80}}}}]}
status: {loadBalancer: {ingress: [{ip: %[3]s}]}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: %[1]s}, spec: {clusterIP: 127.0.0.9, ports: [{port: 80}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: shop, name: %[1]s, labels: {kubernetes.io/service-name: %[1]s}}
addressType: IPv4
ports: [{port: 80}]
endpoints: [%[4]s]
`

// TestEmptyBackendsOfAHost has a host with the backends admin, canary and web. West is its primary, and all checks pass.
func TestEmptyBackendsOfAHost(t *testing.T) {
	ingress := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(ingress.Close)
	at := netip.MustParseAddrPort(ingress.Listener.Addr().String())

	for name, tt := range map[string]struct {
		empty    [2]string // in west and east
		want     string
		wantNote bool
	}{
		"no release":                {empty: [2]string{"canary", "canary"}, want: "ok [west]"},
		"a release in the standby":  {empty: [2]string{"canary", ""}, want: "ok [west]"},
		"the primary lacks one":     {empty: [2]string{"admin", ""}, want: "failed_over [east]"},
		"all lack one":              {empty: [2]string{"admin", "admin"}, want: "ok [west]", wantNote: true},
		"the primary lacks another": {empty: [2]string{"admin web", "admin"}, want: "failed_over [east]", wantNote: true},
		"each lacks its own":        {empty: [2]string{"admin", "web"}, want: "unavailable [west]"},
		"all lack all":              {empty: [2]string{"admin web", "admin web"}, want: "unavailable [west]"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			set := watchertest.New(t)
			clusters := []*watchertest.Cluster{set.Add("west"), set.Add("east")}
			for i, c := range clusters {
				c.Settings = publishYAML
				for _, backend := range []string{"admin", "canary", "web"} {
					annotations := fmt.Sprintf(`isthmus.dev/check: "http:%d", isthmus.dev/priority: "%d"`, at.Port(), i)
					annotations += fmt.Sprintf(`, nginx.ingress.kubernetes.io/canary: "%t"`, backend == "canary")
					pods := "{addresses: [127.0.0.8]}"
					if strings.Contains(tt.empty[i], backend) {
						pods = ""
					}
					c.Write(backend+".yaml", ingressWithBackend, backend, annotations, at.Addr(), pods)
				}
			}
			watchertest.Start(clusters...)

			wait.For(t, func(try wait.Try) {
				page, err := clusters[0].API.Host(t.Context(), "shop.example.com")
				require.NoError(try, err)
				require.Len(try, page.Hosts, 1)
				host := page.Hosts[0]
				require.Len(try, host.Clusters, 2)
				require.Equal(try, "up up", host.Clusters[0].Health+" "+host.Clusters[1].Health)
				require.Equal(try, tt.want, fmt.Sprint(host.State, " ", host.ServedBy))

				status, err := clusters[0].API.Status(t.Context())
				require.NoError(try, err)
				isNote := func(p api.Problem) bool { return p.Code == "HostBackendIdle" }
				require.Equal(try, tt.wantNote, slices.ContainsFunc(status.Notes, isNote))
			})
		})
	}
}
