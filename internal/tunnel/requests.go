package tunnel

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/httprule"
	"github.com/isthmus-dns/isthmus/internal/route"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/requests"
)

// This file makes the router a requests.Router.

// Wants implements requests.Router. Connections to a member stay as they are.
func (r router) Wants(to proxy.Target) bool {
	e := r.Table.Lookup(discovery.Key(to.Service))
	return to.Member == "" && r.decider.PerRequest(e) && answer.IsHTTPPort(e, to.Port)
}

// Rule implements requests.Router. A cluster's own name has no rules.
func (r router) Rule(to proxy.Target, request *http.Request) *httprule.Rule {
	if to.Cluster != "" {
		return &httprule.Rule{}
	}
	rule, _ := r.decider.RequestRules().Find(to.Service, request)
	return rule
}

// Backends implements requests.Router.
func (r router) Backends(to proxy.Target, d httprule.Destination, yield func(requests.Backend) bool) {
	isOther := d.Service != "" && d.Service != to.Service
	if isOther {
		to.Service, to.WithLocal = d.Service, true
	}
	if to.Port = cmp.Or(d.Port, to.Port); d.Local {
		d.Cluster = r.Viewer().Cluster
	}
	e := r.Table.Lookup(discovery.Key(to.Service))
	if to.Cluster != "" {
		e = r.decider.Behind(keyOf(to))
	}
	if e = withPort(e, to); e != nil && d.Cluster != "" {
		e = &discovery.Entry{Key: e.Key, Candidates: slices.DeleteFunc(slices.Clone(e.Candidates), func(c discovery.Candidate) bool { return c.Cluster != d.Cluster })}
	}
	for decision, i := range r.inOrder(e, to.Client.Addr()) {
		c, reason := decision.Entry.Candidates[i], decision.All.Verdicts[i].Reason
		if isOther { // a rule must not make the tunnel dial an address that a tenant has chosen
			if by := r.decider.Paths().Forwarding(c, decision.Routes[i].Reach, false); by != route.Local && by != route.Tunnel {
				continue
			}
		}
		b := requests.Backend{
			Target: to, Cluster: c.Cluster, Pinned: d.Cluster != "", Servers: int(c.Service.Ready()), Drained: reason == locality.ReasonSpare, Down: reason.FailsChecks(),
			Peers: func() []proxy.Peer { return r.candidatePeers(decision, i, to) },
		}
		if decision.All.Affine() {
			b.Servers = 1
		}
		if !yield(b) {
			return
		}
	}
}
