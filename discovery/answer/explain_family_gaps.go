package answer

import (
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/ipfamily"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// A service has a family gap if a selected cluster has no usable address in an IP family that clients use. This file
// finds such services for `isthmus status`.

// FamilyGaps finds the services in which a selected cluster lacks the IP family in which clients connect. If another
// cluster has that family, the clients go there, and the service is misrouted. Otherwise they get no address, and it is
// unresolvable. FamilyGaps walks over the whole table.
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
			missing, isMissing := decision.missingFamily(i)
			if !isMissing {
				continue
			}

			text, _ := decision.describeFamilyGap(i, missing)
			gap := Gap{Service: e.Key, Cluster: c.Cluster, Text: text}
			hasAlternative := !decision.planWithin(missing).Empty()
			if hasAlternative {
				misrouted = append(misrouted, gap)
			} else if len(unresolvable) < maxGaps {
				unresolvable = append(unresolvable, gap)
			}
			break // report each service once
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
		clients = ofFamily(familyOf(virtual[0]), ipfamily.IPv4, ipfamily.IPv6)
	}
	hasOneFamily := clients == ipfamily.IPv4 || clients == ipfamily.IPv6
	if !hasOneFamily && len(e.Candidates) == 1 {
		return false // clients use whichever family the only cluster has
	}

	// IPv4 is enough for dual-stack clients: they have no gap while all clusters have it and pass their checks.
	needed := ipv4
	if clients == ipfamily.IPv6 {
		needed = ipv6
	}

	// A reachable cluster has some address, so it can lack the needed family only if it has the other.
	hasOtherFamily := func(c discovery.Candidate) bool { return s.publishesFamily(c, needed.other()) }
	if !slices.ContainsFunc(e.Candidates, hasOtherFamily) {
		return false
	}

	var buffer [4]route.Path
	return slices.ContainsFunc(s.paths.Resolve(buffer[:0], e), func(p route.Path) bool {
		// Mixed means that some clients have only IPv4 and others only IPv6, so both are needed.
		failsIPv6Clients := clients == ipfamily.Mixed && p.LacksFamily(bool(ipv6))
		return p.HasFailedFamily || p.LacksFamily(bool(needed)) || failsIPv6Clients
	})
}

// publishesFamily reports whether an export has any address of a family, whether or not clients can use it.
func (s *state) publishesFamily(c discovery.Candidate, f family) bool {
	isInFamily := func(addr netip.Addr) bool { return familyOf(addr.Unmap()) == f }
	for _, g := range s.paths.Classify(c).Gateways {
		resolved, _ := s.gateways.Host(c.Cluster, g.Hostname)
		if slices.ContainsFunc(g.Addresses, isInFamily) || slices.ContainsFunc(resolved, isInFamily) {
			return true
		}
	}
	return slices.ContainsFunc(c.Service.ClusterIPs, isInFamily) ||
		slices.ContainsFunc(c.Service.Endpoints, func(e discovery.Endpoint) bool { return isInFamily(e.Addr) })
}
