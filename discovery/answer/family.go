package answer

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/ipfamily"
)

// A dual-stack client merges the A and AAAA answers, and most prefer IPv6 (RFC 6724). If each family were routed by
// itself, the only cluster with an IPv6 address would get all such clients, even as a canary or while it is drained.
//
// So one family, the primary, decides where clients go, and the name resolves in the secondary family only if all
// selected clusters have it. chooseFamilies lists the exceptions, and README.md has the exact rules.
//
// Clients have one family, or both (HaveBoth, also assumed if unknown), or are Mixed: some have only IPv4, and others
// only IPv6. If tunnelDecides, the clusters' families do not matter: the local tunnel connects to them in either.

// A Decision has its plans in three stages:
//
//  1. All: where clients should go, whatever the families.
//  2. V4 and V6 (planFamily makes them, familyPlan reads them): where each family would send them by itself.
//  3. answer4 and answer6 (chooseFamilies makes them, Plan reads them): what A and AAAA queries get.

// The values of a parameter named v6.
const (
	ipv4 = false
	ipv6 = true
)

// ofFamily returns the one of two values that belongs to a family.
func ofFamily[T any](v6 bool, four, six T) T {
	if v6 {
		return six
	}
	return four
}

// emptyPlan is the plan of a family in which a name does not resolve. It has no Verdicts, so test Empty first.
var emptyPlan = &locality.Plan{}

// Plan returns the plan for clients that look up an address of one family. It is empty if the name does not resolve
// in that family.
func (d *Decision) Plan(v6 bool) *locality.Plan {
	return cmp.Or(ofFamily(v6, d.answer4, d.answer6), d.familyPlan(v6))
}

// Targets returns the plan that SRV, SVCB and HTTPS records carry. Each target is one cluster with its own addresses,
// so dual-stack clients reach all of them.
func (d *Decision) Targets() *locality.Plan {
	if d.clients.HaveBoth() || d.tunnelDecides() {
		return d.All
	}
	return d.effectivePlan()
}

// effectivePlan returns the plan that clients follow: the primary family's, or All if no single family decides. The
// former omits clusters that lack that family, and those behind the tunnel while the service awaits its virtual IP.
func (d *Decision) effectivePlan() *locality.Plan {
	primary := d.familyPlan(d.primaryV6)
	if d.bypassesTunnel() {
		return primary
	}
	if primary == d.All || primary.Empty() || d.clients == ipfamily.Mixed || d.tunnelDecides() {
		return d.All
	}
	return primary
}

// familyPlan returns V4 or V6.
func (d *Decision) familyPlan(v6 bool) *locality.Plan {
	return ofFamily(v6, d.V4, d.V6)
}

// clientFamilies returns the IP families of a viewer's clients. Older watchers do not send them, and the viewers in
// remote clusters have none.
func (s *state) clientFamilies(viewer *discovery.Viewer) ipfamily.Clients {
	if viewer.IPFamilies != ipfamily.Unknown {
		return viewer.IPFamilies
	}
	if record := discovery.FindCluster(*s.records, viewer.Cluster); record != nil {
		return ipfamily.OfCluster(record.PodCIDRs, record.ServiceCIDRs)
	}
	return ipfamily.Unknown
}

// planFamily returns the plan for the clusters that have an address of one family.
//
// It is empty if the local cluster is selected and has none: a remote IPv6 address must not draw clients away from a
// local IPv4 Service.
func (d *Decision) planFamily(v6 bool, in *inputs) *locality.Plan {
	var candidates []locality.Candidate // a copy, made when the first cluster lacks the family
	selectedLacksFamily := false
	for i := range d.Routes {
		if !d.Routes[i].Reach.OK() || in.canReach(&d.Routes[i], v6) {
			continue
		}

		if d.All.Verdicts[i].In {
			if in.viewer.Cluster != "" && in.candidates[i].Cluster == in.viewer.Cluster {
				return emptyPlan
			}
			selectedLacksFamily = true
		}

		if candidates == nil {
			candidates = slices.Clone(in.candidates)
		}
		excludeCandidate(&candidates[i])
	}

	// If only unselected clusters lack the family, All will do, unless some clients have no other family (Need).
	needsOwnPlan := candidates != nil && (selectedLacksFamily || d.clients.Need(v6))
	if !needsOwnPlan {
		return d.All
	}
	return locality.Decide(in.viewer, in.policy, candidates)
}

// canReach reports whether clients can take a route in a family. They reach the tunnel at the virtual IPs.
func (in *inputs) canReach(r *Route, v6 bool) bool {
	if r.Reach == locality.ByTunnel {
		return slices.ContainsFunc(in.virtualIPs, func(a netip.Addr) bool { return a.Unmap().Is6() == v6 })
	}
	return r.hasAddress(v6)
}

// chooseFamilies decides which families the name resolves in, and by which plans.
func (d *Decision) chooseFamilies() {
	d.primaryV6 = d.clients == ipfamily.IPv6
	if d.clients != ipfamily.IPv4 && d.clients != ipfamily.IPv6 {
		// If no family is common to all selected clusters, the one that moves less traffic does less harm.
		d.primaryV6 = d.V4.Empty() || d.lostShare(ipv6) < d.lostShare(ipv4)
	}

	// The cases decide the plan of the secondary family. In the empty ones, it keeps its own.
	primary, secondary := d.familyPlan(d.primaryV6), d.familyPlan(!d.primaryV6)
	switch {
	case d.clients == ipfamily.Mixed:
		// Each family has clients that depend on it.
	case d.tunnelDecides() && d.virtual.hasAddress(!d.primaryV6):
		// Both families reach the same tunnel.
		secondary = primary
	case d.lostShare(d.primaryV6) > 0 && !d.clients.HaveBoth():
		// No client should use the secondary family. If one does after all, it may be the only way to a healthy cluster.
	case d.failsOver(!d.primaryV6):
		// The secondary family keeps its own plan.
	case d.lostShare(!d.primaryV6) > 0:
		// A selected cluster lacks the secondary family, so answers in it would distort the shares.
		secondary = emptyPlan
	default:
		// All selected clusters have the secondary family.
		secondary = primary
	}

	d.answer4, d.answer6 = primary, secondary
	if d.primaryV6 {
		d.answer4, d.answer6 = secondary, primary
	}
}

// lostShare returns the part of the traffic that is meant for clusters which clients cannot reach in a family.
func (d *Decision) lostShare(v6 bool) (lost float64) {
	plan := d.familyPlan(v6)
	for i, v := range d.All.Verdicts {
		if !v.In {
			continue
		}
		if plan.Empty() || plan.Verdicts[i].Tier == locality.TierOut {
			lost += v.Share
		}
	}
	return lost
}

// failsOver reports whether the answers of one family move to healthy clusters, because selected clusters fail their
// health checks in it. The name has resolved in that family so far, and some applications in dual-stack Pods use no other.
func (d *Decision) failsOver(v6 bool) bool {
	plan := d.familyPlan(v6)
	lost := d.lostShare(v6)
	if !d.clients.HaveBoth() || plan.Empty() || lost == 0 {
		return false
	}

	for i, v := range plan.Verdicts {
		neverHadFamily := d.All.Verdicts[i].In && v.Tier == locality.TierOut && !d.Routes[i].failsIn(v6)
		isLastResort := v.In && v.Reason.FailsChecks()
		if neverHadFamily || isLastResort {
			return false
		}
	}

	// Most clients follow the AAAA records, although IPv4 works. They must not all move to a canary or a standby,
	// so IPv6 fails over only if the remaining clusters already have half of the traffic.
	return !v6 || 1-lost >= minTakeoverShare
}
