package answer

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// Some services are reachable only through the tunnel. Their names resolve to a virtual IP in the local cluster, which
// routes to the local tunnel. The tunnel, and not DNS, then picks a cluster for each connection.
//
// For example, the clients are in west, and east is reachable only through the tunnel:
//
//   - Tunnelled and forwardsToTunnel are true, even while east is on standby. They describe only the virtual IP.
//   - tunnelPicksCluster is true while DNS gives all clients that virtual IP, and false while some get west's ClusterIP.
//   - bypassesTunnel is true if east is selected before the virtual IP exists, and DNS returns another cluster meanwhile.

// Tunnelled reports whether the virtual IP routes to the local tunnel, because a remote cluster is reachable only
// through it.
func (d *Decision) Tunnelled() bool {
	return slices.ContainsFunc(d.Routes, func(r Route) bool { return r.Reach == locality.ByTunnel })
}

// forwardsToTunnel reports whether the virtual IP routes to the local tunnel for either reason: to reach a remote
// cluster, or to route each HTTP request.
func (d *Decision) forwardsToTunnel() bool { return d.virtual.perRequest || d.Tunnelled() }

// tunnelPicksCluster reports whether all clients connect through the local tunnel. The clusters' IP families do not
// matter then, because the tunnel connects to them in either.
func (d *Decision) tunnelPicksCluster() bool {
	if d.Tunnelled() && !d.HasVirtualIP() {
		// The virtual IP is still being created, or the clients are in a remote cluster. Assume that they can use it.
		return true
	}

	// The name must resolve to the tunnel in the IP family that decides where clients go.
	f := d.families.primary
	familyPlan := d.planWithin(f) // unlike d.All, it considers only the clusters with an address of that family
	resolvesToTunnel := d.forwardsToTunnel() && d.virtual.route.hasAddress(f) && !familyPlan.Empty()
	if !resolvesToTunnel {
		return false
	}

	// DNS must not send any clients straight to the local cluster's own Service.
	local := d.virtual.directCluster // noCluster unless clients reach it without the virtual IP
	someConnectDirectly := local != noCluster && (d.All.Verdicts[local].In || familyPlan.Verdicts[local].In)
	return !someConnectDirectly
}

// bypassesTunnel reports whether DNS sends clients to other clusters than the selected ones, because the virtual IP
// at which they would enter the tunnel does not exist yet.
func (d *Decision) bypassesTunnel() bool {
	if !d.virtual.isAwaited {
		return false
	}

	isSelectedUnreachable := d.unreachableShare(d.families.primary) > 0
	hasAlternative := !d.planWithin(d.families.primary).Empty()
	return isSelectedUnreachable && hasAlternative
}
