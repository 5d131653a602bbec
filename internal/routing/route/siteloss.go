package route

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// LossEvidence predicts how the watcher would notice that a remote export is down if its whole site stopped replying.
// Status reports use it to say whether the service would fail over. Better evidence has a greater value. From the best
// to the weakest, the results are:
//
//	ByCheck       the export's own health checks would fail
//	ByPath        the checks of the cluster's other gateways of the same kind and IP family would fail
//	ByEndpoints   the checks of a sample of the cluster's Pods would fail
//	ByHeartbeats  the cluster's heartbeats would stop
//	NoEvidence    the export would stay in use
//
// coverage says which of the cluster's gateways the running checks cover.
func (v *View) LossEvidence(export discovery.Candidate, coverage pathhealth.Coverage) pathhealth.Evidence {
	s := export.Service
	const tunnelOnly = false
	p := v.resolve(s.Key(), export, tunnelOnly)

	// On a shared network, clients use no gateway. The evidence that judges the export now would also show its loss.
	// Endpoints inside the cluster fail with it, so for them there are at least the heartbeats.
	if p.Reach == locality.ByEndpoint {
		if HasExternalEndpoints(s) {
			return p.Health.Evidence
		}
		return max(p.Health.Evidence, pathhealth.ByHeartbeats)
	}

	// The export is down only when all its hops are, so the hop with the weakest evidence decides.
	verdict := v.verdictOf(export.Cluster)
	weakest := pathhealth.ByCheck
	for _, h := range p.Hops {
		weakest = min(weakest, h.lossEvidence(s, verdict, coverage))
	}
	return weakest
}

// lossEvidence is LossEvidence for one hop.
func (h *Hop) lossEvidence(s *discovery.Service, verdict *pathhealth.ClusterVerdict, coverage pathhealth.Coverage) pathhealth.Evidence {
	group := h.gatewayGroup(s) // the gateways of the same kind and IP family
	watcherHasRoute := verdict.Paths[group].State != pathhealth.NoRoute
	hasOwnCheck := watcherHasRoute && h.Gateway.Check != discovery.CheckNone && h.Gateway.CheckPort(s) != 0
	isAddressChecked := h.Evidence == pathhealth.ByCheck // a UDP service may rely on other ports of its address

	// Witnessed says for which namespaces the group would count as down if all its gateways stopped replying.
	isGroupChecked := coverage.Witnessed[group].Covers(OwnerOf(s))

	switch {
	case isCheckDisabledByUser(s, h.Gateway):
		return pathhealth.NoEvidence
	case hasOwnCheck, isAddressChecked:
		return pathhealth.ByCheck
	case isGroupChecked:
		return pathhealth.ByPath
	case failsWithCluster(s, h.Gateway):
		return pathhealth.ByHeartbeats
	}
	return pathhealth.NoEvidence
}

// MayHaveOneWriter reports whether a service has priorities or a failover delay, as a database with one primary does.
// Heartbeats alone never move such a service, because clients elsewhere may still reach the cluster that seems lost.
func MayHaveOneWriter(e *discovery.Entry) bool {
	return slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool {
		settings := c.Service.FailoverSettings()
		return settings.Delay > 0 || settings.Priority != e.Candidates[0].Service.FailoverSettings().Priority
	})
}
