package tunnel

import (
	"net/http"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/routing/httprule"
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/requests"
)

// This file makes the router a requests.Router.

// Wants implements requests.Router. Connections to a member stay as they are.
func (r router) Wants(to proxy.Target) bool {
	e := r.Table.Lookup(discovery.Key(to.Service))
	return to.Member == "" && r.decider.PerRequest(e) && answer.IsHTTPPort(e, to.Port)
}

// HasRules implements requests.Router.
func (r router) HasRules(to proxy.Target) bool {
	return to.Cluster == "" && r.decider.RequestRules().HasRules(to.Service)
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
func (r router) Backends(to proxy.Target, rule *httprule.Rule, scope outlier.Scope, yield func(requests.Backend) bool) {
	q := queryOf(to)
	q.Rule, q.Scope = rule, scope
	ranking := r.world().Rank(q)
	for b := range ranking.InOrder(to.Client.Addr()) {
		backend := requests.Backend{
			Target: targetOf(b), Cluster: b.Cluster, Export: &export{r, b, to.Client}, Revision: b.Export.Service, Ready: int(b.Ready),
			Rank: b.Rank(), Pinned: b.Pinned, Affine: isAffine(b), Standby: b.Standby, Down: r.isDown(b),
			Splits: b.Splits, MaxRequests: int(b.Export.Service.FailoverSettings().MaxRequests),
		}
		backend.Target.Client = to.Client
		if !yield(backend) {
			return
		}
	}
}

func isAffine(b *serving.Backend) bool { return b.Affine || b.Export.Service.ClientAffinity }

// isDown reports whether a backend's cluster has been unreachable for so long that connections would be refused too.
func (r router) isDown(b *serving.Backend) bool {
	if r.tunnel == nil || b.Holds || b.Obstacle.Rank() < serving.RankUnreachable {
		return false
	}
	t := r.tunnel()
	isUnreachable := b.Obstacle == serving.Unreachable || b.Obstacle == serving.Disconnected
	return isUnreachable && (r.isSilent(b.Cluster, t.LastSeen(b.Cluster)) || slices.Contains(t.Disconnected(outageAfter), b.Cluster))
}

// export implements requests.Export.
type export struct {
	router  router
	backend *serving.Backend
	client  netip.AddrPort
}

func (e *export) Peers() []proxy.Peer { return e.router.peersOf(e.backend) }

func (e *export) Tolerates() locality.Tolerated {
	return e.router.decider.Policy(e.backend.Target.Service).Outliers().Tolerates
}

func (e *export) Admits(c access.Client) bool {
	c.Cluster = e.router.Viewer().Cluster
	return e.backend.Export.Service.Policy(e.backend.Cluster).Decide(c).Admits()
}

// Servers returns what the exporter's gate chooses from. Behind a ClusterIP or a gateway, servers cannot be told apart.
func (e *export) Servers() []netip.AddrPort {
	b, s := e.backend, e.backend.Export.Service
	isBehindClusterIP := !usesPods(s, targetOf(b)) && b.Target.Subset == "" && len(s.ClusterIPs) > 0
	if isBehindClusterIP || b.Forwarding != route.Local && b.Forwarding != route.Tunnel {
		return nil
	}
	all, _ := serversOf(s, targetOf(b)) // none after an error
	if isAffine(b) {
		moveOwnToFront(all, e.client.Addr())
	}
	return all
}
