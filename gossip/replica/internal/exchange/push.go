package exchange

import (
	"math/rand/v2"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// In a small clusterset, a publisher sends each update to all watchers. In a larger one, it sends it to one watcher in
// each of pushClusters clusters, with a list of further clusters to forward it to. The first watcher of a cluster forwards
// it to its siblings. So each watcher receives a message once, within three hops, and its traffic grows with the number
// of changes instead of the number of clusters.
//
// memberlist's broadcasts would be slower and larger. Each of 200 members would send each message a dozen times, and
// wait up to 200 ms before it does.

const (
	// maxDirectPeers is up to how many peers a publisher sends to all of them.
	maxDirectPeers = 64
	// pushClusters is how many clusters a publisher sends to directly. With heartbeats of 200 bytes, that is 2.5 KB/s.
	pushClusters = 128
	// maxBranch is how many clusters a watcher sends another cluster's message on to. That is enough for 1,000 clusters,
	// and a hostile publisher can't make others send more.
	maxBranch = 8
	// branchesPerSecond and branchBurst limit what a watcher forwards to one cluster for one publisher. A well-behaved
	// publisher picks another watcher each time. If a hostile one uses a thousand of them, the queue of 2,048 messages
	// still does not overflow. Resends and comparisons deliver what is dropped.
	branchesPerSecond, branchBurst = 1, 2
	// maxMessage bounds an announcement that is sent as one packet. That is a change of some twenty services. Larger
	// ones are pulled.
	maxMessage = 7 << 10
)

// branch is a publisher and a cluster to which its messages are forwarded.
type branch struct{ publisher, cluster string }

// encode returns an announcement as a message. A delta that is too large for a packet is left out, for pulls to bring.
func encode(a *wire.Announcement, route *wire.Route) []byte {
	msg := marshal(&wire.Message{Body: &wire.Message_Announcement{Announcement: a}, Route: route})
	if len(msg) > maxMessage && a.Delta != nil {
		return encode(&wire.Announcement{Head: a.Head}, route)
	}
	return msg
}

// marshal never fails: all strings are ours, or were valid when they were decoded.
func marshal(m *wire.Message) []byte {
	msg, _ := proto.Marshal(m)
	return msg
}

// Push sends a local update to the other watchers, where it arrives in HandleMessage. The publisher calls it as its
// Config.Announce.
func (x *Exchange) Push(a *wire.Announcement) {
	if w, err := part.ReadHead(a.Head); err == nil && a.Delta != nil { // a version, and no heartbeat
		if proto.Size(a) > maxMessage { // encode would find out for each route
			a = &wire.Announcement{Head: a.Head}
		}
		x.recent.add(w, a)
	}
	if len(x.Via) > 0 {
		x.send(x.sessions.peers(), encode(a, &wire.Route{}))
	}
	peers := x.peers()
	if len(peers) <= maxDirectPeers {
		x.send(peers, encode(a, nil))
		return
	}
	siblings, others := x.onePeerPerCluster(peers)
	x.send(siblings, encode(a, &wire.Route{}))
	for i := range min(len(others), pushClusters) {
		route := &wire.Route{Siblings: true}
		for j := i + pushClusters; j < len(others) && len(route.Clusters) < maxBranch; j += pushClusters {
			route.Clusters = append(route.Clusters, others[j].Cluster)
		}
		x.send(others[i:i+1], encode(a, route))
	}
}

// onePeerPerCluster returns our siblings, and a random watcher of each other cluster.
func (x *Exchange) onePeerPerCluster(peers []rpc.Peer) (siblings, others []rpc.Peer) {
	reached := map[string]bool{}
	for _, peer := range x.shuffled(peers) {
		switch {
		case peer.Cluster == x.cluster:
			siblings = append(siblings, peer)
		case !reached[peer.Cluster]:
			reached[peer.Cluster] = true
			others = append(others, peer)
		}
	}
	return siblings, others
}

// forward passes on a new message, including fields unknown to this version. If it is too large for a packet, only the
// head is sent.
func (x *Exchange) forward(h *part.Head, sender string, w *wire.Message, msg []byte) {
	large := len(msg) > maxMessage
	if large {
		w = &wire.Message{Body: &wire.Message_Announcement{Announcement: &wire.Announcement{Head: h.Bare()}}, Route: w.Route}
	}
	route := w.Route
	if route == nil {
		if large {
			msg = marshal(w)
		}
		x.send(x.forwardTargets(x.peers(), h.Cluster, sender), msg)
		return
	}
	siblings, others := x.routeTargets(h.Cluster, route)
	if len(siblings) > 0 {
		w.Route = &wire.Route{}
		x.send(siblings, marshal(w))
	}
	if len(others) > 0 {
		w.Route = &wire.Route{Siblings: true}
		x.send(others, marshal(w))
	}
}

// routeTargets returns the peers that a publisher's route names: our siblings, and a random watcher of each cluster.
func (x *Exchange) routeTargets(publisher string, route *wire.Route) (siblings, others []rpc.Peer) {
	clusters := route.Clusters[:min(len(route.Clusters), maxBranch)]
	if !route.Siblings && len(clusters) == 0 {
		return nil, nil
	}
	seen := make([]int, len(clusters))
	chosen := make([]rpc.Peer, len(clusters))
	for _, peer := range x.peers() {
		if peer.Cluster == x.cluster {
			if route.Siblings {
				siblings = append(siblings, peer)
			}
		} else if i := slices.Index(clusters, peer.Cluster); i >= 0 {
			if seen[i]++; rand.IntN(seen[i]) == 0 {
				chosen[i] = peer
			}
		}
	}
	return siblings, slices.DeleteFunc(chosen, func(p rpc.Peer) bool {
		return p.Name == "" || !x.branchLimiter.Allow(branch{publisher, p.Cluster})
	})
}

// forwardTargets returns the peers for a message without a route: our siblings, unless one of them sent it, and a random
// member. This compensates for lost packets, and reaches clusters that the publisher cannot.
func (x *Exchange) forwardTargets(peers []rpc.Peer, origin, sender string) (out []rpc.Peer) {
	// A sibling that published or forwarded it has sent it to all siblings.
	toSiblings := origin != x.cluster && !strings.HasSuffix(sender, "."+x.cluster)
	picked := false
	for _, peer := range x.shuffled(peers) {
		switch {
		case peer.Cluster == x.cluster:
			if toSiblings {
				out = append(out, peer)
			}
		case !picked && peer.Cluster != origin && peer.Name != sender:
			picked = true
			out = append(out, peer)
		}
	}
	return out
}

// randomPeer returns the first of shuffled, mostly without shuffling. It returns none if we are alone.
func (x *Exchange) randomPeer() []rpc.Peer {
	peers := x.peers()
	if len(peers) == 0 {
		return nil
	}
	if i := rand.IntN(len(peers)); len(peers) <= maxDirectPeers || x.Store.Head(peers[i].Cluster) != nil {
		return peers[i : i+1]
	}
	return x.shuffled(peers)[:1]
}

// shuffled returns peers in random order. Among many, those whose cluster publishes come first: a hostile cluster can
// make memberlist believe in thousands that don't exist.
func (x *Exchange) shuffled(peers []rpc.Peer) []rpc.Peer {
	var out, last []rpc.Peer
	for _, i := range rand.Perm(len(peers)) {
		if len(peers) <= maxDirectPeers || x.Store.Head(peers[i].Cluster) != nil {
			out = append(out, peers[i])
		} else {
			last = append(last, peers[i])
		}
	}
	return append(out, last...)
}
