package tunnel

import (
	"net/http"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/internal/httprule"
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
func (r router) Backends(to proxy.Target, rule *httprule.Rule, yield func(requests.Backend) bool) {
	q := queryOf(to)
	q.Rule = rule
	verdict := r.world().Rank(q)
	for b := range verdict.InOrder(to.Client.Addr()) {
		backend := requests.Backend{
			Target: targetOf(b), Cluster: b.Cluster, Rank: b.Obstacle.Rank(), Pinned: b.Pinned, Servers: int(b.Ready),
			Peers: func() []proxy.Peer { return r.peersOf(b) },
		}
		backend.Target.Client = to.Client
		if b.Affine {
			backend.Servers = 1
		}
		if !yield(backend) {
			return
		}
	}
}
