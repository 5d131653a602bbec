package export

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
)

// This file supports the Multi-Cluster Services API (KEP-1645). It reads the fields that remote clusters copy from a
// Service's record into their ServiceImports, and finds conflicts between the clusters that export one name.

// importedFields returns the fields that ServiceImports copy from the Service and its ServiceExport, or nil if all have
// their defaults.
func (in *serviceState) importedFields(r *report) *discovery.Imported {
	spec := &in.Service.Spec
	out := &discovery.Imported{
		LocalTraffic:        ptr.Deref(spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal,
		TrafficDistribution: ptr.Deref(spec.TrafficDistribution, ""),
	}

	if c := spec.SessionAffinityConfig; c != nil && c.ClientIP != nil {
		if seconds := ptr.Deref(c.ClientIP.TimeoutSeconds, 0); seconds > 0 && seconds != corev1.DefaultClientIPServiceAffinitySeconds {
			out.AffinitySeconds = uint32(seconds)
		}
	}

	if e := in.Export; e != nil && len(e.Labels)+len(e.Annotations) > 0 {
		labelled := discovery.Imported{Labels: e.Labels, Annotations: e.Annotations}
		if err := labelled.Validate(); err != nil {
			r.problem("ServiceExport: its labels and annotations are not exported: %v", err)
		} else {
			out.Labels, out.Annotations = e.Labels, e.Annotations
		}
	}

	// An invalid value needs no message, because an API server accepts none.
	if err := out.Validate(); err != nil || reflect.DeepEqual(out, &discovery.Imported{}) {
		return nil
	}
	return out
}

// The kinds of conflicts between clusters that export one name, by the names of KEP-1645's condition reasons.
const (
	ConflictType            = "TypeConflict"
	ConflictPort            = "PortConflict"
	ConflictIPFamily        = "IPFamilyConflict"
	ConflictAffinity        = "SessionAffinityConflict"
	ConflictAffinityConfig  = "SessionAffinityConfigConflict"
	ConflictInternalTraffic = "InternalTrafficPolicyConflict"
	ConflictDistribution    = "TrafficDistributionConflict"
	ConflictLabels          = "LabelsConflict"
	ConflictAnnotations     = "AnnotationsConflict"
)

// conflictChecks are the properties on which the clusters of a service must agree. The first that differs is reported.
var conflictChecks = []struct {
	reason, property string
	differs          func(x, y *discovery.Service) bool
}{
	{ConflictType, "type (headless or not)", func(x, y *discovery.Service) bool {
		return (x.Kind == discovery.KindHeadless) != (y.Kind == discovery.KindHeadless)
	}},
	{ConflictPort, "ports", portsDiffer},
	{ConflictIPFamily, "IP families", familiesDiffer},
	{ConflictAffinity, "session affinity", func(x, y *discovery.Service) bool {
		return x.ClientAffinity != y.ClientAffinity
	}},
	{ConflictAffinityConfig, "session affinity timeout", func(x, y *discovery.Service) bool {
		return imported(x).AffinitySeconds != imported(y).AffinitySeconds
	}},
	{ConflictInternalTraffic, "internal traffic policy", func(x, y *discovery.Service) bool {
		return imported(x).LocalTraffic != imported(y).LocalTraffic
	}},
	{ConflictDistribution, "traffic distribution", func(x, y *discovery.Service) bool {
		return imported(x).TrafficDistribution != imported(y).TrafficDistribution
	}},
	{ConflictLabels, "exported labels", func(x, y *discovery.Service) bool {
		return !maps.Equal(imported(x).Labels, imported(y).Labels)
	}},
	{ConflictAnnotations, "exported annotations", func(x, y *discovery.Service) bool {
		return !maps.Equal(imported(x).Annotations, imported(y).Annotations)
	}},
}

// Conflict returns a reason and a message if a cluster's export of a service differs from another cluster's, or else "".
// candidates are the exports of all clusters. All clusters report the conflict, as KEP-1645 recommends. The message names
// the winner: the cluster with the oldest export or, in a tie, the one whose name sorts first.
func Conflict(cluster string, candidates []discovery.Candidate) (reason, message string) {
	i := slices.IndexFunc(candidates, func(c discovery.Candidate) bool { return c.Cluster == cluster })
	if i < 0 {
		return "", ""
	}
	local, winner := candidates[i].Service, slices.MinFunc(candidates, discovery.ByAge)

	const format = "%s: cluster %s differs from %s; where values cannot be merged, the winner is %s, which exported first"
	for _, check := range conflictChecks {
		for _, c := range candidates {
			if check.differs(c.Service, local) {
				return check.reason, fmt.Sprintf(format, check.property, c.Cluster, cluster, winner.Cluster)
			}
		}
	}
	return "", ""
}

// imported returns the fields that ServiceImports copy from a record, or their defaults.
func imported(s *discovery.Service) discovery.Imported {
	return ptr.Deref(s.Imported, discovery.Imported{})
}

// portsDiffer compares the ports that clients see, in any order.
func portsDiffer(x, y *discovery.Service) bool {
	isMissingInY := func(p discovery.Port) bool {
		return !slices.ContainsFunc(y.Ports, func(q discovery.Port) bool {
			return p.Name == q.Name && p.Protocol == q.Protocol && p.Port == q.Port && p.AppProtocol == q.AppProtocol
		})
	}
	return len(x.Ports) != len(y.Ports) || slices.ContainsFunc(x.Ports, isMissingInY)
}

// familiesDiffer reports whether two services have different IP families, so that some clients reach only one of them.
// A service without addresses conflicts with no other.
func familiesDiffer(x, y *discovery.Service) bool {
	ofX, ofY := familiesOf(x), familiesOf(y)
	return ofX != ipFamilies{} && ofY != ipFamilies{} && ofX != ofY
}

type ipFamilies struct{ hasIPv4, hasIPv6 bool }

// familiesOf returns the IP families of a service's cluster IPs, or of its endpoints if it has no cluster IP.
func familiesOf(s *discovery.Service) (families ipFamilies) {
	add := func(a netip.Addr) {
		families.hasIPv4 = families.hasIPv4 || a.Is4()
		families.hasIPv6 = families.hasIPv6 || !a.Is4()
	}

	for _, a := range s.ClusterIPs {
		add(a)
	}
	if len(s.ClusterIPs) == 0 {
		for _, e := range s.Endpoints {
			add(e.Addr)
		}
	}
	return families
}
