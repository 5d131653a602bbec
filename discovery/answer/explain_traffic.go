package answer

import (
	"cmp"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// The tunnel knows more than DNS: the port, the rules for HTTP requests, and the clusters that it has ejected after
// failures. So it may send clients elsewhere than the decision says. To find out where, this file turns a Question into
// the query that the tunnel would pass to package serving.

// tunnelTraffic is where the tunnel sends the local clients of a Question.
type tunnelTraffic struct {
	query         serving.Query     // the port and, if it is balanced per request, the HTTP rule that matches
	backends      []serving.Backend // the destinations in each cluster, with their shares of the traffic
	dependsOnPort bool              // the service's other ports may be routed differently
}

// explainTunnel adds the port and the HTTP request to the explanation, if the clients use the tunnel. It keeps their
// traffic in ex.tunnel, for the description of each cluster.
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

	ex.tunnel = t
	out.Request = t.explainRequest()
	if t.dependsOnPort {
		out.Port = t.query.Port.Number
	}
	return nil
}

// trafficOf returns where the tunnel sends the clients of a question, or nil if they do not use the tunnel.
func (d *Decider) trafficOf(e *discovery.Entry, q Question) (*tunnelTraffic, error) {
	world := serving.World{Source: d, Observe: q.Observe}
	// Ports returns one query for each port of the service, and at least one.
	queries := world.Ports(serving.Name{Target: serving.Target{Service: e.Key}, Global: true})
	query, err := choosePort(e, queries, q.Port)
	if err != nil {
		return nil, err
	}

	query.Without = q.Without
	if isPerRequest(query) {
		// So far, the query has the rule for a request without a special method, path or header.
		request, err := requestOf(q)
		if err != nil {
			return nil, err
		}
		query.Rule, query.RuleBy = d.RequestRules().Find(string(e.Key), request)
	}

	ranking := world.Decide(query)
	if !ranking.UsesTunnel() {
		return nil, nil
	}
	if isPerRequest(query) && query.Rule.Unsupported != "" { // the tunnel responds itself
		return &tunnelTraffic{query: query, dependsOnPort: len(queries) > 1}, nil
	}
	lacksPort := func(b serving.Backend) bool { return b.Obstacle == serving.NoPort }
	dependsOnPort := len(queries) > 1 || slices.ContainsFunc(ranking.Backends, lacksPort)
	return &tunnelTraffic{query: query, backends: ranking.Clusters(), dependsOnPort: dependsOnPort}, nil
}

// choosePort returns the query for a port number, or for the main port if the question names none.
func choosePort(e *discovery.Entry, queries []serving.Query, number uint16) (serving.Query, error) {
	if number == 0 {
		return chooseMainPort(e, queries), nil
	}

	for _, query := range queries {
		if query.Port.Number == number {
			return query, nil
		}
	}
	return serving.Query{}, questionErrorf("port %d: %s has no such port: `isthmus list -o json` shows its ports", number, e.Key)
}

// chooseMainPort prefers a port that is balanced per request, and then the one that most clusters have.
func chooseMainPort(e *discovery.Entry, queries []serving.Query) serving.Query {
	score := func(query serving.Query) int {
		n := countClustersWithPort(e, query.Port)
		if isPerRequest(query) {
			n += len(e.Candidates) // as much as a port can score otherwise
		}
		return n
	}
	return slices.MaxFunc(queries, func(a, b serving.Query) int { return cmp.Compare(score(a), score(b)) })
}

// countClustersWithPort counts the clusters that export a port, other than for metrics.
func countClustersWithPort(e *discovery.Entry, port serving.Port) (n int) {
	isSame := func(p discovery.Port) bool { return serving.PortOf(p) == port && !p.Metrics() }
	for _, c := range e.Candidates {
		if slices.ContainsFunc(c.Service.Ports, isSame) {
			n++
		}
	}
	return n
}

// isPerRequest reports whether the tunnel routes each HTTP request on a query's port. Only such a query has a rule.
func isPerRequest(query serving.Query) bool { return query.Rule != nil }
