package route_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/test/repo/recorded"
)

// TestClassifyAgreesWithResolve: what virtual IPs and status read from the records is the route that DNS uses.
func TestClassifyAgreesWithResolve(t *testing.T) {
	kinds := map[locality.Reach]route.Kind{
		locality.ByService: route.Local, locality.ByEndpoint: route.Direct, locality.ByGateway: route.Gateway, locality.ByTunnel: route.Tunnel,
	}
	seen := map[route.Kind]bool{}
	for seed := range uint64(100) {
		c := recorded.Generate(t, seed)
		view := c.Decider.View()
		c.Table.Scan(func(e *discovery.Entry) bool {
			for i, r := range view.Resolve(nil, e) {
				if export := e.Candidates[i]; r.Reach.OK() && export.Service.Ready() > 0 {
					require.Equal(t, kinds[r.Reach], view.Classify(export).Kind, "seed %d: %s in %s", seed, e.Key, export.Cluster)
					seen[kinds[r.Reach]] = true
				}
				for _, hop := range r.Hops {
					require.NotEqual(t, hop.Addr.IsValid(), hop.Relay != "", "a hop is an address or a relay")
					require.False(t, netip.MustParsePrefix("100::/64").Contains(hop.Addr), "no placeholder leaves the package")
				}
			}
			return true
		})
	}
	require.Len(t, seen, len(kinds))
}
