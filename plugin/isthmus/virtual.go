package isthmus

import (
	"net"
	"net/netip"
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
// particular clusters either directly (isClusterNamed), or by a topology zone or region (q.scopePrefix).
func (q *query) acceptsVirtualIP(isClusterNamed bool) bool {
	acceptsAnyCluster := !isClusterNamed && q.scopePrefix == ""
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
	q.hasOwnVirtualIP = len(e.Candidates) == 1 && d.Tunnelled() // no other cluster shares the service's virtual IP
	return d, cluster
}

// perClusterRoutes returns a route to each cluster, for records that name clusters as their targets, such as SRV.
// It returns nil if no cluster is behind the tunnel, if one behind it lacks a virtual IP of its own, or if the query
// is already narrowed to such a virtual IP, a topology zone or a region.
func (q *query) perClusterRoutes(d *answer.Decision) (routes []*answer.Route) {
	if !d.Tunnelled() || q.hasOwnVirtualIP || q.scopePrefix != "" {
		return nil
	}

	for i := range d.Routes {
		route := &d.Routes[i]
		if route.Reach == locality.ByTunnel {
			clusterEntry := q.decider.ClusterEntry(d.Entry, i)
			if clusterEntry == nil {
				return nil
			}
			route = q.routeTo(q.decider.Decide(clusterEntry), onlyCluster, ipv4)
		}
		routes = append(routes, route)
	}
	return routes
}

// hasOnlyServiceAddress reports whether records such as SRV must have the service itself as their target, given that
// perClusterRoutes returned nil: behind the tunnel, CLUSTER.SERVICE.NAMESPACE has no address without a virtual IP.
func (q *query) hasOnlyServiceAddress(d *answer.Decision, cluster int) bool {
	return d.Tunnelled() && q.scopePrefix == "" && q.acceptsVirtualIP(cluster != anyCluster)
}

// tunnelMembersRoute returns a route to the virtual IPs of a headless service's members in a cluster behind the tunnel.
func (q *query) tunnelMembersRoute(c *discovery.Candidate) *answer.Route {
	var addrs []netip.Addr
	for _, member := range c.Service.Endpoints {
		addrs = append(addrs, q.memberVirtualIPs(member.Hostname, c.Cluster, c.Service.Key())...)
	}
	return new(answer.NewRoute(locality.ByService, addrs))
}

// memberVirtualIPs returns the virtual IPs of one member of a headless service.
func (q *query) memberVirtualIPs(host, cluster string, service discovery.Key) []netip.Addr {
	return q.link.Gateways().VirtualIPs(answer.MemberKey(host, cluster, service))
}
