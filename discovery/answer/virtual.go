package answer

import (
	"net"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// A virtual IP is a Service in the local cluster that forwards the service's own ports to the gateways of the selected
// clusters, or to the local tunnel. An A record carries no port, so clients need a virtual IP if a gateway listens on
// other ports than the service. Package virtual creates it, and this file decides when DNS returns it.

// To returns the route for clients that are sent to a cluster: to its share IP (a further virtual IP that lets DNS
// apply weights, see virtual_shares.go), to the service's virtual IP, or to the cluster's own addresses.
func (d *Decision) To(cluster int, v6 bool) *Route {
	if d.hasShareIP(cluster, v6) {
		return &d.shareIPs[cluster]
	}
	if cluster != d.directCluster && d.virtual.hasAddress(v6) {
		return &d.virtual
	}
	return &d.Routes[cluster]
}

// HasVirtualIP reports whether any clients get the virtual IP.
func (d *Decision) HasVirtualIP() bool { return len(d.virtual.V4)+len(d.virtual.V6) > 0 }

// NeedsVirtualIP reports whether clients should get a virtual IP, whether it exists or not.
func (d *Decision) NeedsVirtualIP() bool { return d.portsDiffer(d.V4) || d.portsDiffer(d.V6) }

// setVirtual sets d.virtual, the route to the virtual IP in the families in which clients get it, and d.directCluster,
// the local cluster if its clients bypass the virtual IP. It may replace the plan of one family, d.V4 or d.V6.
func (d *Decision) setVirtual(s *state, in *inputs) {
	d.directCluster = noCluster
	viewer := in.viewer
	// Explain may ask for a viewer outside the local cluster (s.viewer), where the local virtual IPs do not apply.
	if viewer.VirtualIPs == discovery.VirtualIPsNever || viewer.Cluster != s.viewer.Cluster {
		return
	}

	includesLocal := s.includesLocal(d.Entry)
	d.perRequest = includesLocal && s.perRequest(d.Entry)
	if !includesLocal {
		d.directCluster = d.Index(viewer.Cluster)
	}
	if len(in.virtualIPs) == 0 {
		d.awaitsVirtual = d.Tunnelled()
		return
	}

	var addrs []netip.Addr
	for _, addr := range in.virtualIPs {
		// Affinity needs the client's address. A resolver hides it from DNS, but kube-proxy sees it.
		if includesLocal || d.All.Affine() || d.portsDiffer(d.familyPlan(addr.Is6())) {
			addrs = append(addrs, addr)
		}
	}
	d.virtual = NewRoute(locality.ByService, addrs)

	// If the virtual IP has only one family, the other must not resolve to gateways that have the wrong ports.
	switch {
	case len(d.virtual.V4) > 0 && len(d.virtual.V6) == 0 && d.portsDiffer(d.V6):
		d.V6 = d.planDirect(ipv6, in)
	case len(d.virtual.V6) > 0 && len(d.virtual.V4) == 0 && d.portsDiffer(d.V4):
		d.V4 = d.planDirect(ipv4, in)
	}
}

// includesLocal reports whether the virtual IP of a service also stands for the local cluster.
// It does with `virtualIPs: always`, and with per-request routing once the virtual IP forwards to the tunnel.
func (s *state) includesLocal(e *discovery.Entry) bool {
	if s.viewer.VirtualIPs == discovery.VirtualIPsAlways {
		return true
	}
	tunnelListens := s.gateways != nil && len(s.gateways.Ports[e.Key]) > 0
	return tunnelListens && s.perRequest(e)
}

// planDirect returns the plan for a family in which clients have no virtual IP. It has the local cluster if that is
// selected and has no address in the other family, because the name would otherwise resolve in neither.
func (d *Decision) planDirect(v6 bool, in *inputs) *locality.Plan {
	if d.directCluster == noCluster || !d.All.Verdicts[d.directCluster].In || d.Routes[d.directCluster].hasAddress(!v6) {
		return emptyPlan
	}

	candidates := slices.Clone(in.candidates)
	for i := range candidates {
		if i != d.directCluster {
			excludeCandidate(&candidates[i])
		}
	}
	return locality.Decide(in.viewer, in.policy, candidates)
}

// portsDiffer reports whether a plan needs a virtual IP: a cluster is behind the tunnel, or a selected cluster has a
// gateway with other ports than the service, or lacks a port that another cluster serves.
func (d *Decision) portsDiffer(plan *locality.Plan) bool {
	for i := range plan.Verdicts {
		switch {
		case i == d.directCluster:
			continue
		case d.Routes[i].Reach == locality.ByTunnel:
			// Even if the cluster is not selected now: clients can then fail over to it without another lookup.
			return true
		case !plan.Verdicts[i].In:
			continue
		}

		ports := d.Entry.Candidates[i].Service.Ports
		for j := range ports {
			if port := d.Routes[i].Port(&ports[j]); port != 0 && port != ports[j].Port {
				return true
			}
		}
		if missed, _ := d.missingPort(i, true); missed != nil {
			return true
		}
	}
	return false
}

// virtualIP returns the virtual IP by which clients are sent to a cluster, or nil if they get the cluster's addresses.
func (d *Decision) virtualIP(cluster int) net.IP {
	v6 := d.reportedFamily()
	if r := d.To(cluster, v6); r != &d.Routes[cluster] {
		return ofFamily(v6, r.V4, r.V6)[0]
	}
	return nil
}

// reportedFamily returns the family that stands for both where only one address or share can be given: the primary
// family, unless only the other has the virtual IP.
func (d *Decision) reportedFamily() (v6 bool) {
	v6 = d.primaryV6
	onlyOther := !d.virtual.hasAddress(v6) && d.HasVirtualIP()
	if onlyOther && !d.Plan(!v6).Empty() {
		return !v6
	}
	return v6
}
