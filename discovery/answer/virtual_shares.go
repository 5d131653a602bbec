package answer

import (
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/shareip"
)

// kube-proxy knows no weights: a virtual IP divides its connections by the number of addresses behind it. So if a user
// has set the shares, each cluster gets a further virtual IP, its share IP, and DNS draws among those. Package shareip
// has the details.

// Shares returns how the clusters behind the virtual IP should divide its connections. It returns the zero value unless
// clients get a virtual IP that forwards to gateways.
func (d *Decision) Shares() shareip.Shares { return d.shares }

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
		if i == d.directCluster { // the local cluster, if clients reach it without the virtual IP
			continue
		}

		shares.AreSet = shares.AreSet || c.Weight > 1
		if d.isBehindVirtualIP(i, ipv4) || d.isBehindVirtualIP(i, ipv6) {
			shares.Clusters = append(shares.Clusters, c.Cluster)
			shares.HasGatewayWeights = shares.HasGatewayWeights || d.Routes[i].weighted != nil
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

// actualShare returns the part of the clients that a cluster really gets, which may differ from the planned one.
func (d *Decision) actualShare(cluster int, candidates []locality.Candidate) float64 {
	plan := d.effectivePlan()
	if answers := d.Plan(d.primaryV6); answers != d.familyPlan(d.primaryV6) { // avoidDeadPorts has replaced the plan
		return answers.Verdicts[cluster].Share
	}

	kubeProxyDecides := d.virtualIP(cluster) != nil && plan.Verdicts[cluster].In && !d.Tunnelled() && !d.perRequest
	if kubeProxyDecides {
		return d.shareBehindVirtualIP(cluster, plan, candidates)
	}
	return plan.Verdicts[cluster].Share
}

// shareBehindVirtualIP returns what a cluster gets through its share IP, plus its part of the connections to the
// service's virtual IP. That IP gets the answers of all clusters without a share IP, and divides them by address.
// For example, if it gets 80% and the cluster has 1 of the 4 addresses behind it, the cluster's part is 20%.
func (d *Decision) shareBehindVirtualIP(cluster int, plan *locality.Plan, candidates []locality.Candidate) float64 {
	prefersIPv6 := d.clients.HaveBoth() && d.virtual.hasAddress(ipv6) && !d.Plan(ipv6).Empty()
	v6 := prefersIPv6 || d.reportedFamily()

	var clusterAddrs, allAddrs float64 // numbers of addresses behind the virtual IP
	var toShareIP, toVirtualIP float64 // shares of the DNS answers
	for i := range d.Routes {
		r, verdict := &d.Routes[i], &plan.Verdicts[i]
		if !verdict.In || i == d.directCluster {
			continue
		}

		addrs := float64(len(ofFamily(v6, r.V4, r.V6)))
		// The local Service counts with its ready endpoints, not with its ClusterIP.
		if r.Reach == locality.ByService {
			addrs = float64(candidates[i].Ready)
		}
		if i == cluster {
			clusterAddrs = addrs
		}
		allAddrs += addrs

		if !d.hasShareIP(i, v6) {
			toVirtualIP += verdict.Share
		} else if i == cluster {
			toShareIP = verdict.Share
		}
	}
	return toShareIP + toVirtualIP*clusterAddrs/max(allAddrs, 1)
}
