package answer

import (
	"net"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// A virtual IP is a Service in the local cluster that forwards the service's own ports to the gateways of the selected
// clusters. Package virtual builds it.

// setVirtual determines the families in which clients get the virtual IP.
func (d *Decision) setVirtual(s *state, in *inputs) {
	d.direct = -1
	viewer := in.viewer
	if viewer.VirtualIPs == discovery.VirtualIPsNever || viewer.Cluster != s.viewer.Cluster {
		return
	}
	always := s.includesLocal(d.Entry)
	if d.perRequest = always && s.perRequest(d.Entry); !always {
		d.direct = d.Index(viewer.Cluster)
	}
	if len(in.virtualIPs) == 0 {
		return
	}
	var addrs []netip.Addr
	for _, addr := range in.virtualIPs {
		// Behind a resolver, agents cannot see the client's address. kube-proxy can.
		if always || d.All.Affine() || d.portsDiffer(d.familyPlan(addr.Is6())) {
			addrs = append(addrs, addr)
		}
	}
	d.virtual = NewRoute(locality.ByService, addrs)
	// A cluster whose Services have one family gives its clients no gateways in the other one: these have other ports.
	switch {
	case len(d.virtual.V4) > 0 && len(d.virtual.V6) == 0 && d.portsDiffer(d.V6):
		d.V6 = d.planDirect(true, in)
	case len(d.virtual.V6) > 0 && len(d.virtual.V4) == 0 && d.portsDiffer(d.V4):
		d.V4 = d.planDirect(false, in)
	}
}

// planDirect returns the plan for a family in which clients have no virtual IP. It has the local cluster if that is
// selected and has no address in the other family, because the name would otherwise resolve in neither.
func (d *Decision) planDirect(v6 bool, in *inputs) *locality.Plan {
	if d.direct < 0 || !d.All.Verdicts[d.direct].In || d.Routes[d.direct].hasAddress(!v6) {
		return emptyPlan
	}
	only := slices.Clone(in.candidates)
	for i := range only {
		if i != d.direct {
			only[i].Reach, only[i].Ready, only[i].Total = locality.NoAddress, 0, 0
		}
	}
	return locality.Decide(in.viewer, in.policy, only)
}

// portsDiffer reports whether clients that get gateway addresses may miss a port, because a gateway listens on a
// different port than the service or because only some clusters have it.
func (d *Decision) portsDiffer(plan *locality.Plan) bool {
	for i := range plan.Verdicts {
		switch {
		case i == d.direct:
			continue
		case d.Routes[i].Reach == locality.ByTunnel: // also for later, when clients follow the policy without another lookup
			return true
		case !plan.Verdicts[i].In:
			continue
		}
		ports := d.Entry.Candidates[i].Service.Ports
		for j := range ports {
			if at := d.Routes[i].Port(&ports[j]); at != 0 && at != ports[j].Port {
				return true
			}
		}
		if missed, _ := d.missingPort(i, true); missed != nil {
			return true
		}
	}
	return false
}

// NeedsVirtualIP reports whether clients should get one, whether it exists or not.
func (d *Decision) NeedsVirtualIP() bool { return d.portsDiffer(d.V4) || d.portsDiffer(d.V6) }

// Tunnelled reports whether the virtual IP routes to the local tunnel, because a remote cluster is reachable only
// through it.
func (d *Decision) Tunnelled() bool {
	return slices.ContainsFunc(d.Routes, func(r Route) bool { return r.Reach == locality.ByTunnel })
}

// HasVirtualIP reports whether any clients get the virtual IP.
func (d *Decision) HasVirtualIP() bool { return len(d.virtual.V4)+len(d.virtual.V6) > 0 }

// To returns the route for clients that are sent to a cluster: its share IP, the virtual IP, or the cluster's own.
func (d *Decision) To(cluster int, v6 bool) *Route {
	if d.hasShareIP(cluster, v6) {
		return &d.shareIPs[cluster]
	}
	if cluster != d.direct && d.virtual.hasAddress(v6) {
		return &d.virtual
	}
	return &d.Routes[cluster]
}

// virtualIP returns the address by which clients are sent to a cluster, nil if they get the
// cluster's own.
func (d *Decision) virtualIP(cluster int) net.IP {
	v6 := d.reportedFamily()
	if r := d.To(cluster, v6); r != &d.Routes[cluster] {
		return ofFamily(v6, r.V4, r.V6)[0]
	}
	return nil
}

// reportedFamily returns the family whose answers explanations describe: the primary one, unless only the other has
// the virtual IP.
func (d *Decision) reportedFamily() (v6 bool) {
	v6 = d.primaryV6
	onlyOther := !d.virtual.hasAddress(v6) && d.HasVirtualIP()
	if onlyOther && !d.Plan(!v6).Empty() {
		return !v6
	}
	return v6
}

// share returns which part of the clients a cluster really gets. Connections to the service's virtual IP are
// divided by the number of addresses that clusters have there, except by a tunnel.
func (d *Decision) share(cluster int, candidates []locality.Candidate) float64 {
	plan := d.effective()
	if answers := d.Plan(d.primaryV6); answers != d.familyPlan(d.primaryV6) { // it avoids dead ports
		return answers.Verdicts[cluster].Share
	}
	if d.virtualIP(cluster) == nil || !plan.Verdicts[cluster].In || d.Tunnelled() || d.perRequest {
		return plan.Verdicts[cluster].Share
	}
	prefersIPv6 := d.clients.HaveBoth() && d.virtual.hasAddress(true) && !d.Plan(true).Empty()
	v6 := prefersIPv6 || d.reportedFamily()
	var own, all, pooled, drawn float64
	for i := range d.Routes {
		r, v := &d.Routes[i], &plan.Verdicts[i]
		if !v.In || i == d.direct {
			continue
		}
		n := float64(len(ofFamily(v6, r.V4, r.V6)))
		if r.Reach == locality.ByService {
			n = float64(candidates[i].Ready)
		}
		if i == cluster {
			own = n
		}
		all += n

		if !d.hasShareIP(i, v6) {
			pooled += v.Share
		} else if i == cluster {
			drawn = v.Share
		}
	}
	return drawn + pooled*own/max(all, 1)
}
