package answer

import (
	"fmt"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// The tunnel may choose other clusters than DNS does, for example because it has ejected one after failures. This file
// corrects the explanation of a cluster accordingly. To the tunnel, a service's port in one cluster is a backend. A
// backend's Obstacle says what is wrong with it, if anything.

// The labels of Explained.Reason for what only the tunnel decides.
const (
	reasonEjected       = "ejected"
	reasonRule          = "request_rule"
	reasonFallback      = "fallback"
	reasonFailoverDelay = string(serving.Awaited)
)

// correctOutcome changes o from what DNS decides about a cluster to what the tunnel does. The reason stays unless the
// tunnel has one of its own.
func (t *tunnelTraffic) correctOutcome(o *outcome, cluster string) {
	b, hasBackend := t.backendIn(cluster)
	isUsed := hasBackend && b.Share > 0
	switch {
	case isUsed:
		t.explainUsedBackend(o, b)
	case o.Tier == locality.TierOut:
		// DNS has already ruled the cluster out, and says why.
	case hasBackend:
		t.explainUnusedBackend(o, b)
	default:
		// Every exporting cluster has a backend, even if it is down, unless an HTTP rule lists the destinations.
		o.ruleOut(reasonRule, t.describeHTTPRule()+" has no destination there")
	}

	o.In = isUsed
	o.Share = b.Share // 0 without a backend
}

// explainUnusedBackend says why the tunnel sends no traffic to a backend whose cluster is eligible for DNS.
func (t *tunnelTraffic) explainUnusedBackend(o *outcome, b serving.Backend) {
	switch {
	case b.Obstacle == serving.Outranked:
		// DNS has it on standby, and says why.
	case b.Obstacle.Rank() == serving.RankEjected:
		o.ruleOut(reasonEjected, "ejected: "+b.Describe())
	case !b.Obstacle.Works():
		o.ruleOut(string(b.Obstacle), b.Describe())
	case o.In && t.hasHTTPRule(): // DNS selects the cluster, but the tunnel keeps it on standby
		o.setReason(reasonRule, t.describeHTTPRule()+" prefers other destinations")
	}
}

// explainUsedBackend says why the tunnel sends traffic to a backend, and makes its cluster eligible if DNS ruled it out.
func (t *tunnelTraffic) explainUsedBackend(o *outcome, b serving.Backend) {
	if o.Tier == locality.TierOut {
		o.Tier = locality.TierOther
	}

	// A failover delay (isthmus.dev/failover-delay) keeps clients with a failing cluster, so that a database, say, can
	// restart. Either the delay is running, or only the tunnel sees failures.
	isWaitingForPods := b.Obstacle == serving.Awaited
	isKeptDespiteFailures := b.Holds && b.Obstacle != serving.None

	switch {
	case b.Delay().IsRunning():
		o.setReason(reasonFailoverDelay, b.Describe()+"; "+b.Delay().Remedy())
	case isWaitingForPods:
		o.setReason(reasonFailoverDelay, b.Describe())
	case isKeptDespiteFailures:
		o.setReason(reasonFailoverDelay, "its failover delay keeps the clients: "+b.Describe())
	case b.Obstacle.Rank() == serving.RankEjected:
		o.setReason(reasonEjected, "ejected, but no alternative: "+b.Describe())
	case b.Pinned: // the HTTP rule names its cluster or region
		o.setReason(reasonRule, t.describeHTTPRule())
	case !o.In: // DNS does not select the cluster
		o.setReason(reasonFallback, "the preferred clusters cannot serve")
	}
}

// backendIn returns the service's backend in a cluster. If an HTTP rule routes to several subsets of the Pods there,
// such as v1 and v2, each is a backend. The result is then the best of them, with the sum of their shares.
func (t *tunnelTraffic) backendIn(cluster string) (best serving.Backend, found bool) {
	sum := 0.0
	for _, b := range t.backends {
		if b.Target.Service != t.query.Service || b.Cluster != cluster {
			continue
		}

		sum += b.Share
		winsTie := b.Share == best.Share && b.Obstacle.Rank() < best.Obstacle.Rank()
		if !found || b.Share > best.Share || winsTie {
			best, found = b, true
		}
	}
	best.Share = sum
	return best, found
}

// hasHTTPRule reports whether a rule of a routing object, such as a VirtualService, matches the request.
func (t *tunnelTraffic) hasHTTPRule() bool { return t.query.RuleBy != "" }

// describeHTTPRule names that rule and its object, or returns "".
func (t *tunnelTraffic) describeHTTPRule() string {
	if !t.hasHTTPRule() {
		return ""
	}
	return fmt.Sprintf("rule %q of %s", t.query.Rule.Name, t.query.RuleBy)
}
