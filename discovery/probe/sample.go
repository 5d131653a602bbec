package probe

import (
	"cmp"
	"hash/maphash"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// On a shared network, clients connect to a remote cluster's endpoints without a gateway. That cluster reports their
// readiness, but cannot report its own loss. So the prober checks a sample: a few endpoints and the gossip addresses.
// If these endpoints are silent, it checks some more, the spares.

const (
	// fewEndpoints is how many endpoints of each IP family are always checked.
	fewEndpoints = 3
	// maxEndpoints is their number with the spares. If two thirds of a cluster's endpoints are dead, the chance
	// that 16 random ones are all dead is 1 in 650. The sample is also spread over the zones.
	maxEndpoints = 16
	// maxGossipAddresses is more than the watchers of a cluster usually have.
	maxGossipAddresses = 4
)

// sampleSeed orders the endpoints, so that the same ones are sampled while others come and go.
var sampleSeed = maphash.MakeSeed()

// endpoint is a candidate for the sample.
type endpoint struct {
	at              netip.AddrPort
	namespace, zone string
	isTCP           bool
	hash            uint64
	position        int // how many endpoints of its namespace, zone and IP family come before it
}

// appendEndpoints adds the ready endpoints of a service. Those without a TCP port refuse the check, which is a reply too.
func appendEndpoints(all []endpoint, s *discovery.Service, isUsable func(netip.Addr) bool) []endpoint {
	if len(s.Ports) == 0 {
		return all
	}

	firstTCP := slices.IndexFunc(s.Ports, func(p discovery.Port) bool { return p.Protocol == discovery.TCP && !p.Metrics() })
	port := s.Ports[max(firstTCP, 0)] // or else the first port
	for _, e := range s.Endpoints {
		if e.Ready && isUsable(e.Addr) {
			all = append(all, endpoint{
				at:        netip.AddrPortFrom(e.Addr.Unmap(), port.Port),
				namespace: s.Namespace,
				zone:      e.Zone,
				isTCP:     port.Protocol == discovery.TCP,
				hash:      maphash.Comparable(sampleSeed, e.Addr),
			})
		}
	}
	return all
}

// sampleEndpoints selects endpoints across namespaces and zones.
func sampleEndpoints(cluster string, all []endpoint) (sample []wantedTarget) {
	// Shuffle the endpoints repeatably, with TCP ports first, and drop repeated addresses.
	slices.SortFunc(all, func(x, y endpoint) int {
		return cmp.Or(compareBools(y.isTCP, x.isTCP), cmp.Compare(x.hash, y.hash), x.at.Compare(y.at))
	})
	all = slices.CompactFunc(all, func(x, y endpoint) bool { return x.at.Addr() == y.at.Addr() })

	// Put one endpoint of each namespace and zone before the second of any.
	type stratum struct {
		namespace, zone string
		isIPv6          bool
	}
	counts := map[stratum]int{}
	for i, e := range all {
		in := stratum{e.namespace, e.zone, e.at.Addr().Is6()}
		all[i].position = counts[in]
		counts[in]++
	}
	slices.SortStableFunc(all, func(x, y endpoint) int { return cmp.Compare(x.position, y.position) })

	sampled := map[int]int{} // by IP family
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

// dropUnneededSamples removes the spares from a group's targets unless it needs them now, and records that choice.
func (g *group) dropUnneededSamples(targets []wantedTarget) []wantedTarget {
	g.usesSpares = g.needsSpares()
	if g.usesSpares {
		return targets
	}
	return slices.DeleteFunc(targets, func(t wantedTarget) bool { return t.origin.Role == pathhealth.SpareEndpoint })
}

// needsSpares reports whether, of the few endpoints that are always checked, some are silent and none replies.
func (g *group) needsSpares() bool {
	isAnySilent := false
	for _, probe := range g.probes {
		if probe.observed.Role == pathhealth.Endpoint {
			if probe.isPassing {
				return false
			}
			isAnySilent = isAnySilent || probe.silences > 0
		}
	}
	return isAnySilent
}

// forSample returns a result as it counts for a sample. Any reply passes, even a refusal, and nothing reads the RTT.
func (r result) forSample() result {
	if r.localError {
		return r
	}

	r.rtt = 0
	if !r.silent {
		r.problem = ""
	}
	return r
}
