package answer

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/httprule"
)

// PerRequest reports whether the local tunnel should route each request to the HTTP ports of a service. e may be nil.
func (t *tracker) PerRequest(e *discovery.Entry) bool {
	s := t.current()
	return s != nil && s.perRequest(e)
}

func (s *state) perRequest(e *discovery.Entry) bool {
	if e == nil || strings.Count(string(e.Key), ".") > 1 {
		return false
	}
	balance := s.policies.For(e.Key).Balance()
	return slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool {
		return (balance == locality.BalanceRequest || balance == "" && c.Service.PerRequest) && slices.ContainsFunc(c.Service.Ports, discovery.Port.IsHTTP)
	})
}

// includesLocal reports whether the virtual IP of a service also stands for the local cluster.
func (s *state) includesLocal(e *discovery.Entry) bool {
	return s.viewer.VirtualIPs == discovery.VirtualIPsAlways || s.gateways != nil && len(s.gateways.Ports[e.Key]) > 0 && s.perRequest(e)
}

// IsHTTPPort reports whether all clusters that have a TCP port say that it is for HTTP.
func IsHTTPPort(e *discovery.Entry, number uint16) (found bool) {
	for _, c := range e.Candidates {
		for _, p := range c.Service.Ports {
			if p.Port == number && p.Protocol == discovery.TCP {
				if found = p.IsHTTP(); !found {
					return false
				}
			}
		}
	}
	return found
}

// RequestRules returns the rules of the local cluster's VirtualServices.
func (t *tracker) RequestRules() httprule.Set {
	if s := t.current(); s != nil {
		return s.rules()
	}
	return nil
}

// decodeRules decodes rules at their first use, because agents have none for them.
func (t *tracker) decodeRules(text string) func() httprule.Set {
	return sync.OnceValue(func() httprule.Set {
		rules, err := httprule.Decode(text)
		if err != nil {
			t.logger.Warn("invalid request rules from the watcher, using none", "err", err)
		}
		return rules
	})
}

// Request explains the routing of one HTTP request.
type Request struct {
	// Rule and By name the rule that applies, and its VirtualService. They are absent if there is none.
	Rule           string  `json:"rule,omitempty"`
	By             string  `json:"by,omitempty"`
	TimeoutSeconds float64 `json:"timeoutSeconds,omitempty"`
	Retries        int     `json:"retries,omitempty"`
	// Destinations are where it goes, unless the tunnel has ejected a cluster.
	Destinations []RequestShare `json:"destinations"`
}

// RequestShare is a service in one cluster, and the part of such requests that it gets.
type RequestShare struct {
	Service string  `json:"service"`
	Cluster string  `json:"cluster,omitempty"` // absent if none is named, and none can serve
	State   string  `json:"state"`             // in, standby or out
	Share   float64 `json:"share"`
}

func (d *Decider) explainRequest(s *state, service discovery.Key, q Question) (*Request, error) {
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
	rule, by := d.RequestRules().Find(string(service), r)
	out, total := &Request{Rule: rule.Name, By: by, TimeoutSeconds: rule.Timeout.Seconds(), Retries: rule.Retries.Attempts}, 0.0
	byWeight := func(x, y httprule.Destination) int { return cmp.Compare(y.Weight, x.Weight) }
	for _, to := range slices.SortedStableFunc(slices.Values(rule.Destinations()), byWeight) {
		if to.Service = cmp.Or(to.Service, string(service)); to.Local {
			to.Cluster = s.viewer.Cluster
		}
		if total == 0 { // a standby takes over
			to.Weight = max(to.Weight, 1)
		}
		for _, share := range d.sharesOf(to, q.Without) {
			out.Destinations, total = append(out.Destinations, share), total+share.Share
		}
	}
	for i := 0; total > 0 && i < len(out.Destinations); i++ {
		out.Destinations[i].Share /= total
	}
	return out, nil
}

// sharesOf divides the weight of a destination among its clusters.
func (d *Decider) sharesOf(to httprule.Destination, without []string) (all []RequestShare) {
	if e := d.source.Table.Lookup(discovery.Key(to.Service)); e != nil {
		e = &discovery.Entry{Key: e.Key, Candidates: slices.DeleteFunc(slices.Clone(e.Candidates), func(c discovery.Candidate) bool {
			return to.Cluster != "" && c.Cluster != to.Cluster || slices.Contains(without, c.Cluster)
		})}
		for i, v := range d.Decide(e).All.Verdicts {
			share := RequestShare{to.Service, e.Candidates[i].Cluster, "in", v.Share * float64(to.Weight)}
			if to.Cluster != "" && (v.Reason == locality.ReasonSpare || v.Reason.FailsChecks()) || to.Weight == 0 {
				share.State, share.Share = "standby", 0
			}
			if v.In {
				all = append(all, share)
			}
		}
	}
	if len(all) == 0 {
		return []RequestShare{{Service: to.Service, Cluster: to.Cluster, State: "out"}}
	}
	return all
}
