package tunnel

import (
	"cmp"
	"iter"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/route"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

// maxClusters limits the clusters that one connection tries, and maxAddresses the addresses of each.
const maxClusters, maxAddresses = 8, 3

// router routes each connection to the cluster that DNS would choose, followed by the failover clusters.
type router struct {
	answer.Source
	decider *answer.Decider
}

// NewRouter returns the tunnel's router. The decider must be that of the source.
func NewRouter(source answer.Source, decider *answer.Decider) proxy.Router {
	return router{source, decider}
}

// Route implements proxy.Router.
func (r router) Route(to proxy.Target, client netip.Addr) (peers []proxy.Peer) {
	for d, i := range r.inOrder(withPort(r.decider.Behind(keyOf(to)), to), client) {
		peers = append(peers, r.candidatePeers(d, i, to)...)
	}
	local := r.localFallback(to, peers)
	if i := slices.IndexFunc(peers, func(p proxy.Peer) bool { return r.isDrained(p.Cluster, to) }); i >= 0 && local != nil && !r.isDrained(local[0].Cluster, to) {
		return slices.Insert(peers, i, local...)
	}
	return append(peers, local...)
}

// inOrder yields candidates with their decisions. Each is where the client would be sent if those before did not exist.
func (r router) inOrder(e *discovery.Entry, client netip.Addr) iter.Seq2[*answer.Decision, int] {
	return func(yield func(*answer.Decision, int) bool) {
		for n := 0; n < maxClusters && e != nil && len(e.Candidates) > 0; n++ {
			d := r.decider.Decide(e)
			if d == nil { // the clients' locality is not known yet
				return
			}
			i := pickCandidate(d.All, client)
			if i < 0 || !yield(d, i) {
				return
			}
			e = &discovery.Entry{Key: e.Key, Candidates: slices.Delete(slices.Clone(e.Candidates), i, i+1)}
		}
	}
}

// withPort returns the candidates that have a target's port, or nil.
func withPort(e *discovery.Entry, to proxy.Target) *discovery.Entry {
	if e == nil {
		return nil
	}
	if left := slices.DeleteFunc(slices.Clone(e.Candidates), func(c discovery.Candidate) bool { return findPort(c.Service, to) == nil }); len(left) < len(e.Candidates) {
		return &discovery.Entry{Key: e.Key, Candidates: left}
	}
	return e
}

// selected returns the clusters that have a share of a target's new connections. DNS sends clients to the local one directly.
func (r router) selected(to proxy.Target) (clusters []string) {
	e := withPort(r.Table.Lookup(discovery.Key(to.Service)), to)
	if to.Cluster != "" || e == nil || len(e.Candidates) == 0 {
		return nil
	}
	if d := r.decider.Decide(e); d != nil {
		for i, v := range d.All.Verdicts {
			if v.In {
				clusters = append(clusters, e.Candidates[i].Cluster)
			}
		}
	}
	return clusters
}

func (r router) isDrained(cluster string, to proxy.Target) bool {
	record, s := discovery.FindCluster(*r.Table.Records(), cluster), r.Table.Service(cluster, discovery.Key(to.Service))
	return record != nil && record.Drained || s != nil && s.Drained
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

// health rates a target by its best cluster. One that fails its health checks and is silent does not count.
func (r router) health(to proxy.Target, lastSeen func(cluster string) time.Time) health {
	e := r.decider.Behind(keyOf(to))
	if e == nil {
		return unavailable
	}
	d := r.decider.Decide(e)
	if d == nil {
		return available
	}
	best := unavailable
	for i, c := range e.Candidates {
		unreachable := d.All.Verdicts[i].Reason.FailsChecks() && r.isSilent(c.Cluster, lastSeen(c.Cluster))
		switch {
		case unreachable || c.Service.Ready() == 0 || findPort(c.Service, to) == nil:
		case c.Service.Serving() > 0:
			return available
		default:
			best = notServing
		}
	}
	if r.localFallback(to, nil) != nil {
		return available
	}
	return best
}

// localFallback returns the local cluster if it has the service and is not among the peers. Its clients only use the tunnel for it if
// all remote clusters have failed or were drained since their DNS query.
func (r router) localFallback(to proxy.Target, peers []proxy.Peer) []proxy.Peer {
	local := proxy.Peer{Cluster: r.Viewer().Cluster}
	e := r.Table.Lookup(discovery.Key(to.Service))
	if e == nil || to.Cluster != "" || slices.Contains(peers, local) {
		return nil
	}
	if s := e.Candidate(local.Cluster); s == nil || s.Ready() == 0 || findPort(s, to) == nil {
		return nil
	}
	return []proxy.Peer{local}
}

func findPort(s *discovery.Service, to proxy.Target) *discovery.Port {
	i := slices.IndexFunc(s.Ports, func(p discovery.Port) bool { return p.Port == to.Port && p.Protocol == protocol(to) })
	if i < 0 {
		return nil
	}
	return &s.Ports[i]
}

func pickCandidate(p *locality.Plan, client netip.Addr) int {
	if p.Affine() {
		return p.PickFor(locality.ClientHash(client))
	}
	return p.Pick(rand.Uint64())
}

// candidatePeers returns where a cluster accepts the connection: at its tunnel, or where DNS would send the client.
func (r router) candidatePeers(d *answer.Decision, i int, to proxy.Target) (peers []proxy.Peer) {
	c, paths := d.Entry.Candidates[i], r.decider.Paths()
	switch paths.Forwarding(c, d.Routes[i].Reach, to.Cluster != "") {
	case route.Local:
		return []proxy.Peer{{Cluster: c.Cluster}}
	case route.Tunnel:
		return tunnelPeers(paths, c.Cluster)
	case route.Gateway, route.Direct:
		if at := d.Routes[i].Port(findPort(c.Service, to)); at != 0 {
			for _, ip := range slices.Concat(d.Routes[i].Addresses(false, rand.Uint64), d.Routes[i].Addresses(true, rand.Uint64)) {
				peers = append(peers, proxy.Peer{Cluster: c.Cluster, Plain: true, Addr: net.JoinHostPort(ip.String(), strconv.Itoa(int(at)))})
			}
		}
	case route.None:
	}
	return sample(peers)
}

// tunnelPeers returns addresses of a cluster's tunnel. Those that are down are used if there is no other.
func tunnelPeers(paths *route.View, cluster string) []proxy.Peer {
	hops := paths.TunnelHops(cluster)
	if len(hops) > 0 && hops[0].Relay != "" {
		return relayedPeers(paths, cluster, hops)
	}
	var up, down []proxy.Peer
	for _, hop := range hops {
		peer := proxy.Peer{Cluster: cluster, Addr: netip.AddrPortFrom(hop.Addr.Unmap(), hop.Gateway.Port).String()}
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
func relayedPeers(paths *route.View, cluster string, hops []route.Hop) []proxy.Peer {
	var rounds [4][]proxy.Peer
	for _, hop := range hops {
		first, addrs := 0, []string{""} // the local cluster needs no address
		if hop.Health == locality.GatewayDown {
			first = 2
		}
		if hop.Relay != paths.Local().Name {
			addrs = sample(paths.RelayAddresses(hop.Relay))
		}
		for n, addr := range addrs[:min(len(addrs), 2)] {
			rounds[first+n] = append(rounds[first+n], proxy.Peer{Cluster: cluster, Via: hop.Relay, Addr: addr})
		}
	}
	return slices.Concat(rounds[:]...)
}

// sample returns up to maxAddresses of the addresses, in random order.
func sample[T any](addrs []T) []T {
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs[:min(len(addrs), maxAddresses)]
}
