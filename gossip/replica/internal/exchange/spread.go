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

// A publisher sends its news to all watchers of a small clusterset. In a larger one it sends them to one watcher of each
// of pushClusters clusters, and names some other clusters to each of these. They send the news on to one watcher there.
// The first watcher of a cluster tells its siblings. So each watcher gets a message once, after three steps at most, and
// what a watcher sends grows with the number of changes, not with the number of clusters.
//
// memberlist's broadcasts would be slower and larger. Each of 200 members would send each message a dozen times, and
// wait up to 200 ms before it does.

const (
	// pushAll is up to how many peers a publisher sends to all of them.
	pushAll = 64
	// pushClusters is how many clusters a publisher sends to directly. With heartbeats of 200 bytes, that is 2.5 KB/s.
	pushClusters = 128
	// maxBranch is how many clusters a watcher sends another cluster's message on to. That is enough for 1,000 clusters,
	// and a hostile publisher can't make others send more.
	maxBranch = 8
	// branchesPerSecond and branchesAtOnce bound what a watcher sends on to one cluster for one publisher. An honest one
	// has another watcher do it each time. If a hostile one has a thousand watchers do it, there is still room in the
	// queue of 2,048 messages. Resends and comparisons bring what is left out.
	branchesPerSecond, branchesAtOnce = 1, 2
	// maxMessage bounds an announcement that is sent as one packet. That is a change of some twenty services. Larger
	// ones are pulled.
	maxMessage = 7 << 10
)

// branch is a publisher, and a cluster that it has its messages sent on to.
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

// Push sends our own news to the others.
func (x *Exchange) Push(a *wire.Announcement) {
	if w, err := part.ReadHead(a.Head); err == nil && a.Delta != nil { // a version, and no heartbeat
		if proto.Size(a) > maxMessage { // encode would find out for each route
			a = &wire.Announcement{Head: a.Head}
		}
		x.recent.add(w, a)
	}
	peers := x.peers()
	if len(peers) <= pushAll {
		x.send(peers, encode(a, nil))
		return
	}
	siblings, others := x.audience(peers)
	x.send(siblings, encode(a, &wire.Route{}))
	for i := range min(len(others), pushClusters) {
		route := &wire.Route{Siblings: true}
		for j := i + pushClusters; j < len(others) && len(route.Clusters) < maxBranch; j += pushClusters {
			route.Clusters = append(route.Clusters, others[j].Cluster)
		}
		x.send(others[i:i+1], encode(a, route))
	}
}

// audience returns our siblings, and a random watcher of each other cluster.
func (x *Exchange) audience(peers []rpc.Peer) (siblings, others []rpc.Peer) {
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

// relay sends on what was new to us, with all that a later version has put into it. Of a message that is too large for a
// packet, it sends the head.
func (x *Exchange) relay(h *part.Head, sender string, w *wire.Message, msg []byte) {
	large := len(msg) > maxMessage
	if large {
		w = &wire.Message{Body: &wire.Message_Announcement{Announcement: &wire.Announcement{Head: h.Bare()}}, Route: w.Route}
	}
	route := w.Route
	if route == nil {
		if large {
			msg = marshal(w)
		}
		x.send(x.listeners(x.peers(), h.Cluster, sender), msg)
		return
	}
	siblings, others := x.follow(h.Cluster, route)
	if len(siblings) > 0 {
		w.Route = &wire.Route{}
		x.send(siblings, marshal(w))
	}
	if len(others) > 0 {
		w.Route = &wire.Route{Siblings: true}
		x.send(others, marshal(w))
	}
}

// follow returns the peers that a publisher's route names: our siblings, and a random watcher of each cluster.
func (x *Exchange) follow(publisher string, route *wire.Route) (siblings, others []rpc.Peer) {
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
		return p.Name == "" || !x.branches.Allow(branch{publisher, p.Cluster})
	})
}

// listeners returns the peers that get a cluster's news from us if its publisher has not said who does: our siblings,
// unless a sibling has sent it, and a random member. So news gets past lost packets, and to clusters that the publisher
// can't reach.
func (x *Exchange) listeners(peers []rpc.Peer, origin, sender string) (out []rpc.Peer) {
	// A sibling that has published or sent it tells all siblings.
	tellSiblings := origin != x.cluster && !strings.HasSuffix(sender, "."+x.cluster)
	told := false
	for _, peer := range x.shuffled(peers) {
		switch {
		case peer.Cluster == x.cluster:
			if tellSiblings {
				out = append(out, peer)
			}
		case !told && peer.Cluster != origin && peer.Name != sender:
			told = true
			out = append(out, peer)
		}
	}
	return out
}

// anyPeer returns the first of shuffled, mostly without shuffling. It returns none if we are alone.
func (x *Exchange) anyPeer() []rpc.Peer {
	peers := x.peers()
	if len(peers) == 0 {
		return nil
	}
	if i := rand.IntN(len(peers)); len(peers) <= pushAll || x.Store.Head(peers[i].Cluster) != nil {
		return peers[i : i+1]
	}
	return x.shuffled(peers)[:1]
}

// shuffled returns peers in random order. Among many, those whose cluster publishes come first: a hostile cluster can
// make memberlist believe in thousands that don't exist.
func (x *Exchange) shuffled(peers []rpc.Peer) []rpc.Peer {
	var out, last []rpc.Peer
	for _, i := range rand.Perm(len(peers)) {
		if len(peers) <= pushAll || x.Store.Head(peers[i].Cluster) != nil {
			out = append(out, peers[i])
		} else {
			last = append(last, peers[i])
		}
	}
	return append(out, last...)
}
