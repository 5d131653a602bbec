package export

import (
	"cmp"
	"hash/crc32"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

// Remote clusters reject a record of more than 16 KiB, and a rejected cluster record takes all its gateway sets with it, so sizes are
// limited here. They are upper bounds of the protobuf encoding: a string adds a tag and a 2-byte length, and a number takes 5 bytes.
const (
	maxRecordBytes = 16 << 10
	// maxGatewayBytes is for a service's own gateways: 64 with an address of each family take 3,700.
	maxGatewayBytes = 4 << 10
	// maxSetBytes is for all gateway sets of a cluster together. The other fields of its
	// record take less than 3,100, CIDRs included.
	maxSetBytes = 12 << 10
	// maxEndpointBytes leaves space for the other fields of a record. 250 IPv4 endpoints with names like "orders-12" and "us-west1-a" take
	// 9,500.
	maxEndpointBytes = 10 << 10
)

func stringBytes(texts ...string) (n int) {
	for _, s := range texts {
		n += 3 + len(s)
	}
	return n
}

func addressBytes(addrs []netip.Addr) (n int) {
	for _, a := range addrs {
		n += 2 + a.BitLen()/8
	}
	return n
}

func gatewayBytes(gateways ...discovery.Gateway) (n int) {
	for i := range gateways {
		n += 15 + stringBytes(gateways[i].Hostname, gateways[i].Zone) + addressBytes(gateways[i].Addresses)
	}
	return n
}

func endpointBytes(endpoints ...discovery.Endpoint) (n int) {
	for i := range endpoints {
		n += 11 + endpoints[i].Addr.BitLen()/8 + len(endpoints[i].Hostname) + len(endpoints[i].Zone)
		if endpoints[i].NotServing {
			n += 2
		}
	}
	return n
}

func podGroupBytes(g discovery.PodGroup) int { return 6 + 3*len(g.Ports) + addressBytes(g.Addrs) }

func serviceBytes(s *discovery.Service) int {
	n := 27 + stringBytes(s.Namespace, s.Name, s.GatewaySet) + stringBytes(s.Aliases...) + addressBytes(s.ClusterIPs)
	if len(s.Clients) > 0 {
		n += 27 + 2*stringBytes(s.Clients...) // in two lists, with their flags
	}
	for i := range s.Ports {
		n += 14 + stringBytes(s.Ports[i].Name, s.Ports[i].AppProtocol)
	}
	if m := s.Imported; m != nil {
		n += 15 + stringBytes(m.TrafficDistribution)
		for _, list := range []map[string]string{m.Labels, m.Annotations} {
			for key, value := range list {
				n += 3 + stringBytes(key, value)
			}
		}
	}
	if s.ProxyNoTLVs {
		n += 3
	}
	if s.PerRequest {
		n += 3
	}
	if s.Pods != nil {
		n += 4
		for _, g := range s.Pods.Groups {
			n += podGroupBytes(g)
		}
	}
	for i := range s.Counts {
		n += 17 + stringBytes(s.Counts[i].Zone)
	}
	return n + gatewayBytes(s.Gateways...) + endpointBytes(s.Endpoints...)
}

// fitRecord drops the endpoints that exceed the size limit. It returns why the record still can't be published, or "".
func fitRecord(out *discovery.Service, r *report) string {
	if err := out.Validate(); err != nil {
		r.problem("%v", err)
		return ReasonBeyondBounds
	}
	if over := serviceBytes(out) - maxRecordBytes; over > 0 { // endpoints can be dropped, aliases and ports can't
		out.Endpoints = selectEndpoints(out.Endpoints, endpointBytes(out.Endpoints...)-over)
	}
	if n := serviceBytes(out); n > maxRecordBytes {
		r.problem("the record takes up to %d bytes, at most %d are allowed: remove some aliases or ports", n, maxRecordBytes)
		return ReasonBeyondBounds
	}
	return ""
}

// Roomy reports whether a cluster's record is certain to be within the size limit.
func Roomy(c *discovery.Cluster) bool {
	n := stringBytes(c.Name, c.UID, c.Network, c.Locality.String()) + 6
	for _, p := range slices.Concat(c.PodCIDRs, c.ServiceCIDRs) {
		n += 3 + p.Addr().BitLen()/8
	}
	for _, set := range c.GatewaySets {
		n += 3 + stringBytes(set.Name) + gatewayBytes(set.Gateways...)
	}
	return n <= maxRecordBytes
}

// gatewaysWithin returns the first gateways that fit.
func gatewaysWithin(maxBytes int, gateways []discovery.Gateway) []discovery.Gateway {
	for i := range gateways {
		if maxBytes -= gatewayBytes(gateways[i]); maxBytes < 0 {
			return slices.Clone(gateways[:i])
		}
	}
	return gateways
}

// overflowMembers returns all endpoints of a headless Service if they don't fit into its record, else nil.
func overflowMembers(record *discovery.Service, endpoints []endpoint) []discovery.Endpoint {
	if record.Kind == discovery.KindHeadless && len(record.Endpoints) != len(endpoints) {
		if all := endpointsWithIP(endpoints, record.Kind); len(record.Endpoints) < len(all) {
			return all
		}
	}
	return nil
}

// endpointsWithIP returns the endpoints that have an address. Host names are for headless services, where each Pod has a name.
func endpointsWithIP(endpoints []endpoint, kind discovery.Kind) []discovery.Endpoint {
	picked := slices.Grow([]discovery.Endpoint(nil), len(endpoints))
	for _, e := range endpoints {
		if kind != discovery.KindHeadless {
			e.Hostname = ""
		}
		if e.host == "" {
			picked = append(picked, e.Endpoint)
		}
	}
	return picked
}

// selectEndpoints returns as many endpoints as fit, sorted by address. It prefers ready ones, then selects by a hash of the address, so
// that all zones are represented and adding or removing an endpoint displaces at most one other.
func selectEndpoints(all []discovery.Endpoint, maxBytes int) []discovery.Endpoint {
	if len(all) <= discovery.MaxEndpoints && endpointBytes(all...) <= maxBytes {
		return slices.Clip(all)
	}
	hash := func(e discovery.Endpoint) uint32 { return crc32.ChecksumIEEE(e.Addr.AsSlice()) }
	slices.SortFunc(all, func(x, y discovery.Endpoint) int {
		return cmp.Or(trueFirst(x.Ready, y.Ready), cmp.Compare(hash(x), hash(y)), x.Addr.Compare(y.Addr))
	})
	n := 0
	for ; n < min(len(all), discovery.MaxEndpoints) && maxBytes >= endpointBytes(all[n]); n++ {
		maxBytes -= endpointBytes(all[n])
	}
	all = slices.Clone(all[:n]) // don't retain an array that may be 100 times as long
	slices.SortFunc(all, func(x, y discovery.Endpoint) int { return x.Addr.Compare(y.Addr) })
	return all
}
