package steer

import (
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/publish"
)

// MayLack reports whether a cluster whose records are missing or old could have a host at or below a name.
func (s *State) MayLack(zone *publish.Zone, name string) bool {
	if !zone.MayExist(name) {
		return false
	}
	isAlone := len(s.clusters) < 2 && len(zone.NameServers) > 1 // it may have lost its memory of the others
	if s.isIncomplete || isAlone {
		return true
	}
	rule := zone.RuleFor(name)
	return rule != nil && slices.ContainsFunc(rule.Clusters, func(cluster string) bool {
		return !strings.Contains(cluster, "*") && discovery.FindCluster(s.clusters, cluster) == nil
	})
}
