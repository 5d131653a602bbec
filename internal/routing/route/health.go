package route

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// A verdict is what the watcher has concluded about a remote cluster beyond the checks of single addresses: that all
// its IPv4 load balancers are down, say, or that its heartbeats have stopped. Package pathhealth makes the verdict, and
// this file applies it to each of the cluster's exports.
//
// Evidence is what an export's health rests on. From the weakest to the best, it is the cluster's heartbeats, checks of
// some of its endpoints, checks of its other gateways of the same kind and IP family (ByPath), or the hop's own check.
// KeepsTier means that the export is evidently alive, so that missing heartbeats do not move its clients elsewhere.

// noVerdict stands in for the verdict about the local cluster, and for those that an older watcher does not send.
var noVerdict = &pathhealth.Verdict{}

func (v *View) verdictOf(cluster string) *pathhealth.Verdict {
	if g := v.live.Gateways; g != nil && g.Verdicts[cluster] != nil && cluster != v.live.Cluster {
		return g.Verdicts[cluster]
	}
	return noVerdict
}

// healthPath returns the group of addresses that a verdict judges together: the hop's kind of gateway and IP family.
// Package pathhealth calls that group a path. It is not this package's [Path], which routes to one export.
func (h *Hop) healthPath(s *discovery.Service) pathhealth.Path {
	return pathhealth.PathOf(KindOf(s, h.Gateway), h.Addr)
}

// applyVerdict completes the health of a hop, which so far has only the results of its own checks. A passed check
// outranks the verdict, and so does a check that the user has turned off (alwaysPasses). GatewayUnknown counts as up.
// A gateway's owner is the service's namespace or, for gateway sets and the tunnel, the cluster's operator.
func (h *Hop) applyVerdict(verdict *pathhealth.Verdict, s *discovery.Service) {
	switch path := verdict.Paths[h.healthPath(s)]; {
	case h.Health == locality.GatewayUp:
		h.Evidence = pathhealth.ByCheck
	case alwaysPasses(s, h.Gateway):
		h.Health = locality.GatewayUnknown
	case path.Lost.Covers(OwnerOf(s)): // the group is down, for all gateways or for those of this owner
		h.Health = locality.GatewayDown
		h.Evidence = pathhealth.ByPath
	case hasFailed(h.Health):
		h.Evidence = pathhealth.ByCheck
	case h.Health == locality.GatewayUnchecked && verdict.IsPartial && path.State != pathhealth.NoRoute:
		// The cluster has too many addresses to check them all, so this one is usable without a check.
		h.Health = locality.GatewayUnknown
		h.Evidence = pathhealth.ByPath
	}
}

// healthOf returns the health of a whole path: what evidence there is, and whether it takes the export out.
func healthOf(p *Path, verdict *pathhealth.Verdict, s *discovery.Service) pathhealth.Health {
	switch {
	case p.Reach.Remote():
		return healthOfHops(p.Hops, verdict, s)
	case p.Reach != locality.ByEndpoint: // the export is local or unreachable
		return pathhealth.Health{}
	case HasExternalEndpoints(s):
		return healthOfServers(p, verdict)
	}

	// Clients connect to Pods on a shared network.
	switch {
	case verdict.Endpoints == pathhealth.Up:
		return pathhealth.Health{Evidence: pathhealth.ByEndpoints, KeepsTier: true}
	case verdict.Endpoints == pathhealth.Down:
		return pathhealth.Health{Evidence: pathhealth.ByEndpoints, IsDown: true}
	case verdict.Cluster == pathhealth.Down:
		return pathhealth.Health{Evidence: pathhealth.ByHeartbeats}
	}
	return pathhealth.Health{}
}

// healthOfHops is healthOf for the selected hops, which are equally healthy.
func healthOfHops(hops []Hop, verdict *pathhealth.Verdict, s *discovery.Service) (health pathhealth.Health) {
	hasVerdict := verdict != noVerdict

	// Missing heartbeats count only if no hop has failed its check, and all share the fate of the cluster.
	isLost := verdict.Cluster == pathhealth.Down
	for i := range hops {
		h := &hops[i]
		health.Evidence = max(health.Evidence, h.Evidence)
		if hasVerdict && h.provesServers(s) {
			health.KeepsTier = true
		}
		isLost = isLost && !hasFailed(h.Health) && followsCluster(s, h.Gateway)
	}

	if isLost {
		return pathhealth.Health{Evidence: pathhealth.ByHeartbeats}
	}
	return health
}

// provesServers reports whether a hop passes a check that would fail without the servers behind it. A load balancer
// may still accept connections and complete TLS handshakes after its cluster is lost.
func (h *Hop) provesServers(s *discovery.Service) bool {
	g := h.Gateway
	isInCluster := g.Kind == discovery.GatewayTunnel || g.Kind == discovery.GatewayNodePort
	isServer := KindOf(s, g) == pathhealth.External
	// Only GatewayUnknown is below GatewayUp. It passes if the checks of other gateways are evidence for it.
	passes := h.Health <= locality.GatewayUp && h.Evidence != pathhealth.NoEvidence
	needsServers := isInCluster || isServer || g.Check == discovery.CheckHTTP
	return passes && needsServers
}

// healthOfServers is healthOf for an external service on a shared network. Its servers are checked only if they are
// its gateways too.
func healthOfServers(p *Path, verdict *pathhealth.Verdict) pathhealth.Health {
	if !p.hopsAreServers() || p.Hops[0].Evidence == pathhealth.NoEvidence {
		return pathhealth.Health{}
	}

	// A failed check alone may be caused by a firewall around the watcher, so gossip must have failed too.
	fails := p.Hops[0].Health == locality.GatewayDown
	return pathhealth.Health{
		Evidence:  pathhealth.ByCheck,
		IsDown:    fails && verdict.Gossip == pathhealth.Down,
		KeepsTier: !fails,
	}
}

// hopsAreServers reports whether the gateways of a direct path are the endpoints themselves.
func (p *Path) hopsAreServers() bool {
	return len(p.Hops) > 0 && slices.Contains(p.Addrs, p.Hops[0].Addr)
}

// LossEvidence returns the evidence that would take a remote export out if its whole site stopped replying.
// coverage says what the watcher's running checks would notice.
func (v *View) LossEvidence(export discovery.Candidate, coverage pathhealth.Coverage) pathhealth.Evidence {
	s := export.Service
	const tunnelOnly = false
	p := v.resolve(s.Key(), export, tunnelOnly)
	if p.Reach == locality.ByEndpoint {
		if HasExternalEndpoints(s) {
			return p.Health.Evidence
		}
		return max(p.Health.Evidence, pathhealth.ByHeartbeats)
	}

	// The export is out only when all its hops are, so the hop with the weakest evidence decides.
	weakest := pathhealth.ByCheck
	for _, h := range p.Hops {
		hasRoute := v.verdictOf(export.Cluster).Paths[h.healthPath(s)].State != pathhealth.NoRoute
		isChecked := hasRoute && h.Gateway.Check != discovery.CheckNone && h.Gateway.CheckPort(s) != 0
		switch {
		case alwaysPasses(s, h.Gateway):
			return pathhealth.NoEvidence
		case isChecked, h.Evidence == pathhealth.ByCheck:
			// A check would notice. A hop for UDP has none of its own, but its address may have checked ports.
		case coverage.Witnessed[h.healthPath(s)].Covers(OwnerOf(s)):
			// The checks of other gateways in the hop's group would notice.
			weakest = min(weakest, pathhealth.ByPath)
		case followsCluster(s, h.Gateway):
			weakest = pathhealth.ByHeartbeats
		default:
			return pathhealth.NoEvidence
		}
	}
	return weakest
}

// MayHaveOneWriter reports whether a service has priorities or a failover delay, as a database with one primary does.
// Heartbeats alone never move such a service, because clients elsewhere may still reach the cluster that seems lost.
func MayHaveOneWriter(e *discovery.Entry) bool {
	return slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool {
		settings := c.Service.FailoverSettings()
		return settings.Delay > 0 || settings.Priority != e.Candidates[0].Service.FailoverSettings().Priority
	})
}
