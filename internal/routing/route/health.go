package route

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// Besides checking single addresses, the watcher forms a verdict about each remote cluster. This file uses three parts:
//
//   - Cluster is down if the cluster's heartbeats have stopped, and none of its addresses replies.
//   - Endpoints is the result of checking a sample of its Pods, on a shared network.
//   - Gossip is the result of checking its watchers' address, on a shared network.

// exportHealth returns what the watcher's verdict about a whole remote cluster means for one of its exports, which
// clients reach over p. The result is one of these:
//
//   - IsDown: checks show that the export's endpoints are unreachable.
//   - KeepsTier: checks show that the export is alive, so it keeps its rank among the clusters even if heartbeats stop.
//   - Evidence is ByHeartbeats: the cluster's heartbeats have stopped, and no check tells more. Package answer then
//     decides whether clients move to another cluster.
//   - None of these: the verdict adds nothing to the health of the hops.
func exportHealth(p *Route, verdict *pathhealth.ClusterVerdict, s *discovery.Service) pathhealth.Health {
	switch {
	case p.Reach.Remote(): // through a gateway or the tunnel
		return healthOfHops(p.Hops, verdict, s)
	case p.Reach == locality.ByEndpoint && HasExternalEndpoints(s):
		return healthOfExternalServers(p, verdict)
	case p.Reach == locality.ByEndpoint:
		return healthOfPods(verdict)
	}
	return pathhealth.Health{} // the export is local or unreachable
}

// healthOfHops judges an export that clients reach through gateways or the tunnel.
func healthOfHops(hops []Hop, verdict *pathhealth.ClusterVerdict, s *discovery.Service) (health pathhealth.Health) {
	heartbeatsStopped := verdict.Cluster == pathhealth.Down
	if heartbeatsStopped && heartbeatsDecide(hops, s) {
		return pathhealth.Health{Evidence: pathhealth.ByHeartbeats}
	}

	hasVerdict := verdict != noVerdict // an older watcher sends none
	for i := range hops {
		health.Evidence = max(health.Evidence, hops[i].Evidence) // a higher value is better evidence
		if hasVerdict && hops[i].provesExportAlive(s) {
			health.KeepsTier = true
		}
	}
	return health
}

// heartbeatsDecide reports whether missing heartbeats determine an export's health. They do not if a hop has failed its
// check, which is better evidence, or if a hop outlives its cluster, as a virtual machine does.
func heartbeatsDecide(hops []Hop, s *discovery.Service) bool {
	for i := range hops {
		outlivesCluster := !failsWithCluster(s, hops[i].Gateway)
		if hasFailed(hops[i].Health) || outlivesCluster {
			return false
		}
	}
	return true
}

// provesExportAlive reports whether a hop passes a check that would fail if the export were lost. Not every check
// would: a cloud load balancer may still accept connections and complete TLS handshakes after its cluster is gone.
func (h *Hop) provesExportAlive(s *discovery.Service) bool {
	// A hop without a check of its own counts if it has other evidence, such as the checks of similar gateways.
	isUp := h.Health == locality.GatewayUp || h.Health == assumedUp
	if !isUp || h.Evidence == pathhealth.NoEvidence {
		return false
	}

	g := h.Gateway
	runsInCluster := g.Kind == discovery.GatewayTunnel || g.Kind == discovery.GatewayNodePort
	isServerItself := KindOf(s, g) == pathhealth.External
	return runsInCluster || isServerItself || g.Check == discovery.CheckHTTP
}

// healthOfPods judges an export whose Pods clients reach directly, on a shared network. The watcher checks a sample of
// the cluster's Pods, and the result applies to all of them.
func healthOfPods(verdict *pathhealth.ClusterVerdict) pathhealth.Health {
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

// healthOfExternalServers judges an export whose servers are outside its cluster, and which clients reach directly.
// The watcher checks such servers only if the export also lists them as its gateways.
func healthOfExternalServers(p *Route, verdict *pathhealth.ClusterVerdict) pathhealth.Health {
	if len(p.Hops) == 0 {
		return pathhealth.Health{}
	}

	hop := &p.Hops[0] // all hops of a path are equally healthy
	isServer := slices.Contains(p.Addrs, hop.Addr)
	if !isServer || hop.Evidence == pathhealth.NoEvidence {
		return pathhealth.Health{}
	}

	// A firewall around the watcher could also fail the check, so the cluster's gossip address must be down too.
	failsCheck := hop.Health == locality.GatewayDown
	return pathhealth.Health{
		Evidence:  pathhealth.ByCheck,
		IsDown:    failsCheck && verdict.Gossip == pathhealth.Down,
		KeepsTier: !failsCheck,
	}
}
