package answer

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// The tunnel knows more than DNS: the port, the rules for HTTP requests, and the clusters that it has ejected after
// failures. So it may send clients elsewhere than the decision says. This file asks package serving where, as the
// tunnel does, and corrects the explanation.
//
// explainTunnel asks once, and correctVerdict applies the result to each cluster. A backend is a port of a service
// in one cluster. Its obstacle is what speaks against using it, if anything.

// traffic is where the tunnel sends the local clients of a Question.
type traffic struct {
	query    serving.Query
	clusters []serving.Backend
	// isForOnePort reports that other ports may have other verdicts.
	isForOnePort bool
}

// explainTunnel sets ex.traffic, and adds the port and the request that it is for to the explanation.
func (ex *explainer) explainTunnel(q Question, out *Explanation) error {
	t, err := ex.decider.trafficOf(ex.entry, q)
	if err != nil {
		return err
	}
	if dispute := ex.state.explainPortDispute(ex.entry); dispute != "" {
		out.Problems = append(out.Problems, dispute)
	}
	if t == nil {
		return nil
	}

	ex.traffic = t
	out.Request = t.explainRequest()
	if t.isForOnePort {
		out.Port = t.query.Port.Number
	}
	return nil
}

// trafficOf returns where the tunnel sends the clients of a question, or nil if they do not use the tunnel.
func (d *Decider) trafficOf(e *discovery.Entry, q Question) (*traffic, error) {
	world := serving.World{Source: d, Observe: q.Observe}
	// One query for each port, and at least one. A port that is routed per request comes with its default Rule.
	ports := world.Ports(serving.Name{Target: serving.Target{Service: e.Key}, Global: true})
	query, err := choosePort(e, ports, q.Port)
	if err != nil {
		return nil, err
	}

	query.Without = q.Without
	if query.Rule != nil { // replace the default with the rule for the question's request
		r, err := requestOf(q)
		if err != nil {
			return nil, err
		}
		query.Rule, query.RuleBy = d.RequestRules().Find(string(e.Key), r)
	}

	verdict := world.Decide(query)
	if !verdict.UsesTunnel() {
		return nil, nil
	}
	lacksPort := func(b serving.Backend) bool { return b.Obstacle == serving.NoPort }
	isForOnePort := len(ports) > 1 || slices.ContainsFunc(verdict.Backends, lacksPort)
	return &traffic{query: query, clusters: verdict.Clusters(), isForOnePort: isForOnePort}, nil
}

// choosePort returns the query for a port number. For 0 it prefers a port that is routed per request, and then the one
// that most clusters have.
func choosePort(e *discovery.Entry, ports []serving.Query, number uint16) (serving.Query, error) {
	if number != 0 {
		i := slices.IndexFunc(ports, func(q serving.Query) bool { return q.Port.Number == number })
		if i < 0 {
			return serving.Query{}, questionErrorf("port %d: %s has no such port: `isthmus list -o json` shows its ports", number, e.Key)
		}
		return ports[i], nil
	}

	score := func(q serving.Query) (n int) {
		isSame := func(p discovery.Port) bool { return serving.PortOf(p) == q.Port && !p.Metrics() }
		for _, c := range e.Candidates {
			if slices.ContainsFunc(c.Service.Ports, isSame) {
				n++
			}
		}
		// The bonus for per-request routing is as large as the count above can be.
		if q.Rule != nil {
			n += len(e.Candidates)
		}
		return n
	}
	return slices.MaxFunc(ports, func(a, b serving.Query) int { return cmp.Compare(score(a), score(b)) }), nil
}

// The labels of Explained.Reason for what only the tunnel decides.
const (
	reasonEjected  = "ejected"
	reasonRule     = "request_rule"
	reasonFallback = "fallback"
)

// correctVerdict changes the verdict of DNS about a cluster to that of the tunnel. It returns a label (reason) and a
// text (rule) that explain the difference, or two empty strings to keep those of DNS.
func (t *traffic) correctVerdict(v *locality.Verdict, c *locality.Candidate) (reason, rule string) {
	b, isDestination := t.backendIn(c.Cluster)
	// DNS had the cluster selected (wasIn), unusable (wasOut), or on standby (neither).
	wasIn := v.In
	wasOut := v.Tier == locality.TierOut
	v.In = b.Share > 0
	v.Share = b.Share

	byRule := ""
	if t.query.RuleBy != "" {
		byRule = fmt.Sprintf("rule %q of %s", t.query.Rule.Name, t.query.RuleBy)
	}

	if v.In {
		if wasOut {
			v.Tier = locality.TierOther
		}
		return explainUsedBackend(b, wasIn, byRule)
	}

	// The tunnel sends nothing there. The cluster is on standby, unless it is or becomes TierOut.
	switch {
	case wasOut:
		return "", ""
	case !isDestination:
		v.Tier = locality.TierOut
		return reasonRule, byRule + " has no destination there"
	case b.Obstacle.Rank() == serving.RankEjected:
		v.Tier = locality.TierOut
		return reasonEjected, "ejected: " + b.Obstacle.String()
	case !b.Obstacle.Works():
		v.Tier = locality.TierOut
		return string(b.Obstacle), b.Obstacle.String()
	case wasIn && byRule != "":
		return reasonRule, byRule + " prefers other destinations"
	}
	return "", ""
}

// explainUsedBackend is the part of correctVerdict for a backend that gets traffic. wasIn says that DNS selects it too.
func explainUsedBackend(b serving.Backend, wasIn bool, byRule string) (reason, rule string) {
	switch {
	case b.Obstacle == serving.Awaited: // no endpoint is ready, but its failover delay is still running
		return string(serving.Awaited), b.Obstacle.String()
	case b.Holds && b.Obstacle != serving.None:
		return string(serving.Awaited), "its failover delay keeps the clients: " + b.Obstacle.String()
	case b.Obstacle.Rank() == serving.RankEjected:
		return reasonEjected, "ejected, but no alternative: " + b.Obstacle.String()
	case b.Pinned: // the HTTP rule names its cluster or region
		return reasonRule, byRule
	case !wasIn:
		return reasonFallback, "the preferred clusters cannot serve"
	}
	return "", ""
}

// backendIn returns the best of the requested service's backends in a cluster, with the share of all its subsets.
func (t *traffic) backendIn(cluster string) (best serving.Backend, found bool) {
	sum := 0.0
	for _, b := range t.clusters {
		if b.Target.Service != t.query.Service || b.Cluster != cluster {
			continue
		}

		sum += b.Share
		// The larger share wins, and then the lesser obstacle.
		if !found || cmp.Or(cmp.Compare(best.Share, b.Share), cmp.Compare(b.Obstacle.Rank(), best.Obstacle.Rank())) < 0 {
			best, found = b, true
		}
	}
	best.Share = sum
	return best, found
}
