package discovery

import (
	"fmt"
	"net/netip"
	"slices"
)

// Remote clusters can publish any address. This file decides which are safe to serve or dial, and finds CIDR overlaps.

// metadataAddrs are the cloud metadata endpoints that are not link-local like 169.254.169.254. They hand out
// credentials to any local process.
var metadataAddrs = []netip.Addr{
	netip.MustParseAddr("fd00:ec2::254"),   // AWS
	netip.MustParseAddr("fd20:ce::254"),    // Google Cloud
	netip.MustParseAddr("168.63.129.16"),   // Azure's wire server
	netip.MustParseAddr("100.100.100.200"), // Alibaba Cloud
	netip.MustParseAddr("192.0.0.192"),     // Oracle Cloud
}

// ipv4Embeddings are the /96 prefixes whose addresses are translated to the IPv4 address in their last 32 bits.
var ipv4Embeddings = []netip.Prefix{
	netip.MustParsePrefix("::/96"),           // IPv4-compatible (RFC 4291 section 2.5.5.1)
	netip.MustParsePrefix("64:ff9b::/96"),    // NAT64 (RFC 6052)
	netip.MustParsePrefix("::ffff:0:0:0/96"), // SIIT's IPv4-translated (RFC 2765)
}

// Destination returns the IPv4 address embedded in an IPv6 address, or else the address itself.
func Destination(a netip.Addr) netip.Addr {
	a = a.Unmap()
	if a.Is4() || a.IsLoopback() || !AnyContains(ipv4Embeddings, a) { // ::1 is inside ::/96
		return a
	}
	b := a.As16()
	return netip.AddrFrom4([4]byte(b[12:]))
}

// AnyContains reports whether an address is in one of the prefixes.
func AnyContains(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// Fit reports whether an address from a remote cluster is safe to serve or dial. It rejects addresses that point to
// the client's own host. With those, a hostile cluster or the owner of a gateway's host name could direct requests to
// loopback or to the cloud's metadata service.
func Fit(a netip.Addr) bool {
	a = Destination(a)
	return !a.IsLoopback() && !a.IsLinkLocalUnicast() && !a.IsUnspecified() && !a.IsMulticast() &&
		!slices.Contains(metadataAddrs, a)
}

// carrierGradeNAT is the address range of RFC 6598, which clouds use for Pods.
var carrierGradeNAT = netip.MustParsePrefix("100.64.0.0/10")

// IsPrivate reports whether an address is for use inside one network, so that the Internet cannot reach it.
func IsPrivate(a netip.Addr) bool { return inPrivateRange(Destination(a)) }

func inPrivateRange(a netip.Addr) bool {
	return a.IsPrivate() || carrierGradeNAT.Contains(a)
}

// FitFrom returns a filter for the remote gateway and endpoint addresses that a cluster may use. In addition to Fit,
// it rejects the cluster's own Pod and Service CIDRs, where a hostile cluster could otherwise send clients.
//
// Clusters with gateways on loopback, as in the demo, may use the loopback addresses of
// others. Only the cluster's own record decides that. own is nil for a viewer in no cluster.
func FitFrom(own *Cluster) func(netip.Addr) bool {
	if own == nil {
		return Fit
	}

	allowsLoopback := own.isOnLoopback()
	return func(a netip.Addr) bool {
		destination := Destination(a)
		if AnyContains(own.PodCIDRs, destination) || AnyContains(own.ServiceCIDRs, destination) {
			return false
		}
		if allowsLoopback && a.Unmap().IsLoopback() {
			return true
		}
		return Fit(a)
	}
}

// isOnLoopback reports whether the cluster's tunnel, a relay or a gateway set has a loopback address.
func (c *Cluster) isOnLoopback() bool {
	gatewayOnLoopback := func(g Gateway) bool { return slices.ContainsFunc(g.Addresses, netip.Addr.IsLoopback) }
	setOnLoopback := func(s GatewaySet) bool { return slices.ContainsFunc(s.Gateways, gatewayOnLoopback) }
	relayOnLoopback := func(r Relay) bool {
		addr, _ := netip.ParseAddrPort(r.Address) // a host name gives the zero value
		return addr.Addr().IsLoopback()
	}

	return slices.ContainsFunc(c.Tunnel, gatewayOnLoopback) ||
		slices.ContainsFunc(c.Via, relayOnLoopback) ||
		slices.ContainsFunc(c.GatewaySets, setOnLoopback)
}

// Overlapping returns a cluster's network, and the other clusters there that use
// its addresses, each with the overlapping CIDR, as in "east (10.1.0.0/16)". all must be sorted by name, and so is
// the result.
//
// Clients on a shared network connect directly to remote Pods, never to remote ClusterIPs. So a Pod CIDR must not
// overlap another cluster's Pod or Service CIDR, while Service CIDRs may overlap each other.
func Overlapping(cluster string, all []*Cluster) (network string, others []string) {
	own := FindCluster(all, cluster)
	if own == nil {
		return "", nil
	}

	for _, c := range all {
		if c == own || !c.SharesNetwork(own.Network) {
			continue
		}

		overlap, found := firstOverlap(c.PodCIDRs, slices.Concat(own.PodCIDRs, own.ServiceCIDRs))
		if !found {
			overlap, found = firstOverlap(c.ServiceCIDRs, own.PodCIDRs)
		}
		if found {
			others = append(others, fmt.Sprintf("%s (%s)", c.Name, overlap.Masked()))
		}
	}
	return own.Network, others
}

// firstOverlap returns the first prefix that overlaps with one of the others.
func firstOverlap(prefixes, others []netip.Prefix) (overlap netip.Prefix, found bool) {
	for _, p := range prefixes {
		if slices.ContainsFunc(others, p.Overlaps) {
			return p, true
		}
	}
	return netip.Prefix{}, false
}
