package tunnel

import (
	"cmp"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/requests"
)

// maxClusters limits the clusters that one connection tries, and maxAddresses the addresses of each.
const maxClusters, maxAddresses = 8, 3

// router routes connections and requests by the rankings of package serving.
type router struct {
	answer.Source
	decider *answer.Decider
	// observe may be nil, for a tunnel that has seen no failure.
	observe serving.Observer
	// tunnel is nil then, too.
	tunnel func() *proxy.Tunnel
}

// Router routes connections and requests.
type Router interface {
	proxy.Router
	requests.Router
}

// NewRouter returns the router of a tunnel that has made some observations. The decider must be that of the source.
func NewRouter(source answer.Source, decider *answer.Decider, observe serving.Observer) Router {
	return router{Source: source, decider: decider, observe: observe}
}

func (r router) world() serving.World { return serving.World{Source: r.decider, Observe: r.observe} }

// queryOf returns the query for a connection to one of the tunnel's listeners.
func queryOf(to proxy.Target) serving.Query {
	target := serving.Target{Service: discovery.Key(to.Service), Cluster: to.Cluster, Member: to.Member, Subset: to.Subset, WithLocal: to.WithLocal}
	return serving.Query{
		Name: serving.Name{Target: target}, Port: serving.Port{Number: to.Port, Protocol: protocol(to)}, Scope: outlier.Scope{Client: to.Client.Addr()},
	}
}

// targetOf is the inverse of queryOf, for a backend.
func targetOf(b *serving.Backend) proxy.Target {
	t := b.Target
	return proxy.Target{
		Service: string(t.Service), Cluster: t.Cluster, Member: t.Member, Subset: t.Subset, WithLocal: t.WithLocal,
		Port: b.Port.Number, UDP: b.Port.Protocol == discovery.UDP,
	}
}

// Route implements proxy.Router.
func (r router) Route(to proxy.Target, client netip.Addr) (peers []proxy.Peer) {
	ranking := r.world().Rank(queryOf(to))
	var tried []*serving.Backend
	for b := range ranking.InOrder(client) {
		tried = append(tried, b)
		if len(tried) == maxClusters {
			break
		}
	}
	isHeld := len(tried) > 0 && tried[len(tried)-1].Holds
	for i := 0; i < len(ranking.Backends) && !isHeld; i++ { // the local cluster is tried however many remote ones come before it
		b := &ranking.Backends[i]
		if b.Forwarding == route.Local && b.Obstacle.Rank() < serving.RankNever && !slices.Contains(tried, b) {
			tried = append(tried, b)
		}
	}
	for _, b := range tried {
		peers = append(peers, r.peersOf(b)...)
	}
	return peers
}

// observeWith returns the serving.Observer of a tunnel.
func (r router) observeWith(t func() *proxy.Tunnel) serving.Observer {
	return func(q serving.Query, b serving.Backend) serving.Obstacle {
		var links func() []proxy.Peer
		if b.Forwarding == route.Tunnel {
			links = func() []proxy.Peer { return tunnelPeers(r.decider.View(), b.Cluster) }
		}
		return t().Observe(targetOf(&b), b.Cluster, q.Scope, links)
	}
}

// selected returns the clusters that routing prefers for a target's new connections, whether or not they are ejected. DNS sends
// clients to the local one directly.
func (r router) selected(to proxy.Target) (clusters []string) {
	if to.Cluster != "" {
		return nil
	}
	to.WithLocal = true
	for _, b := range (serving.World{Source: r.decider}).Decide(queryOf(to)).Backends {
		if b.Share > 0 {
			clusters = append(clusters, b.Cluster)
		}
	}
	return clusters
}

// Ejection implements proxy.EjectionRouter.
func (r router) Ejection(to proxy.Target) proxy.Ejection {
	e, set := proxy.DefaultEjection(), r.decider.Policy(discovery.Key(to.Service)).Outliers()
	if set.Failures != nil {
		e.Failures = *set.Failures
	}
	e.Duration = cmp.Or(set.Ejection, e.Duration)
	return e
}

// isAffine reports whether the routing policy has client affinity for a service.
func (r router) isAffine(service discovery.Key) bool {
	exports := r.decider.Exports(serving.Target{Service: service, WithLocal: true})
	return exports != nil && exports.Affine
}

// keyOf returns the key of a target's virtual IP.
func keyOf(to proxy.Target) discovery.Key {
	switch {
	case to.Member != "":
		return answer.MemberKey(to.Member, to.Cluster, discovery.Key(to.Service))
	case to.WithLocal:
		return answer.ClusterKey(answer.AllClusters, discovery.Key(to.Service))
	case to.Cluster != "":
		return answer.ClusterKey(to.Cluster, discovery.Key(to.Service))
	}
	return discovery.Key(to.Service)
}

// health is what the table says about a target.
type health int

const (
	available   health = iota
	notServing         // its endpoints are only published, and may or may not accept connections
	unavailable        // no cluster can serve it
)

// outageAfter is how long new connections wait for a cluster that has vanished, as direct ones do. After that they are refused.
const outageAfter = 10 * time.Second

// isSilent reports whether a cluster has been unreachable for outageAfter. Without a recent link it uses the cluster's
// heartbeats, which are 10 s apart.
func (r router) isSilent(cluster string, lastSeen time.Time) bool {
	if lastSeen.IsZero() {
		return r.decider.Silent(cluster) >= 2*outageAfter
	}
	return time.Since(lastSeen) >= outageAfter
}

// health rates a target by its best backend. Ejections do not count, because only clients can end them.
func (r router) health(to proxy.Target, lastSeen func(cluster string) time.Time) health {
	best := unavailable
	for _, b := range (serving.World{Source: r.decider}).Rank(queryOf(to)).Backends {
		// A listener opens before its virtual IP is published, and only that gives a route through the tunnel.
		awaitsRoute := b.Obstacle == serving.NoPath && b.Ready > 0
		switch {
		case b.Obstacle.Rank() == serving.RankNever && !awaitsRoute:
		case b.Obstacle == serving.Unreachable && r.isSilent(b.Cluster, lastSeen(b.Cluster)):
		case b.Export.Serving > 0:
			return available
		default:
			best = notServing
		}
	}
	return best
}

func findPort(s *discovery.Service, to proxy.Target) *discovery.Port {
	i := slices.IndexFunc(s.Ports, func(p discovery.Port) bool { return p.Port == to.Port && p.Protocol == protocol(to) })
	if i < 0 {
		return nil
	}
	return &s.Ports[i]
}

// peersOf returns where a backend accepts connections: at its cluster's tunnel, or where DNS would send the client.
func (r router) peersOf(b *serving.Backend) []proxy.Peer {
	switch b.Forwarding {
	case route.Local:
		return []proxy.Peer{{Cluster: b.Cluster}}
	case route.Tunnel:
		return tunnelPeers(r.decider.View(), b.Cluster)
	default:
		return r.plaintextPeers(b)
	}
}

// plaintextPeers returns addresses of a backend's gateways or endpoints, even if they are down.
func (r router) plaintextPeers(b *serving.Backend) (peers []proxy.Peer) {
	only := &discovery.Entry{Key: b.Target.Service, Candidates: []discovery.Candidate{{Cluster: b.Cluster, Service: b.Export.Service}}}
	to := &r.decider.Decide(only).Routes[0]
	port := to.Port(findPort(b.Export.Service, targetOf(b)))
	if port == 0 {
		return nil
	}
	incarnation := r.Table.IncarnationOf(b.Cluster)
	for _, ip := range slices.Concat(to.Addresses(false, rand.Uint64), to.Addresses(true, rand.Uint64)) {
		addr := net.JoinHostPort(ip.String(), strconv.Itoa(int(port)))
		peers = append(peers, proxy.Peer{Cluster: b.Cluster, Incarnation: incarnation, Plain: true, Addr: addr})
	}
	return sample(peers)
}

// tunnelPeers returns addresses of a cluster's tunnel. Those that are down are used if there is no other.
func tunnelPeers(view *route.View, cluster string) []proxy.Peer {
	hops := view.TunnelHops(cluster)
	if len(hops) > 0 && hops[0].Relay != "" {
		return relayedPeers(view, cluster, hops)
	}
	var up, down []proxy.Peer
	incarnation := view.Record(cluster).Incarnation()
	for _, hop := range hops {
		addr := netip.AddrPortFrom(hop.Addr.Unmap(), hop.Gateway.Port).String()
		peer := proxy.Peer{Cluster: cluster, Incarnation: incarnation, Addr: addr}
		if hop.Health == locality.GatewayDown {
			down = append(down, peer)
		} else {
			up = append(up, peer)
		}
	}
	if len(up) == 0 {
		up = down
	}
	return sample(up)
}

// relayedPeers returns the paths to a cluster through relays: one address of each, and then a second one. Relays that fail their
// health checks come last.
func relayedPeers(view *route.View, cluster string, hops []route.Hop) []proxy.Peer {
	var rounds [4][]proxy.Peer
	incarnation := view.Record(cluster).Incarnation()
	for _, hop := range hops {
		first, addrs := 0, []string{""} // the local cluster needs no address
		if hop.Health == locality.GatewayDown {
			first = 2
		}
		if hop.Relay != view.Local().Name {
			addrs = sample(healthyRelayAddresses(view, hop.Relay))
		}
		for n, addr := range addrs[:min(len(addrs), 2)] {
			rounds[first+n] = append(rounds[first+n], proxy.Peer{Cluster: cluster, Incarnation: incarnation, Via: hop.Relay, Addr: addr})
		}
	}
	return slices.Concat(rounds[:]...)
}

// healthyRelayAddresses omits the addresses of a relay that are down, such as those of an IP family that the local cluster lacks,
// unless all are.
func healthyRelayAddresses(view *route.View, relay string) []string {
	healthy := view.RelayAddresses(relay)
	for _, hop := range view.TunnelHops(relay) {
		if hop.Health == locality.GatewayDown {
			down := netip.AddrPortFrom(hop.Addr.Unmap(), hop.Gateway.Port).String()
			healthy = slices.DeleteFunc(healthy, func(addr string) bool { return addr == down })
		}
	}

	if len(healthy) == 0 {
		return view.RelayAddresses(relay)
	}
	return healthy
}

// sample returns up to maxAddresses of the addresses, in random order.
func sample[T any](addrs []T) []T {
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs[:min(len(addrs), maxAddresses)]
}
