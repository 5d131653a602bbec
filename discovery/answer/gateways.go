package answer

import (
	"slices"
	"sync"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// gatewayCounts caches the results of GatewaysUp. Any client can query them, and a cluster may have a gateway for each service.
type gatewayCounts struct {
	mu                 sync.Mutex // guards the rest
	generation, layout uint64     // of the state and the table
	byCluster          map[string]string
}

// GatewaysUp returns how many of a cluster's gateways are up, formatted by FormatUp. Local gateways are unknown,
// because only remote clusters check them.
func (d *Decider) GatewaysUp(c *discovery.Cluster) string {
	layout := d.source.Table.Layout()
	s := d.current()
	if s == nil {
		total := len(route.GatewaysOf(d.source.Table, c))
		return FormatUp(0, total, total)
	}

	cache := &d.gatewayCounts
	cache.mu.Lock()
	defer cache.mu.Unlock()
	if cache.byCluster == nil || cache.generation != s.generation || cache.layout != layout {
		cache.generation, cache.layout = s.generation, layout
		cache.byCluster = map[string]string{}
	}
	if cache.byCluster[c.Name] == "" {
		cache.byCluster[c.Name] = s.countGateways(c, route.GatewaysOf(d.source.Table, c))
	}
	return cache.byCluster[c.Name]
}

func (s *state) countGateways(c *discovery.Cluster, gateways []discovery.Gateway) string {
	up, unknown := 0, 0
	for i := range gateways {
		hops := s.paths.GatewayHops(c, &gateways[i])
		switch {
		case slices.ContainsFunc(hops, func(h route.Hop) bool { return h.Health == locality.GatewayUp }):
			up++
		case len(hops) == 0 || slices.ContainsFunc(hops, func(h route.Hop) bool { return h.Health != locality.GatewayDown }):
			unknown++
		}
	}
	return FormatUp(up, unknown, len(gateways))
}
