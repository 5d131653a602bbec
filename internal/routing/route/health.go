package route

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// This file applies the watcher's verdict about a cluster to each of its exports.

// KindOf returns the kind of path that a service's gateway is on.
func KindOf(s *discovery.Service, g *discovery.Gateway) pathhealth.Kind {
	if s.Kind == discovery.KindExternal && hasOwnGateways(s) && g.Kind == discovery.GatewayStatic {
		return pathhealth.External
	}
	return pathhealth.Kind(g.Kind)
}

// HasExternalEndpoints reports whether the endpoints of a service may be outside its cluster, as those of a hosted database are.
func HasExternalEndpoints(s *discovery.Service) bool {
	return s.Kind == discovery.KindExternal || s.ManualEndpoints
}

// OwnerOf returns who controls the gateways of a service.
func OwnerOf(s *discovery.Service) string {
	if hasOwnGateways(s) {
		return s.Namespace
	}
	return pathhealth.Operator
}

func hasOwnGateways(s *discovery.Service) bool { return len(s.Gateways) > 0 && !s.Tunnel }

// hasNoTCP reports whether the exporter has turned a gateway's check off, because it forwards no TCP port.
func hasNoTCP(s *discovery.Service, g *discovery.Gateway) bool {
	isTCP := func(p discovery.Port) bool { return p.Protocol == discovery.TCP && !p.NoGateway }
	return g.Check == discovery.CheckNone && hasOwnGateways(s) && !slices.ContainsFunc(s.Ports, isTCP)
}

// alwaysPasses reports whether the user has turned a gateway's check off.
func alwaysPasses(s *discovery.Service, g *discovery.Gateway) bool {
	return g.Check == discovery.CheckNone && !hasNoTCP(s, g)
}

// followsCluster reports whether a gateway counts as lost with its cluster.
func followsCluster(s *discovery.Service, g *discovery.Gateway) bool {
	return !alwaysPasses(s, g) && KindOf(s, g) != pathhealth.External
}

// noVerdict stands for that of the local cluster, and for those that an older watcher does not send.
var noVerdict = &pathhealth.Verdict{}

func (v *View) verdictOf(cluster string) *pathhealth.Verdict {
	if g := v.live.Gateways; g != nil && g.Verdicts[cluster] != nil && cluster != v.live.Cluster {
		return g.Verdicts[cluster]
	}
	return noVerdict
}

func (h *Hop) path(s *discovery.Service) pathhealth.Path {
	return pathhealth.PathOf(KindOf(s, h.Gateway), h.Addr)
}

// followVerdict completes the health of a hop, which has the results of its own checks.
func (h *Hop) followVerdict(verdict *pathhealth.Verdict, s *discovery.Service) {
	switch path := verdict.Paths[h.path(s)]; {
	case h.Health == locality.GatewayUp:
		h.Evidence = pathhealth.ByCheck
	case alwaysPasses(s, h.Gateway):
		h.Health = locality.GatewayUnknown
	case path.Lost.Covers(OwnerOf(s)):
		h.Health, h.Evidence = locality.GatewayDown, pathhealth.ByPath
	case h.Health > locality.GatewayUnchecked:
		h.Evidence = pathhealth.ByCheck
	case h.Health == locality.GatewayUnchecked && verdict.IsPartial && path.State != pathhealth.NoRoute:
		h.Health, h.Evidence = locality.GatewayUnknown, pathhealth.ByPath
	}
}

// healthOf returns what a verdict adds to the hops of a path.
func healthOf(p *Path, verdict *pathhealth.Verdict, s *discovery.Service) pathhealth.Health {
	switch {
	case p.Reach.Remote():
		return healthOfHops(p.Hops, verdict, s)
	case p.Reach != locality.ByEndpoint:
		return pathhealth.Health{}
	case HasExternalEndpoints(s):
		return healthOfServers(p, verdict)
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
	isLost := verdict.Cluster == pathhealth.Down
	for i := range hops {
		h := &hops[i]
		health.Evidence = max(health.Evidence, h.Evidence)
		health.KeepsTier = health.KeepsTier || verdict != noVerdict && h.provesServers(s)
		isLost = isLost && h.Health <= locality.GatewayUnchecked && followsCluster(s, h.Gateway)
	}

	if isLost {
		return pathhealth.Health{Evidence: pathhealth.ByHeartbeats}
	}
	return health
}

// provesServers reports whether a hop passes a check that would fail without its cluster. A load balancer may still accept connections
// and complete TLS handshakes.
func (h *Hop) provesServers(s *discovery.Service) bool {
	g := h.Gateway
	isInCluster := g.Kind == discovery.GatewayTunnel || g.Kind == discovery.GatewayNodePort
	isServer := KindOf(s, g) == pathhealth.External
	passes := h.Health <= locality.GatewayUp && h.Evidence != pathhealth.NoEvidence
	needsServers := isInCluster || isServer || g.Check == discovery.CheckHTTP
	return passes && needsServers
}

// healthOfServers is healthOf for an external service on a shared network. Its servers are checked if they are its gateways too. As with
// other endpoints, their failure alone may be that of a firewall around the watcher.
func healthOfServers(p *Path, verdict *pathhealth.Verdict) pathhealth.Health {
	if !p.hopsAreServers() || p.Hops[0].Evidence == pathhealth.NoEvidence {
		return pathhealth.Health{}
	}
	fails := p.Hops[0].Health == locality.GatewayDown
	return pathhealth.Health{Evidence: pathhealth.ByCheck, IsDown: fails && verdict.Gossip == pathhealth.Down, KeepsTier: !fails}
}

func (p *Path) hopsAreServers() bool {
	return len(p.Hops) > 0 && slices.Contains(p.Addrs, p.Hops[0].Addr)
}

// LossEvidence returns the evidence that would take a remote export out if its whole site stopped replying.
func (v *View) LossEvidence(export discovery.Candidate, coverage pathhealth.Coverage) pathhealth.Evidence {
	s := export.Service
	p := v.resolve(s.Key(), export, false)
	if p.Reach == locality.ByEndpoint {
		if HasExternalEndpoints(s) {
			return p.Health.Evidence
		}
		return max(p.Health.Evidence, pathhealth.ByHeartbeats)
	}

	// One address that stays keeps the export in.
	weakest := pathhealth.ByCheck
	for _, h := range p.Hops {
		hasRoute := v.verdictOf(export.Cluster).Paths[h.path(s)].State != pathhealth.NoRoute
		isChecked := hasRoute && h.Gateway.Check != discovery.CheckNone && h.Gateway.CheckPort(s) != 0
		switch {
		case alwaysPasses(s, h.Gateway):
			return pathhealth.NoEvidence
		case isChecked, h.Evidence == pathhealth.ByCheck: // the second for UDP at an address with checked ports
		case coverage.Witnessed[h.path(s)].Covers(OwnerOf(s)):
			weakest = min(weakest, pathhealth.ByPath)
		case followsCluster(s, h.Gateway):
			weakest = pathhealth.ByHeartbeats
		default:
			return pathhealth.NoEvidence
		}
	}
	return weakest
}

// MayHaveOneWriter reports whether a service has priorities or a failover delay. Heartbeats alone never move such a service, because
// clients in other clusters may still reach the one that has fallen silent here.
func MayHaveOneWriter(e *discovery.Entry) bool {
	return slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool {
		settings := c.Service.FailoverSettings()
		return settings.Delay > 0 || settings.Priority != e.Candidates[0].Service.FailoverSettings().Priority
	})
}
