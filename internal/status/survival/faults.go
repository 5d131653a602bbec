package survival

import (
	"slices"

	"github.com/isthmus-dns/isthmus/internal/serving"
)

// traits are what decides which faults a name survives. `make gameday` compares the forecast with real clusters.
type traits struct {
	hasStandby bool
	// ownPods reports that the name is an ordinary one with Pods of its own, which get all traffic while they are ready.
	ownPods bool
	// inTunnel reports that the tunnel sees all traffic, and so its failures. perRequest reports that it sees the responses on some
	// port, and hasTimeout that it limits the wait for them on all routes.
	inTunnel, perRequest, hasTimeout bool
	followsDrain, spills             bool
	// isLocal reports that the clients' own cluster serves it.
	isLocal bool
}

func (p *Plan) traits(result *Name) traits {
	t := traits{hasStandby: len(result.Standby) > 0, ownPods: p.Importer != nil && p.Importer.HasPods, hasTimeout: true, spills: true, isLocal: true}
	t.inTunnel = !t.ownPods
	t.followsDrain = !t.ownPods && result.KeptBy == ""
	for i := range p.uses {
		u := &p.uses[i]
		isDirect := func(b serving.Backend) bool { return b.Direct && b.Obstacle != serving.NoPort }
		t.inTunnel = t.inTunnel && !slices.ContainsFunc(u.now.Backends, isDirect)
		t.isLocal = t.isLocal && slices.Equal(u.now.ServedBy(), []string{p.Local})
		t.spills = t.spills && !t.ownPods && p.spills(u)
		if rule := u.query.Rule; rule != nil {
			t.perRequest = true
			t.hasTimeout = t.hasTimeout && max(rule.Timeout, rule.Retries.PerTryTimeout) > 0
		}
	}
	t.perRequest = t.perRequest && t.inTunnel
	return t
}

// spills reports whether traffic would leave a cluster that is left with one ready Pod of ten.
func (p *Plan) spills(u *use) bool {
	if len(u.lost) == 0 {
		return false
	}
	verdict := p.world.WithEndpoints(u.lost[0], 1, 10).Decide(u.query)
	return slices.ContainsFunc(verdict.ServedBy(), func(cluster string) bool { return cluster != u.lost[0] })
}

// Forecast returns which faults the name survives, given the result of Judge.
func (p *Plan) Forecast(result *Name) []Fault {
	t := p.traits(result)
	routeRequests := "set isthmus.dev/balance=request on a Service with an HTTP port"
	drainRemedy := "add the .global name to the VirtualService's route, with weight 0"
	spillRemedy := "set routing.spillBelow above 10, and name no cluster in a VirtualService"
	pendingRemedy := "Pending Pods do not count: run `isthmus drain`"
	if t.ownPods {
		routeRequests = "let clients use the .global name, with isthmus.dev/balance=request"
		drainRemedy = "scale the Pods to zero, or let clients use the .global name"
		spillRemedy, pendingRemedy = drainRemedy, drainRemedy
	}
	hangRemedy, drainLimit := routeRequests, "open connections stay, unless closeAfter is set"
	if t.perRequest {
		hangRemedy, drainLimit = "set a timeout in a VirtualService: without one, only some hangs eject the cluster", ""
	}
	row := func(code, fault string, survives bool, limit, remedy string) Fault {
		switch {
		case !t.hasStandby:
			return Fault{code, fault, false, "it needs a working standby"}
		case !survives:
			return Fault{code, fault, false, remedy}
		}
		return Fault{code, fault, true, limit}
	}
	return []Fault{
		row("podsGone", "Pods are scaled to zero, or crash", true, "", ""),
		row("errors", "Pods are ready, but reply 5xx", t.perRequest, "", routeRequests),
		row("hang", "Pods are ready, but hang", t.perRequest && t.hasTimeout, "", hangRemedy),
		row("node", "the node with all Pods dies", true, "after about 50 s, if replicas of Isthmus run on other nodes", ""),
		row("apiServer", "the API server is down, then Pods crash", t.inTunnel, "", routeRequests),
		row("drain", "the cluster is drained, or has weight 0", t.followsDrain, drainLimit, drainRemedy),
		row("mostUnready", "9 of 10 Pods are unready", t.spills, "", spillRemedy),
		row("mostPending", "9 of 10 Pods are Pending", false, "", pendingRemedy),
		p.forecastPartition(t),
		{"ingress", "the cluster is lost with its ingress", false, "visitors from outside need a global load balancer or DNS failover"},
	}
}

func (p *Plan) forecastPartition(t traits) Fault {
	f := Fault{Code: "partition", Fault: "a partition, and all of Isthmus restarts"}
	switch {
	case !t.isLocal:
		f.Note = "run the service in this cluster too"
	case p.Importer != nil && !t.ownPods:
		f.Note = "postpone restarts while `isthmus status` reports a problem"
	case t.inTunnel:
		f.Survives, f.Note = true, "once a tunnel Pod runs"
	default:
		f.Survives = true
	}
	return f
}
