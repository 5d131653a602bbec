package export

import (
	"fmt"
	"maps"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
)

// importedFields returns the fields that ServiceImports copy from the Service and its ServiceExport, or nil if all have their defaults.
func (in *serviceState) importedFields(r *report) *discovery.Imported {
	spec := &in.Service.Spec
	out := &discovery.Imported{
		LocalTraffic:        deref(spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal,
		TrafficDistribution: deref(spec.TrafficDistribution, ""),
	}
	if c := spec.SessionAffinityConfig; c != nil && c.ClientIP != nil {
		if seconds := deref(c.ClientIP.TimeoutSeconds, 0); seconds > 0 && seconds != corev1.DefaultClientIPServiceAffinitySeconds {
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
	if err := out.Validate(); err != nil || reflect.DeepEqual(out, &discovery.Imported{}) {
		return nil // an API server accepts no other values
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

// Conflict returns a reason and a message if a cluster's record of a service differs from those of the other candidates of its table entry,
// else "". All clusters report the conflict, as KEP-1645 recommends. The message names the winner: the oldest export, then the name that
// sorts first.
func Conflict(cluster string, candidates []discovery.Candidate) (reason, message string) {
	i := slices.IndexFunc(candidates, func(c discovery.Candidate) bool { return c.Cluster == cluster })
	if i < 0 {
		return "", ""
	}
	local, winner := candidates[i].Service, slices.MinFunc(candidates, discovery.ByAge)
	localImport, localFamilies := importedBy(local), ipFamilies(local)
	for _, differs := range []struct {
		reason, what string
		in           func(*discovery.Service) bool
	}{
		{ConflictType, "type (headless or not)", func(s *discovery.Service) bool {
			return (s.Kind == discovery.KindHeadless) != (local.Kind == discovery.KindHeadless)
		}},
		{ConflictPort, "ports", func(s *discovery.Service) bool { return !samePorts(s, local) }},
		// Clients of the other family don't reach the clusters that lack it.
		{ConflictIPFamily, "IP families", func(s *discovery.Service) bool {
			theirs := ipFamilies(s)
			return len(theirs) > 0 && len(localFamilies) > 0 && !maps.Equal(theirs, localFamilies)
		}},
		{ConflictAffinity, "session affinity", func(s *discovery.Service) bool { return s.ClientAffinity != local.ClientAffinity }},
		{ConflictAffinityConfig, "session affinity timeout", func(s *discovery.Service) bool { return importedBy(s).AffinitySeconds != localImport.AffinitySeconds }},
		{ConflictInternalTraffic, "internal traffic policy", func(s *discovery.Service) bool { return importedBy(s).LocalTraffic != localImport.LocalTraffic }},
		{ConflictDistribution, "traffic distribution", func(s *discovery.Service) bool {
			return importedBy(s).TrafficDistribution != localImport.TrafficDistribution
		}},
		{ConflictLabels, "exported labels", func(s *discovery.Service) bool { return !maps.Equal(importedBy(s).Labels, localImport.Labels) }},
		{ConflictAnnotations, "exported annotations", func(s *discovery.Service) bool {
			return !maps.Equal(importedBy(s).Annotations, localImport.Annotations)
		}},
	} {
		for _, c := range candidates {
			if differs.in(c.Service) {
				return differs.reason, fmt.Sprintf("%s: cluster %s differs from %s; where values cannot be merged, the winner is %s, which exported first",
					differs.what, c.Cluster, cluster, winner.Cluster)
			}
		}
	}
	return "", ""
}

func importedBy(s *discovery.Service) discovery.Imported {
	return deref(s.Imported, discovery.Imported{})
}

// ipFamilies returns whether a service has IPv4 (true) and IPv6 (false): its cluster IPs, else its endpoints. It is empty while there
// are neither.
func ipFamilies(s *discovery.Service) map[bool]bool {
	out := map[bool]bool{}
	for _, a := range s.ClusterIPs {
		out[a.Is4()] = true
	}
	for i := 0; i < len(s.Endpoints) && len(s.ClusterIPs) == 0; i++ {
		out[s.Endpoints[i].Addr.Is4()] = true
	}
	return out
}

// samePorts compares the service-level ports, in any order.
func samePorts(x, y *discovery.Service) bool {
	isMissing := func(p discovery.Port) bool {
		return !slices.ContainsFunc(y.Ports, func(q discovery.Port) bool {
			return p.Name == q.Name && p.Protocol == q.Protocol && p.Port == q.Port && p.AppProtocol == q.AppProtocol
		})
	}
	return len(x.Ports) == len(y.Ports) && !slices.ContainsFunc(x.Ports, isMissing)
}
