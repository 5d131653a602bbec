package answer

import (
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/shareip"
)

// This file keeps the shares that a user has set, where a virtual IP forwards to gateways. Package shareip describes how.

// setShareIPs makes DNS return the share IPs that exist, in the families in which it would return the service's virtual IP.
func (d *Decision) setShareIPs(s *state, in *inputs) {
	d.shares = d.findShares(in)
	if !d.shares.AreDrawn() {
		return
	}

	d.shareIPs = make([]Route, len(d.Routes))
	isUnused := func(addr netip.Addr) bool { return !d.virtual.hasAddress(addr.Is6()) }
	for _, cluster := range d.shares.Clusters {
		addrs := slices.Clone(s.gateways.VirtualIPs(shareip.Key(cluster, d.Entry.Key)))
		d.shareIPs[d.Index(cluster)] = NewRoute(locality.ByService, slices.DeleteFunc(addrs, isUnused))
		d.shares.IsIncomplete = d.shares.IsIncomplete || len(addrs) == 0
	}
}

// findShares describes how the clusters behind the service's virtual IP are meant to divide its connections.
func (d *Decision) findShares(in *inputs) (shares shareip.Shares) {
	if !d.HasVirtualIP() || d.Tunnelled() || d.perRequest { // DNS or the tunnel follows the weights
		return shares
	}

	shares.AreSet = in.policy.Distributes(in.viewer.Locality)
	shares.IsAlways = in.viewer.VirtualIPs == discovery.VirtualIPsAlways
	shares.HasAffinity = d.All.Affine()
	for i, c := range in.candidates {
		if i == d.direct {
			continue
		}

		shares.AreSet = shares.AreSet || c.Weight > 1
		if d.isBehindVirtualIP(i, false) || d.isBehindVirtualIP(i, true) {
			shares.Clusters = append(shares.Clusters, c.Cluster)
			shares.HasGatewayWeights = shares.HasGatewayWeights || d.Routes[i].sets != nil
		}
	}
	return shares
}

// isBehindVirtualIP reports whether a cluster gets clients of one family through the virtual IP.
func (d *Decision) isBehindVirtualIP(cluster int, v6 bool) bool {
	plan := d.Plan(v6)
	return d.virtual.hasAddress(v6) && !plan.Empty() && plan.Verdicts[cluster].In
}

func (d *Decision) hasShareIP(cluster int, v6 bool) bool {
	return d.shareIPs != nil && d.shareIPs[cluster].hasAddress(v6)
}

// Shares returns the zero value unless clients get a virtual IP that forwards to gateways.
func (d *Decision) Shares() shareip.Shares { return d.shares }
