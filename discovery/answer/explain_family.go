package answer

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/ipfamily"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// This file explains the decisions of family.go, in `_why`, `explain` and `status`. The primary IP family is the one
// that decides where clients go. A gap is a family that clients use, and that a selected cluster lacks.

// familyReason is the Explained.Reason of a cluster without an address in the primary family.
const familyReason = "no_ip_family"

// explainFamilies adds to a cluster's explanation what its IP families change. isLeftOut says that the cluster is out
// only because it lacks the primary family.
func (d *Decision) explainFamilies(cluster int, isLeftOut bool, x *Explained) {
	// familyPlan is where a family could send clients, and Plan is what its queries get. The secondary family is
	// withheld if only Plan is empty. It fails over if failed checks have moved its answers, and this cluster takes
	// over if it is in those answers.
	secondary := !d.primaryV6
	isWithheld := d.Plan(secondary).Empty() && !d.familyPlan(secondary).Empty()
	failsOver := !d.tunnelDecides() && d.failsOver(secondary)
	takesOver := failsOver && d.familyPlan(secondary).Verdicts[cluster].In
	records := ofFamily(secondary, "A", "AAAA")

	switch {
	case isLeftOut:
		x.Reason = familyReason
		x.Rule = "no usable " + ipfamily.Name(d.primaryV6) + " address"
		if takesOver {
			x.Rule += ", so in " + records + " and SRV records only"
		} else if d.clients.HaveBoth() {
			x.Rule += ", so in SRV records only"
		}
	case x.State == stateIn && isWithheld && d.familyPlan(secondary).Verdicts[cluster].Tier == locality.TierOut:
		x.Rule += fmt.Sprintf("; no usable %s address, so no %s records", ipfamily.Name(secondary), records)
	case x.State == stateIn && failsOver && d.Routes[cluster].failsIn(secondary):
		x.Rule += fmt.Sprintf("; no usable %s address, so not in %s records", ipfamily.Name(secondary), records)
	case x.State != stateIn && takesOver:
		x.Rule += "; takes over in " + records + " records"
	}

	if text, remedy := d.describeFamilyGap(cluster); text != "" {
		x.Problem = text + ": " + remedy
	}
}

// missingFamily returns a family that clients use, in which a selected cluster has no usable address. For a cluster
// behind the tunnel, the addresses that count are the service's virtual IPs.
func (d *Decision) missingFamily(cluster int) (v6, isMissing bool) {
	if !d.All.Verdicts[cluster].In || d.tunnelDecides() {
		return false, false
	}

	r := &d.Routes[cluster]
	if r.Reach == locality.ByTunnel {
		if !d.clients.HaveBoth() {
			return false, false // a virtual IP has the families of the cluster, or is on loopback
		}
		r = &d.virtual
	}

	for _, v6 := range []bool{ipv4, ipv6} {
		hasFailedOver := r.failsIn(v6) && d.failsOver(v6)
		isUsed := v6 == d.primaryV6 || hasFailedOver
		if d.clients == ipfamily.Mixed {
			isUsed = !d.familyPlan(v6).Empty() // a service need not have both families
		}
		if isUsed && !r.hasAddress(v6) {
			return v6, true
		}
	}
	return false, false
}

// describeFamilyGap says why a selected cluster does not get its share, and returns the remedy. Both are "" if it
// does. Together they fit MaxLine.
func (d *Decision) describeFamilyGap(cluster int) (text, remedy string) {
	v6, isMissing := d.missingFamily(cluster)
	if !isMissing {
		return "", ""
	}

	family := ipfamily.Name(v6)
	text = "it has no usable " + family + " address"
	remedy = "give it an " + family + " address, or export the service through the tunnel"
	if d.Routes[cluster].Reach == locality.ByService {
		remedy = "add " + family + " to the Service with ipFamilyPolicy"
	}
	hasFailed := d.Routes[cluster].failsIn(v6)
	if hasFailed {
		text = "no " + family + " address passes its health check"
		remedy = "check its gateway and the firewall"
	}

	switch {
	case !d.clients.HaveBoth():
		text += ", so " + family + "-only clients cannot reach it"
		remedy += ". If there are no such clients, set import.ipFamilies in watcher.yaml"
	case d.HasVirtualIP() && !d.virtual.hasAddress(!v6):
		text += ", and the virtual IP forwards only " + family
	case hasFailed:
		text += ", so clients that use " + family + " go to other clusters"
	default:
		text += ", and the selected clusters have no IP family in common, so DNS cannot keep their shares"
	}
	return text, remedy
}

// FamilyGaps finds the services in which a selected cluster lacks the IP family in which clients connect. Those
// clients go to other clusters if the service is misrouted, and get no address if it is unresolvable. FamilyGaps walks
// over the whole table.
func (d *Decider) FamilyGaps() (misrouted, unresolvable []Gap) {
	s := d.current()
	if s == nil {
		return nil, nil
	}

	clients := s.clientFamilies(s.viewer)
	d.source.Table.Scan(func(e *discovery.Entry) bool {
		if !s.mayHaveFamilyGap(clients, e) {
			return true
		}

		decision := d.Decide(e)
		for i, c := range e.Candidates {
			text, _ := decision.describeFamilyGap(i)
			if text == "" {
				continue
			}

			list := &misrouted
			if v6, _ := decision.missingFamily(i); decision.familyPlan(v6).Empty() {
				list = &unresolvable
			}
			if len(*list) < maxGaps {
				*list = append(*list, Gap{e.Key, c.Cluster, text})
			}
			break
		}
		return len(misrouted) < maxGaps
	})

	slices.SortFunc(misrouted, compareGaps)
	slices.SortFunc(unresolvable, compareGaps)
	return misrouted, unresolvable
}

// mayHaveFamilyGap rules out most services without the cost of a decision: first by their records, then by their paths.
func (s *state) mayHaveFamilyGap(clients ipfamily.Clients, e *discovery.Entry) bool {
	// A virtual IP with one family limits dual-stack clients to that family.
	if virtual := s.gateways.VirtualIPs(e.Key); clients.HaveBoth() && len(virtual) == 1 {
		clients = ofFamily(virtual[0].Is6(), ipfamily.IPv4, ipfamily.IPv6)
	}
	hasOneFamily := clients == ipfamily.IPv4 || clients == ipfamily.IPv6
	if !hasOneFamily && len(e.Candidates) == 1 {
		return false
	}

	// A reachable cluster can lack the clients' family only if it has the other. For dual-stack clients, the family
	// to test is IPv4: they have no gap while all clusters have it and pass their checks.
	v6 := clients == ipfamily.IPv6
	if !slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool { return s.mentionsFamily(c, !v6) }) {
		return false
	}

	var buffer [4]route.Path
	return slices.ContainsFunc(s.paths.Resolve(buffer[:0], e), func(p route.Path) bool {
		failsIPv6Clients := clients == ipfamily.Mixed && p.LacksFamily(ipv6)
		return p.HasFailedFamily || p.LacksFamily(v6) || failsIPv6Clients
	})
}

// mentionsFamily reports whether an export has any address of a family, whether or not clients can use it.
func (s *state) mentionsFamily(c discovery.Candidate, v6 bool) bool {
	isInFamily := func(addr netip.Addr) bool { return addr.Unmap().Is6() == v6 }
	for _, g := range s.paths.Classify(c).Gateways {
		resolved, _ := s.gateways.Host(c.Cluster, g.Hostname)
		if slices.ContainsFunc(g.Addresses, isInFamily) || slices.ContainsFunc(resolved, isInFamily) {
			return true
		}
	}
	return slices.ContainsFunc(c.Service.ClusterIPs, isInFamily) ||
		slices.ContainsFunc(c.Service.Endpoints, func(e discovery.Endpoint) bool { return isInFamily(e.Addr) })
}
