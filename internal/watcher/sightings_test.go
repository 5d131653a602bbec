package watcher_test

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
	"github.com/isthmus-dns/isthmus/test/lib/watchertest"
)

const (
	publishYAML = `publish:
  zones:
    - {name: example.com, nameServers: [ns.example.net], hosts: [{match: shop.example.com, namespaces: [shop]}]}
`
	ingressYAML = `apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: shop, name: web, annotations: {isthmus.dev/publish: "true", isthmus.dev/check: "http:%d"}}
spec: {rules: [{host: shop.example.com}]}
status: {loadBalancer: {ingress: [{ip: %s}]}}
`
)

func TestSightingsReachRemoteWatcher(t *testing.T) {
	t.Parallel()
	ingress := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(ingress.Close)
	address := netip.MustParseAddrPort(ingress.Listener.Addr().String())

	set := watchertest.New(t)
	clusters := []*watchertest.Cluster{set.Add("east"), set.Add("west")}
	for _, c := range clusters {
		c.Settings = publishYAML
		c.Write("ingress.yaml", ingressYAML, address.Port(), address.Addr())
	}
	watchertest.Start(clusters...)

	// A remote cluster is listed only while the settings name it as an observer.
	want := []api.HostSight{{From: "east", Address: address, Result: "served"}, {From: "west", Address: address, Result: "served"}}
	for _, c := range clusters {
		wait.For(t, func(try wait.Try) {
			page, err := c.API.Host(t.Context(), "shop.example.com")
			require.NoError(try, err)
			require.Len(try, page.Hosts, 1)
			require.Len(try, page.Hosts[0].Clusters, 2)
			for _, in := range page.Hosts[0].Clusters {
				require.ElementsMatch(try, want, in.Seen, in.Cluster)
			}
		}, "the reports in %s", c.Name)
	}
}
