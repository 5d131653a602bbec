package answer

import (
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// A virtual IP is a Service in the local cluster that forwards the service's own ports to the gateways of the selected
// clusters, or to the local tunnel. An A record carries no port, so clients need a virtual IP if a gateway listens on
// other ports than the service. Package virtual creates it, and this file decides when DNS returns it.

// virtualIPUse says whether the clients of a service get its virtual IP.
type virtualIPUse struct {
	// route has the virtual IP in the families in which DNS returns it.
	route Route
	// directCluster is the index of the local cluster, whose own Service clients normally get instead of the virtual IP.
	// It is noCluster if no cluster is such an exception.
	directCluster int
	// perRequest reports that the virtual IP forwards to the tunnel, which routes each HTTP request.
	perRequest bool
	// isAwaited reports that clients need the virtual IP to enter the tunnel, and that it does not exist yet.
	isAwaited bool
}

// HasVirtualIP reports whether any clients get the virtual IP.
func (d *Decision) HasVirtualIP() bool { return len(d.virtual.route.V4)+len(d.virtual.route.V6) > 0 }

// NeedsVirtualIP reports whether clients should get a virtual IP, whether it exists or not.
func (d *Decision) NeedsVirtualIP() bool {
	return d.planNeedsVirtualIP(d.V4) || d.planNeedsVirtualIP(d.V6)
}

// chooseVirtualIP sets d.virtual.
func (d *Decision) chooseVirtualIP(s *state, in *inputs) {
	d.virtual = virtualIPUse{directCluster: noCluster}
	clientsAreElsewhere := in.viewer.Cluster != s.viewer.Cluster // as with `isthmus explain --from`
	if in.viewer.VirtualIPs == discovery.VirtualIPsNever || clientsAreElsewhere {
		return
	}

	includesLocal := s.virtualIPIncludesLocal(d.Entry)
	if includesLocal {
		d.virtual.perRequest = s.perRequest(d.Entry)
	} else {
		d.virtual.directCluster = d.Index(in.viewer.Cluster)
	}

	if len(in.virtualIPs) == 0 {
		d.virtual.isAwaited = d.Tunnelled()
		return
	}

	// Affinity needs the client's address. A resolver hides it from DNS, but kube-proxy sees it.
	isAlwaysNeeded := includesLocal || d.All.Affine()
	var addrs []netip.Addr
	for _, addr := range in.virtualIPs { // one for each IP family
		if isAlwaysNeeded || d.planNeedsVirtualIP(d.planWithin(familyOf(addr))) {
			addrs = append(addrs, addr)
		}
	}
	d.virtual.route = NewRoute(locality.ByService, addrs)
}

// virtualIPIncludesLocal reports whether the virtual IP of a service also forwards to the local cluster.
// It does with `virtualIPs: always`, and with per-request routing once the virtual IP forwards to the tunnel.
func (s *state) virtualIPIncludesLocal(e *discovery.Entry) bool {
	if s.viewer.VirtualIPs == discovery.VirtualIPsAlways {
		return true
	}
	tunnelListens := s.gateways != nil && len(s.gateways.Ports[e.Key]) > 0
	return tunnelListens && s.perRequest(e)
}

// planNeedsVirtualIP reports whether the clusters' own addresses are not enough for clients to follow a plan.
func (d *Decision) planNeedsVirtualIP(plan *locality.Plan) bool {
	for i := range plan.Verdicts {
		if i == d.virtual.directCluster {
			continue
		}
		// A cluster behind the tunnel counts even as a standby, so that clients fail over to it without another lookup.
		if d.Routes[i].Reach == locality.ByTunnel {
			return true
		}
		if plan.Verdicts[i].In && d.portsDiffer(i) {
			return true
		}
	}
	return false
}

// portsDiffer reports whether a cluster listens on other ports than the service, or lacks one that another cluster serves.
func (d *Decision) portsDiffer(cluster int) bool {
	ports := d.Entry.Candidates[cluster].Service.Ports
	for i := range ports {
		if port := d.Routes[cluster].Port(&ports[i]); port != 0 && port != ports[i].Port {
			return true
		}
	}

	missing, _ := d.missingPort(cluster, portsOfVirtualIP)
	return missing != nil
}

// restrictToVirtualIPFamily returns the plans V4 and V6, corrected for a virtual IP that has only one family. For
// example, if it has only IPv4, AAAA queries must not resolve to gateways that listen on the wrong ports.
func (d *Decision) restrictToVirtualIPFamily(in *inputs) (v4, v6 *locality.Plan) {
	restrict := func(f family) *locality.Plan {
		plan := d.planWithin(f)
		virtualIPLacksFamily := d.HasVirtualIP() && !d.virtual.route.hasAddress(f)
		if virtualIPLacksFamily && d.planNeedsVirtualIP(plan) {
			return d.planWithoutRemotes(f, in)
		}
		return plan
	}
	return restrict(ipv4), restrict(ipv6)
}

// planWithoutRemotes returns the plan for the family that the virtual IP lacks. It is empty, unless the local cluster
// is selected and has only that family: the name would then resolve in neither.
func (d *Decision) planWithoutRemotes(f family, in *inputs) *locality.Plan {
	local := d.virtual.directCluster
	isLocalSelected := local != noCluster && d.All.Verdicts[local].In
	if !isLocalSelected || d.Routes[local].hasAddress(f.other()) {
		return emptyPlan
	}

	candidates := slices.Clone(in.candidates)
	for i := range candidates {
		if i != local {
			excludeCandidate(&candidates[i])
		}
	}
	return locality.Decide(in.viewer, in.policy, candidates)
}
