package export

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// This file applies the source ranges of `expose` to both IP families. kube-proxy reads each family's ranges by themselves, and admits
// all clients of a family without any.

// noClients has a range for each family that admits no client.
var noClients = map[corev1.IPFamily]string{corev1.IPv4Protocol: "0.0.0.0/32", corev1.IPv6Protocol: "::/128"}

// familyOf returns the IP family of an address or a CIDR.
func familyOf(text string) corev1.IPFamily {
	if strings.Contains(text, ":") {
		return corev1.IPv6Protocol
	}
	return corev1.IPv4Protocol
}

// isClosed reports whether there are source ranges, but none in a family.
func isClosed(ranges []string, family corev1.IPFamily) bool {
	return len(ranges) > 0 && !slices.ContainsFunc(ranges, func(cidr string) bool { return familyOf(cidr) == family })
}

// sourceRanges returns those of a created Service, with a range without clients for each of its families that has none.
func (in *serviceState) sourceRanges(created *corev1.Service) []string {
	families := slices.Clone(created.Spec.IPFamilies)
	if len(families) == 0 { // the API server chooses them, and only those with endpoints matter
		for _, slice := range in.Slices {
			families = append(families, corev1.IPFamily(slice.AddressType))
		}
	}

	ranges := slices.Clone(in.Opts.Expose.SourceRanges)
	for _, family := range []corev1.IPFamily{corev1.IPv4Protocol, corev1.IPv6Protocol} {
		if slices.Contains(families, family) && isClosed(ranges, family) {
			ranges = append(ranges, noClients[family])
		}
	}

	// `connect` lists both families for such a cluster, and some clouds refuse the one that a load balancer lacks.
	if in.CommonFamily != "" && len(created.Spec.IPFamilies) == 1 {
		ranges = slices.DeleteFunc(ranges, func(cidr string) bool { return familyOf(cidr) != created.Spec.IPFamilies[0] })
	}
	return ranges
}

// withoutClosedAddresses omits the addresses of a created load balancer that admit no client. If no other would remain, they stay, so that
// their health checks report the fault.
func withoutClosedAddresses(created *corev1.Service) *corev1.Service {
	open := slices.DeleteFunc(slices.Clone(created.Status.LoadBalancer.Ingress), func(point corev1.LoadBalancerIngress) bool {
		return point.IP != "" && slices.Contains(created.Spec.LoadBalancerSourceRanges, noClients[familyOf(point.IP)])
	})
	if len(open) == 0 {
		return created
	}

	reduced := *created
	reduced.Status.LoadBalancer.Ingress = open
	return &reduced
}
