package export

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
)

// endpoint is one address behind the Service.
type endpoint struct {
	discovery.Endpoint
	node   string            // that hosts it
	host   string            // of a ServiceEntry, instead of Addr
	weight uint32            // of a ServiceEntry; 0: not set
	labels map[string]string // of a ServiceEntry
	down   bool              // found by a check
}

// remoteMarkers are the labels and annotations of Services and EndpointSlices that other tools mirror from a remote cluster.
var remoteMarkers = []string{
	"multicluster.kubernetes.io/source-cluster", // KEP-1645: Cilium, Submariner and others
	"endpointslice.karmada.io/provision-cluster",
	"mirror.linkerd.io/mirrored-service",
}

// isMirrored reports whether an object is mirrored from a remote cluster.
func isMirrored(o metav1.Object) bool {
	return slices.ContainsFunc(remoteMarkers, func(mark string) bool {
		_, label := o.GetLabels()[mark]
		_, annotation := o.GetAnnotations()[mark]
		return label || annotation
	})
}

// localSlices returns the EndpointSlices with local endpoints. Kubernetes copies the labels of a Service to its EndpointSlices, so for a
// mirrored Service all of them count.
func localSlices(svc *corev1.Service, all []*discoveryv1.EndpointSlice) []*discoveryv1.EndpointSlice {
	return slices.DeleteFunc(slices.Clone(all), func(s *discoveryv1.EndpointSlice) bool {
		return s == nil || IsImportSlice(s) || isMirrored(s) && !isMirrored(svc)
	})
}

// clusterIPs are the virtual addresses, the primary one first.
func (in *serviceState) clusterIPs(kind discovery.Kind, r *report) []netip.Addr {
	if kind != discovery.KindClusterIP {
		return nil
	}
	spec := &in.Service.Spec
	texts := spec.ClusterIPs
	if len(texts) == 0 && spec.ClusterIP != "" {
		texts = []string{spec.ClusterIP}
	}
	var out []netip.Addr
	for _, text := range texts {
		a, err := netip.ParseAddr(text)
		if err != nil || !isUnicast(a) {
			r.problem("cluster IP %.80q is not a unicast address", word(text))
			continue
		}
		if a = a.Unmap(); len(out) < discovery.MaxAddresses && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	if len(out) == 0 && !in.Opts.Folder {
		r.problem("no cluster IP")
	}
	return out
}

// isUnicast reports whether discovery accepts an address. It unmaps IPv4 first, because netip says
// that ::ffff:0.0.0.0 is not unspecified.
func isUnicast(a netip.Addr) bool {
	a = a.Unmap()
	return a.Zone() == "" && !a.IsUnspecified() && !a.IsMulticast()
}

// readEndpoints returns the endpoints of all slices, deduplicated and sorted by address, and whether terminating ones were skipped. They
// are skipped so that a rolling update or a scale-down does not look like a partial outage. An endpoint that moves between slices is
// briefly in both, possibly with a stale state, so ready wins.
func (in *serviceState) readEndpoints(r *report) (out []endpoint, terminating bool) {
	if in.entry != nil { // it has no slices
		out = in.entry.endpoints
	}
	evenNotReady := in.Service.Spec.PublishNotReadyAddresses
	for _, slice := range in.Slices {
		if slice.AddressType == discoveryv1.AddressTypeFQDN {
			r.problem("EndpointSlice %s is not used, it has addressType FQDN: use IP addresses", slice.Name)
			continue
		}
		out = slices.Grow(out, len(slice.Endpoints))
		for i := range slice.Endpoints {
			e := &slice.Endpoints[i]
			if len(e.Addresses) == 0 {
				continue
			}
			if deref(e.Conditions.Terminating, false) && !evenNotReady {
				terminating = true
				continue
			}
			// The API defines only the first address, and kube-proxy ignores the others.
			a, err := netip.ParseAddr(e.Addresses[0])
			if err != nil || !isUnicast(a) {
				r.problem("endpoint address %.80q is not a unicast address", word(e.Addresses[0]))
				continue
			}
			read := endpoint{node: deref(e.NodeName, "")}
			read.Addr, read.Zone = a.Unmap(), labelValue(deref(e.Zone, ""))
			read.Ready = evenNotReady || deref(e.Conditions.Ready, true) // the API says that nil means ready
			read.NotServing = evenNotReady && (!deref(e.Conditions.Serving, deref(e.Conditions.Ready, true)) || deref(e.Conditions.Terminating, false))
			if host := deref(e.Hostname, ""); host != "" && discovery.ValidLabel(host) == nil {
				read.Hostname = host
			}
			out = append(out, read)
		}
	}
	slices.SortFunc(out, func(x, y endpoint) int {
		if c := x.Addr.Compare(y.Addr); c != 0 {
			return c
		}
		// Any fixed order will do for the rest; the fuller entry first.
		return cmp.Or(strings.Compare(x.host, y.host), trueFirst(x.Ready, y.Ready), trueFirst(y.NotServing, x.NotServing), strings.Compare(y.node, x.node),
			strings.Compare(y.Zone, x.Zone), strings.Compare(y.Hostname, x.Hostname), cmp.Compare(y.weight, x.weight))
	})
	return slices.CompactFunc(out, func(x, y endpoint) bool { return x.Addr == y.Addr && x.host == y.host }), terminating
}

// trueFirst compares two flags: true comes before false.
func trueFirst(x, y bool) int {
	switch {
	case x == y:
		return 0
	case x:
		return -1
	}
	return 1
}

// countZones counts endpoints per zone, ordered by zone. A Pod of a dual-stack Service has an endpoint per address family; counted
// twice it would draw twice the traffic of another cluster's, so the family that shows more counts. If all endpoints are
// terminating, there is a single count of 0/0, so that a scale-down to zero differs from endpoints that have vanished. Unschedulable
// Pods have no zone.
func countZones(endpoints []endpoint, unschedulable int, terminating bool) []discovery.ZoneCount {
	if len(endpoints)+unschedulable == 0 && terminating {
		return []discovery.ZoneCount{{}}
	}
	zones := map[string][2]discovery.ZoneCount{} // for IPv4 and IPv6
	if unschedulable > 0 {
		zones[""] = [2]discovery.ZoneCount{{Total: uint32(unschedulable)}, {Total: uint32(unschedulable)}}
	}
	for _, e := range endpoints {
		zone, family := zones[e.Zone], 0
		if e.Addr.Is6() {
			family = 1
		}
		zone[family].Total++
		if e.Ready {
			zone[family].Ready++
		}
		if e.NotServing {
			zone[family].NotServing++
		}
		zones[e.Zone] = zone
	}
	var out []discovery.ZoneCount
	for name, of := range zones {
		larger := func(x, y uint32) uint32 { return min(max(x, y), discovery.MaxCount) }
		ready, serving := larger(of[0].Ready, of[1].Ready), larger(of[0].Ready-of[0].NotServing, of[1].Ready-of[1].NotServing)
		out = append(out, discovery.ZoneCount{Zone: name, Ready: ready, Total: larger(of[0].Total, of[1].Total), NotServing: ready - serving})
	}
	slices.SortFunc(out, func(x, y discovery.ZoneCount) int { return strings.Compare(x.Zone, y.Zone) })
	return out
}

// labelValue is the text if it is a Kubernetes label value, else "".
func labelValue(text string) string {
	if discovery.ValidLabelValue(text) != nil {
		return ""
	}
	return text
}

// Owner is the Service that a slice belongs to; name is "" when it belongs to none.
func Owner(slice *discoveryv1.EndpointSlice) (namespace, name string) {
	return slice.Namespace, slice.Labels[discoveryv1.LabelServiceName]
}

// listsPods reports whether a slice refers to Pods. An operator such as Patroni writes those for a Service without a selector.
func listsPods(slice *discoveryv1.EndpointSlice) bool {
	isPod := func(e discoveryv1.Endpoint) bool { return e.TargetRef != nil && e.TargetRef.Kind == "Pod" }
	return slices.ContainsFunc(slice.Endpoints, isPod)
}

// withoutTargets copies endpoints without their references, of which the cache has only the kind.
func withoutTargets(endpoints []discoveryv1.Endpoint) []discoveryv1.Endpoint {
	out := slices.Clone(endpoints)
	for i := range out {
		out[i].TargetRef = nil
	}
	return out
}
