package answer

import (
	"net"

	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// Once a plan has picked a cluster, the DNS answer has the first of these that clients get in the queried IP family:
//
//  1. The cluster's share IP, a virtual IP for this cluster's share of the traffic, with which DNS applies weights.
//  2. The service's virtual IP, which forwards to all selected clusters.
//  3. The cluster's own addresses.

// To returns the route whose addresses are in the answer for clients that are sent to a cluster.
func (d *Decision) To(cluster int, v6 bool) *Route { return d.answerRoute(cluster, family(v6)) }

func (d *Decision) answerRoute(cluster int, f family) *Route {
	if d.shareIPs.has(cluster, f) {
		return &d.shareIPs.routes[cluster]
	}
	// directCluster is the local cluster, if clients reach it without the virtual IP.
	if cluster != d.virtual.directCluster && d.virtual.route.hasAddress(f) {
		return &d.virtual.route
	}
	return &d.Routes[cluster]
}

// virtualIPFor returns the share IP or virtual IP in the answer for a cluster, or nil if clients get its own addresses.
func (d *Decision) virtualIPFor(cluster int) net.IP {
	f := d.reportedFamily()
	if r := d.answerRoute(cluster, f); r != &d.Routes[cluster] {
		return r.addressesIn(f)[0]
	}
	return nil
}

// reportedFamily returns the family to use where only one address or share can be reported. That is the primary
// family, whose answers decide where clients go, unless the name resolves to the virtual IP only in the other.
func (d *Decision) reportedFamily() family {
	primary, secondary := d.families.primary, d.families.secondary()
	isOnlyInSecondary := d.HasVirtualIP() && !d.virtual.route.hasAddress(primary)
	if isOnlyInSecondary && !d.answerPlan(secondary).Empty() {
		return secondary
	}
	return primary
}

// actualShare returns the part of the clients that a cluster really gets, which may differ from the planned one.
func (d *Decision) actualShare(cluster int, candidates []locality.Candidate) float64 {
	// The answers of the primary family depart from its plan only to avoid clusters that have a port down.
	answers := d.answerPlan(d.families.primary)
	if answers != d.planWithin(d.families.primary) {
		return answers.Verdicts[cluster].Share
	}

	// DNS and the tunnel follow the plan, but kube-proxy does not.
	plan := d.effectivePlan()
	kubeProxyPicksCluster := d.virtualIPFor(cluster) != nil && plan.Verdicts[cluster].In && !d.forwardsToTunnel()
	if kubeProxyPicksCluster {
		return d.shareFromKubeProxy(cluster, plan, candidates)
	}
	return plan.Verdicts[cluster].Share
}

// shareFromKubeProxy returns the part of the clients that a selected cluster gets through virtual IPs.
//
// kube-proxy divides the connections to the service's virtual IP evenly among the addresses behind it. If 80% of the
// answers have that IP, and the cluster has 1 of its 4 addresses, the cluster gets 20%. Answers with the cluster's
// share IP add to that.
func (d *Decision) shareFromKubeProxy(cluster int, plan *locality.Plan, candidates []locality.Candidate) float64 {
	f := d.reportedFamily()
	if d.families.clients.HaveBoth() && d.virtual.route.hasAddress(ipv6) && !d.answerPlan(ipv6).Empty() {
		f = ipv6 // dual-stack clients prefer it
	}
	countAddresses := func(i int) float64 {
		if d.Routes[i].Reach == locality.ByService { // the local Service counts with its Pods, not its ClusterIP
			return float64(candidates[i].Ready)
		}
		return float64(len(d.Routes[i].addressesIn(f)))
	}

	var allAddresses, answersWithVirtualIP float64
	for i := range d.Routes {
		if !plan.Verdicts[i].In || i == d.virtual.directCluster {
			continue
		}
		allAddresses += countAddresses(i)
		if !d.shareIPs.has(i, f) {
			answersWithVirtualIP += plan.Verdicts[i].Share
		}
	}

	share := answersWithVirtualIP * countAddresses(cluster) / max(allAddresses, 1)
	if d.shareIPs.has(cluster, f) {
		share += plan.Verdicts[cluster].Share
	}
	return share
}
