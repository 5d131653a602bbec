package route

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// A verdict is what the watcher has concluded about a remote cluster, beyond the checks of single addresses. It judges
// the cluster's gateways in groups of the same kind and IP family, and may say that all IPv4 load balancers are down.
// That also covers gateways that have not been checked recently, or cannot be checked.
//
// Package pathhealth makes the verdict. Its word for such a group is "path", as in Verdict.Paths and ByPath.

// inferHealth adjusts the health of hops by what is known beyond their own checks. For a hop that has not been checked
// yet, the first of these rules decides:
//
//  1. applyVerdict: it is down if its group is down. It counts as up if the cluster has too many addresses to check.
//  2. failUncheckedFamily: it is down if all hops of the other IP family have failed.
//  3. assumeUncheckedUp: it counts as up if its check may never come. Otherwise it stays unchecked.
func (v *View) inferHealth(c Class, service *discovery.Service, hops []Hop) {
	verdict := v.verdictOf(c.cluster.Name)
	for i := range hops {
		hops[i].applyVerdict(verdict, service)
	}
	if c.Entry == Gateway { // the watcher has already done this for a tunnel
		failUncheckedFamily(hops)
	}

	v.assumeUncheckedUp(c.cluster.Name, hops)
}

// applyVerdict adjusts the health of a hop, which so far has only the results of its own checks, and notes which
// evidence has decided it.
func (h *Hop) applyVerdict(verdict *pathhealth.ClusterVerdict, s *discovery.Service) {
	group := verdict.Paths[h.gatewayGroup(s)]

	// If all failed gateways belong to one namespace, the group is down only for that namespace.
	isGroupDown := group.Lost.Covers(OwnerOf(s))

	// A partial verdict means that the cluster has too many addresses to check them all. The checked ones then stand
	// for their group, unless the watcher can check none, such as IPv6 addresses from a Pod that has only IPv4.
	isGroupCheckable := group.State != pathhealth.NoRoute
	maySkipCheck := verdict.IsPartial && isGroupCheckable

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

// assumeUncheckedUp lets unchecked hops count as up, unless they must wait for their first check.
func (v *View) assumeUncheckedUp(cluster string, hops []Hop) {
	isUnchecked := func(h Hop) bool { return h.Health == locality.GatewayUnchecked }
	if !slices.ContainsFunc(hops, isUnchecked) || v.mustAwaitFirstCheck(cluster, hops) {
		return
	}

	for i := range hops {
		if isUnchecked(hops[i]) {
			hops[i].Health = assumedUp
		}
	}
}

// mustAwaitFirstCheck reports whether the hops that are still unchecked must pass a check before clients get them.
func (v *View) mustAwaitFirstCheck(cluster string, hops []Hop) bool {
	// These could wait forever: only remote clusters check local gateways, and a path through a relay may be checked
	// only while it is used.
	isLocal := cluster == v.live.Cluster
	if isLocal || hops[0].Relay != "" {
		return false
	}

	// If the cluster has too many addresses to check them all, its hops are already assumed to be up (applyVerdict),
	// except those to which the watcher has no route. These must not become usable here.
	if v.verdictOf(cluster).IsPartial {
		return true
	}

	// Otherwise hops wait only if a check is certain to come.
	return v.live.Gateways.ChecksAll(cluster)
}

// noVerdict stands in for the verdict about the local cluster, and for those that an older watcher does not send.
var noVerdict = &pathhealth.ClusterVerdict{}

func (v *View) verdictOf(cluster string) *pathhealth.ClusterVerdict {
	if g := v.live.Gateways; g != nil && g.Verdicts[cluster] != nil && cluster != v.live.Cluster {
		return g.Verdicts[cluster]
	}
	return noVerdict
}
