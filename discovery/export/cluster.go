package export

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sort"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
)

// Networks aggregates prefixes: masked, sorted, none inside another, and adjacent halves merged. Thousands of per-node Pod CIDRs become a
// few.
func Networks(all []netip.Prefix) []netip.Prefix {
	var sorted, out []netip.Prefix
	for _, p := range all {
		if p.IsValid() {
			sorted = append(sorted, p.Masked())
		}
	}
	slices.SortFunc(sorted, netip.Prefix.Compare)
	for _, p := range sorted {
		if n := len(out); n > 0 && out[n-1].Overlaps(p) { // sorted: the one before is the wider
			continue
		}
		out = append(out, p)
		for n := len(out); n > 1; n = len(out) {
			low, high := out[n-2], out[n-1]
			if low.Bits() != high.Bits() || low.Bits() == 0 || !widened(low).Contains(high.Addr()) {
				break
			}
			out = append(out[:n-2], widened(low))
		}
	}
	return out
}

// widened returns the prefix that has twice as many addresses.
func widened(p netip.Prefix) netip.Prefix { return netip.PrefixFrom(p.Addr(), p.Bits()-1).Masked() }

// Cover returns at most limit prefixes (two or more) that contain all the given ones. While there are too many, it widens the longest
// prefixes of the address family that has more, so the result may contain additional addresses.
func Cover(all []netip.Prefix, limit int) []netip.Prefix {
	for all = Networks(all); len(all) > limit; all = Networks(all) {
		v4 := sort.Search(len(all), func(i int) bool { return all[i].Addr().Is6() }) // IPv4 comes first
		larger := all[:v4]
		if 2*v4 < len(all) {
			larger = all[v4:]
		}
		narrowest := slices.MaxFunc(larger, func(x, y netip.Prefix) int { return cmp.Compare(x.Bits(), y.Bits()) }).Bits()
		for i, p := range larger {
			if p.Bits() == narrowest {
				larger[i] = widened(p)
			}
		}
	}
	return all
}

// PodNetworks returns the aggregated Pod CIDRs of the nodes. It is empty if the network plugin does its own IPAM.
func PodNetworks(nodes []*corev1.Node) []netip.Prefix {
	var all []netip.Prefix
	for _, node := range nodes {
		if node != nil {
			all = append(all, ParsePrefixes(node.Spec.PodCIDRs)...)
		}
	}
	return Networks(all)
}

// ParsePrefixes parses CIDRs and skips invalid ones.
func ParsePrefixes(texts []string) []netip.Prefix {
	var out []netip.Prefix
	for _, text := range texts {
		if p, err := netip.ParsePrefix(text); err == nil {
			out = append(out, p)
		}
	}
	return out
}

// ClusterLocality derives where a cluster runs from the topology labels of its nodes: the commonest region (of equals the first by
// name), and the zone only if all nodes that name one name the same, as a cluster that spans zones is not in any of them. The zero
// Locality when no node names a region.
func ClusterLocality(nodes []*corev1.Node) (out discovery.Locality) {
	regions, zones := map[string]int{}, map[string]int{}
	for _, node := range nodes {
		if node != nil {
			regions[labelValue(node.Labels[corev1.LabelTopologyRegion])]++
			zones[labelValue(node.Labels[corev1.LabelTopologyZone])]++
		}
	}
	delete(regions, "")
	delete(zones, "")
	out.Region = commonest(regions, "", cmp.Compare)
	if len(regions) == 1 && len(zones) == 1 {
		out.Zone = slices.Collect(maps.Keys(zones))[0]
	}
	return out
}

// commonest returns the key with the highest count, of equals the lowest, or none if there is no key.
func commonest[K comparable](counts map[K]int, none K, compare func(x, y K) int) K {
	if len(counts) == 0 {
		return none
	}
	return slices.MinFunc(slices.Collect(maps.Keys(counts)), func(x, y K) int { return cmp.Or(counts[y]-counts[x], compare(x, y)) })
}
