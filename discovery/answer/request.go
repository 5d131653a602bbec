package answer

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/httprule"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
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
	return s.optsIn(e) && hasHTTPPort(e)
}

// optsIn reports whether the routing policy or any cluster asks for per-request routing.
func (s *state) optsIn(e *discovery.Entry) bool {
	if balance := s.policies.For(e.Key).Balance(); balance != "" {
		return balance == locality.BalanceRequest
	}
	return slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool { return c.Service.PerRequest })
}

// hasHTTPPort reports whether httpPorts returns any. The tunnel asks for each request.
func hasHTTPPort(e *discovery.Entry) bool {
	for _, c := range e.Candidates {
		for _, p := range c.Service.Ports {
			if p.IsHTTP() && IsHTTPPort(e, p.Port) {
				return true
			}
		}
	}
	return false
}

// httpPorts returns the ports for which IsHTTPPort holds.
func httpPorts(e *discovery.Entry) (all []serving.Port) {
	for _, c := range e.Candidates {
		for _, p := range c.Service.Ports {
			if port := serving.PortOf(p); p.IsHTTP() && !slices.Contains(all, port) && IsHTTPPort(e, p.Port) {
				all = append(all, port)
			}
		}
	}
	return all
}

// explainPortDispute says why a port of a service that has opted in is routed per connection, or returns "".
func (s *state) explainPortDispute(e *discovery.Entry) string {
	if !s.optsIn(e) {
		return ""
	}
	for _, c := range e.Candidates {
		for _, p := range c.Service.Ports {
			isDisputed := func(o discovery.Port) bool { return serving.PortOf(o) == serving.PortOf(p) && !o.IsHTTP() }
			i := slices.IndexFunc(e.Candidates, func(o discovery.Candidate) bool { return slices.ContainsFunc(o.Service.Ports, isDisputed) })
			if p.IsHTTP() && i >= 0 {
				return fmt.Sprintf("port %d is routed per connection, because it is an HTTP port in %s but not in %s: name it http there, or set its appProtocol",
					p.Port, c.Cluster, e.Candidates[i].Cluster)
			}
		}
	}
	return ""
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
