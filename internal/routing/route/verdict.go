package route

import (
	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// A verdict is what the watcher has concluded about a remote cluster, beyond the checks of single addresses. It judges
// the cluster's gateways in groups of the same kind and IP family, and may say that all IPv4 load balancers are down.
// That also covers gateways that have not been checked recently, or cannot be checked.
//
// Package pathhealth makes the verdict. Its word for such a group is "path", as in Verdict.Paths and ByPath.

// applyVerdict adjusts the health of a hop, which so far has only the results of its own checks, and notes which
// evidence has decided it.
func (h *Hop) applyVerdict(verdict *pathhealth.Verdict, s *discovery.Service) {
	group := verdict.Paths[h.gatewayGroup(s)]

	// If all failed gateways belong to one namespace, the group is down only for that namespace.
	isGroupDown := group.Lost.Covers(OwnerOf(s))

	// A partial verdict means that the cluster has too many addresses to check them all.
	maySkipCheck := verdict.IsPartial && group.State != pathhealth.NoRoute

	switch {
	case h.Health == locality.GatewayUp: // a passed check outranks the verdict
		h.Evidence = pathhealth.ByCheck
	case isCheckDisabledByUser(s, h.Gateway):
		h.Health = assumedUp
	case isGroupDown:
		h.Health = locality.GatewayDown
		h.Evidence = pathhealth.ByPath
	case hasFailed(h.Health):
		h.Evidence = pathhealth.ByCheck
	case h.Health == locality.GatewayUnchecked && maySkipCheck:
		h.Health = assumedUp
		h.Evidence = pathhealth.ByPath
	}
}

// gatewayGroup returns the group in which a verdict judges the hop.
func (h *Hop) gatewayGroup(s *discovery.Service) pathhealth.Path {
	return pathhealth.PathOf(KindOf(s, h.Gateway), h.Addr)
}

// noVerdict stands in for the verdict about the local cluster, and for those that an older watcher does not send.
var noVerdict = &pathhealth.Verdict{}

func (v *View) verdictOf(cluster string) *pathhealth.Verdict {
	if g := v.live.Gateways; g != nil && g.Verdicts[cluster] != nil && cluster != v.live.Cluster {
		return g.Verdicts[cluster]
	}
	return noVerdict
}
