package isthmus

import (
	"net"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// A virtual IP is a local address that stands for a service across clusters. Package answer gives it to clients
// instead of a cluster's own addresses if:
//
//   - the cluster is behind the tunnel, or its gateway listens on other ports than the service;
//   - the service has client affinity: a resolver hides the client's address from DNS, but kube-proxy sees it;
//   - the tunnel routes each HTTP request of the service; or
//   - virtual IPs are set to `always`.
//
// A service's virtual IP may forward to any of its clusters. It is thus no answer for a name that asks for particular
// ones, unless that cluster or member has a virtual IP of its own.

// acceptsVirtualIP reports whether the query may be answered with the decision's virtual IP. A name asks for
// particular clusters either directly (isClusterNamed), or by a topology zone or region (isScoped).
func (q *query) acceptsVirtualIP(isClusterNamed bool) bool {
	acceptsAnyCluster := !isClusterNamed && !q.isScoped()
	return acceptsAnyCluster || q.hasOwnVirtualIP
}

// routeTo returns the route for a client that is sent to a cluster: a virtual IP if one applies, or else the cluster's
// own addresses. Virtual IPs on loopback are returned only to clients on this host.
func (q *query) routeTo(d *answer.Decision, cluster int, v6 bool) *answer.Route {
	route := d.To(cluster, v6)
	isOnLoopback := isVirtualIP(route, d, cluster) && slices.ContainsFunc(route.V4, net.IP.IsLoopback)
	if isOnLoopback && !q.clientAddr.Unmap().IsLoopback() {
		return &d.Routes[cluster]
	}
	return route
}

// isVirtualIP reports whether the route that d.To has returned for a cluster is a virtual IP. For the cluster's own
// addresses, d.To returns a pointer into d.Routes.
func isVirtualIP(route *answer.Route, d *answer.Decision, cluster int) bool {
	return route != &d.Routes[cluster]
}

// narrowToCluster returns the decision for a name that asks for one cluster, and that cluster's index in it. It also
// records whether the cluster has a virtual IP of its own.
func (q *query) narrowToCluster(e *discovery.Entry, d *answer.Decision, cluster int, kind nameKind) (*answer.Decision, int) {
	// A cluster with its own virtual IP has an entry in which it is the only candidate.
	isServiceOrPort := kind == nameService || kind == namePort
	if clusterEntry := q.decider.ClusterEntry(e, cluster); clusterEntry != nil && isServiceOrPort {
		q.hasOwnVirtualIP = true
		return q.decider.Decide(clusterEntry), onlyCluster
	}

	// The client has no alternative, so Only keeps the cluster's addresses even if they are down.
	d, cluster = q.decider.Only(d, cluster)
	q.hasOwnVirtualIP = len(e.Candidates) == 1 && d.Tunnelled() // the service's virtual IP has only this cluster
	return d, cluster
}

// routesForTargets returns the routes for SRV, SVCB and HTTPS records that have clusters as their targets. Behind the
// tunnel, such a target needs a virtual IP of its own. ok is false if the target must be the service instead.
func (q *query) routesForTargets(d *answer.Decision, cluster int) (_ targetRoutes, ok bool) {
	if !d.Tunnelled() || q.isScoped() {
		return targetRoutes{decided: d.Routes}, true
	}
	if q.hasOwnVirtualIP {
		return targetRoutes{}, false // narrowToCluster has returned a service that has only the queried cluster
	}

	var overrides []*answer.Route
	for i := range d.Routes {
		route := &d.Routes[i]
		if route.Reach == locality.ByTunnel {
			clusterEntry := q.decider.ClusterEntry(d.Entry, i)
			if clusterEntry == nil {
				// This cluster has no virtual IP of its own. Fall back to the service, unless the query names a cluster.
				return targetRoutes{decided: d.Routes}, cluster != anyCluster
			}
			route = q.routeTo(q.decider.Decide(clusterEntry), onlyCluster, ipv4)
		}
		overrides = append(overrides, route)
	}
	return targetRoutes{decided: d.Routes, overrides: overrides}, true
}

// targetRoutes has the addresses of CLUSTER.SERVICE.NAMESPACE for each cluster of a service.
type targetRoutes struct {
	decided   []answer.Route  // the decision's routes
	overrides []*answer.Route // the same with virtual IPs for the clusters behind the tunnel; empty if none are used
}

// to returns the route to a cluster.
func (r *targetRoutes) to(cluster int) *answer.Route {
	if cluster < len(r.overrides) {
		return r.overrides[cluster]
	}
	return &r.decided[cluster]
}
