package answer

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// Request explains the routing of one HTTP request.
type Request struct {
	// Rule and By name the rule that applies, and its VirtualService. They are absent if there is none.
	Rule           string  `json:"rule,omitempty"`
	By             string  `json:"by,omitempty"`
	TimeoutSeconds float64 `json:"timeoutSeconds,omitempty"`
	Retries        int     `json:"retries,omitempty"`
	// Destinations are where it may go, those with the largest share first.
	Destinations []RequestShare `json:"destinations"`
}

// RequestShare is a service in one cluster, and the part of such requests that it gets.
type RequestShare struct {
	Service string  `json:"service"`
	Subset  string  `json:"subset,omitempty"`
	Cluster string  `json:"cluster,omitempty"` // absent if none is named, and none exports the service
	State   string  `json:"state"`             // in, standby or out
	Share   float64 `json:"share"`
	// Obstacle says what stands against it, if anything does.
	Obstacle string `json:"obstacle,omitempty"`
}

// traffic is where the local clients of a Question really go: the tunnel knows ports, rules and ejections, which DNS does not.
type traffic struct {
	query    serving.Query
	clusters []serving.Backend
	// isForOnePort reports that other ports may have other verdicts.
	isForOnePort bool
}

// trafficOf returns nil if the clients do not use the tunnel.
func (d *Decider) trafficOf(e *discovery.Entry, q Question) (*traffic, error) {
	world := serving.World{Source: d, Observe: q.Observe}
	ports := world.Ports(serving.Name{Target: serving.Target{Service: e.Key}, Global: true})
	query, err := choosePort(e, ports, q.Port)
	if err != nil {
		return nil, err
	}
	query.Without = q.Without
	if query.Rule != nil {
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
	return &traffic{query: query, clusters: verdict.Clusters(), isForOnePort: len(ports) > 1 || slices.ContainsFunc(verdict.Backends, lacksPort)}, nil
}

// choosePort returns the query for a port. For 0 it prefers one that is routed per request, and then the one that most clusters have.
func choosePort(e *discovery.Entry, ports []serving.Query, number uint16) (serving.Query, error) {
	if number != 0 {
		i := slices.IndexFunc(ports, func(q serving.Query) bool { return q.Port.Number == number })
		if i < 0 {
			return serving.Query{}, detailedError{ErrQuestion, fmt.Sprintf("port %d: %s has no such port: `isthmus list -o json` shows its ports", number, e.Key)}
		}
		return ports[i], nil
	}
	score := func(q serving.Query) (n int) {
		for _, c := range e.Candidates {
			if slices.ContainsFunc(c.Service.Ports, func(p discovery.Port) bool { return serving.PortOf(p) == q.Port && !p.Metrics() }) {
				n++
			}
		}
		if q.Rule != nil {
			n += len(e.Candidates)
		}
		return n
	}
	return slices.MaxFunc(ports, func(a, b serving.Query) int { return cmp.Compare(score(a), score(b)) }), nil
}

func requestOf(q Question) (*http.Request, error) {
	target, err := url.ParseRequestURI(cmp.Or(q.Path, "/"))
	if err != nil {
		return nil, detailedError{ErrQuestion, fmt.Sprintf("path %.255q: want one like /orders/1", q.Path)}
	}
	r := &http.Request{Method: strings.ToUpper(cmp.Or(q.Method, http.MethodGet)), URL: target, Header: http.Header{}}
	for _, header := range q.Headers {
		i := strings.IndexAny(header, "=:")
		if i < 1 {
			return nil, detailedError{ErrQuestion, fmt.Sprintf("header %.255q: want NAME=VALUE", header)}
		}
		r.Header.Add(strings.TrimSpace(header[:i]), strings.TrimSpace(header[i+1:]))
	}
	r.Host = cmp.Or(r.Header.Get("Host"), q.Name)
	return r, nil
}

// request returns nil unless the tunnel routes each request.
func (t *traffic) request() *Request {
	rule := t.query.Rule
	if rule == nil {
		return nil
	}
	out := &Request{Rule: rule.Name, By: t.query.RuleBy, TimeoutSeconds: rule.Timeout.Seconds(), Retries: rule.Retries.Attempts}
	for _, b := range t.clusters {
		share := RequestShare{
			Service: string(b.Target.Service), Subset: b.Subset, Cluster: b.Cluster, State: "out", Share: b.Share, Obstacle: b.Obstacle.String(),
		}
		switch {
		case b.Share > 0:
			share.State = "in"
		case b.Obstacle.Works():
			share.State = "standby"
		}
		out.Destinations = append(out.Destinations, share)
	}
	slices.SortStableFunc(out.Destinations, func(a, b RequestShare) int { return cmp.Compare(b.Share, a.Share) })
	return out
}

// The labels of Explained.Reason for what only the tunnel decides.
const (
	reasonEjected  = "ejected"
	reasonRule     = "request_rule"
	reasonFallback = "fallback"
)

// backendIn returns the best of the requested service's backends in a cluster, with the share of all its subsets.
func (t *traffic) backendIn(cluster string) (best serving.Backend, found bool) {
	sum := 0.0
	for _, b := range t.clusters {
		if b.Target.Service != t.query.Service || b.Cluster != cluster {
			continue
		}
		sum += b.Share
		if !found || cmp.Or(cmp.Compare(best.Share, b.Share), cmp.Compare(b.Obstacle.Rank(), best.Obstacle.Rank())) < 0 {
			best, found = b, true
		}
	}
	best.Share = sum
	return best, found
}

// correct applies the tunnel's verdict to that of DNS about a cluster. It returns why the state differs, or two empty strings.
func (t *traffic) correct(v *locality.Verdict, c *locality.Candidate) (reason, rule string) {
	b, isDestination := t.backendIn(c.Cluster)
	wasIn, wasOut := v.In, v.Tier == locality.TierOut
	v.In, v.Share = b.Share > 0, b.Share
	byRule := ""
	if t.query.RuleBy != "" {
		byRule = fmt.Sprintf("rule %q of %s", t.query.Rule.Name, t.query.RuleBy)
	}
	if v.In && wasOut {
		v.Tier = locality.TierOther
	}
	switch {
	case v.In && b.Obstacle == serving.Awaited:
		return string(serving.Awaited), b.Obstacle.String()
	case v.In && b.Holds && b.Obstacle != serving.None:
		return string(serving.Awaited), "its failover delay keeps the clients: " + b.Obstacle.String()
	case v.In && b.Obstacle.Rank() == serving.RankEjected:
		return reasonEjected, "ejected, but no alternative: " + b.Obstacle.String()
	case v.In && b.Pinned:
		return reasonRule, byRule
	case v.In && !wasIn:
		return reasonFallback, "the preferred clusters cannot serve"
	case v.In || wasOut:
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
