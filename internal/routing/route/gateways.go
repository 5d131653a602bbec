package route

import (
	"net/netip"

	"github.com/isthmus-dns/isthmus/discovery"
)

// GatewaysOf returns the gateways of a cluster for reports: those of its sets, and those that services have of their own, such as
// load balancers. Services that share one, as node ports do, count it once. It returns no more than agents get states for.
func GatewaysOf(table *discovery.Table, c *discovery.Cluster) (all []discovery.Gateway) {
	type identity struct {
		first    netip.Addr
		hostname string
		port     uint16
	}
	identify := func(g discovery.Gateway) identity {
		id := identity{hostname: g.Hostname, port: g.Port}
		if len(g.Addresses) > 0 {
			id.first = g.Addresses[0]
		}
		return id
	}

	known := map[identity]bool{}
	for _, set := range c.GatewaySets {
		for _, g := range set.Gateways {
			known[identify(g)] = true
			all = append(all, g)
		}
	}
	for _, shape := range table.Shapes(c.Name) {
		for _, g := range shape.Service.Gateways {
			if len(all) >= discovery.MaxCheckedOf {
				return all
			}
			if !known[identify(g)] && !shape.Service.Tunnel {
				known[identify(g)] = true
				all = append(all, g)
			}
		}
	}
	return all
}
