package probe

import (
	"cmp"
	"hash/maphash"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// On a shared network, clients connect to endpoints, which their own cluster checks. A sample shows whether that cluster is there.

const (
	// fewEndpoints of each IP family are always checked, and maxEndpoints before a verdict. If a third of a cluster is left, 16
	// random ones miss it once in 650 times, and they come from all zones.
	fewEndpoints, maxEndpoints = 3, 16
	// maxGossipAddresses is more than the watchers of a cluster usually have.
	maxGossipAddresses = 4
)

// sampleSeed orders the endpoints, so that a sample stays while others come and go.
var sampleSeed = maphash.MakeSeed()

// endpoint is a candidate for the sample.
type endpoint struct {
	at              netip.AddrPort
	namespace, zone string
	isTCP           bool
	hash            uint64
	rank            int // how many of its namespace and zone come before it
}

// appendEndpoints adds the ready endpoints of a service. Those without a TCP port refuse the check, which is a reply too.
func appendEndpoints(all []endpoint, s *discovery.Service, fit func(netip.Addr) bool) []endpoint {
	if len(s.Ports) == 0 {
		return all
	}

	first := slices.IndexFunc(s.Ports, func(p discovery.Port) bool { return p.Protocol == discovery.TCP && !p.Metrics() })
	port := s.Ports[max(first, 0)]
	for _, e := range s.Endpoints {
		if e.Ready && fit(e.Addr) {
			all = append(all, endpoint{
				at: netip.AddrPortFrom(e.Addr.Unmap(), port.Port), namespace: s.Namespace, zone: e.Zone,
				isTCP: port.Protocol == discovery.TCP, hash: maphash.Comparable(sampleSeed, e.Addr),
			})
		}
	}
	return all
}

// sampleEndpoints selects endpoints across namespaces and zones.
func sampleEndpoints(cluster string, all []endpoint) (sample []wantedTarget) {
	slices.SortFunc(all, func(x, y endpoint) int {
		return cmp.Or(compareBools(y.isTCP, x.isTCP), cmp.Compare(x.hash, y.hash), x.at.Compare(y.at))
	})
	all = slices.CompactFunc(all, func(x, y endpoint) bool { return x.at.Addr() == y.at.Addr() })

	type stratum struct {
		namespace, zone string
		isIPv6          bool
	}
	counts := map[stratum]int{}
	for i, e := range all {
		in := stratum{e.namespace, e.zone, e.at.Addr().Is6()}
		all[i].rank = counts[in]
		counts[in]++
	}
	slices.SortStableFunc(all, func(x, y endpoint) int { return cmp.Compare(x.rank, y.rank) })

	sampled := map[int]int{} // by the length of the address
	for _, e := range all {
		family := e.at.Addr().BitLen()
		switch {
		case sampled[family] < fewEndpoints:
			sample = append(sample, sampleTarget(cluster, e.at, pathhealth.Endpoint))
		case sampled[family] < maxEndpoints:
			sample = append(sample, sampleTarget(cluster, e.at, pathhealth.SpareEndpoint))
		}
		sampled[family]++
	}
	return sample
}

func sampleTarget(cluster string, at netip.AddrPort, role pathhealth.Role) wantedTarget {
	target := &Target{Cluster: cluster, Addr: at.Addr(), Port: at.Port(), Check: discovery.CheckTCP}
	return wantedTarget{target, &pathhealth.Origin{Role: role, Owner: pathhealth.Operator}}
}
