package watcher

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/replica"
)

// pool is the gossip pool as network needs it.
type pool interface {
	Send(member string, msg []byte) error
	// Members returns the same slice as long as nothing changes.
	Members() []gossip.Member
}

// network implements [replica.Network] with the gossip pool. Siblings, the other watchers of the local cluster, may
// share one public address, so it lists them with their direct ones.
type network struct {
	pool
	siblingAddr func(member string) string // returns a sibling's direct address, or "" if that is unknown
	cluster     string                     // the local cluster
	cache       atomic.Pointer[peerCache]
}

// peerCache is a result of Peers, with the inputs that it was built from.
type peerCache struct {
	peers []replica.Peer

	members      []gossip.Member
	siblings     []gossip.Member
	siblingAddrs []string // in the order of siblings
}

// Peers implements replica.Network. It is called for each message and there may be 3,000 peers, so the list is cached.
func (n *network) Peers() []replica.Peer {
	members := n.Members()
	if cached := n.cache.Load(); cached != nil && cached.isCurrent(members, n.siblingAddr) {
		return cached.peers
	}

	next := &peerCache{members: members}
	for _, m := range members {
		if m.Self {
			continue
		}

		peer := replica.Peer{Name: m.Name, Cluster: m.Cluster, Addr: m.Addr}
		if m.Cluster == n.cluster {
			direct := n.siblingAddr(m.Name)
			next.siblings = append(next.siblings, m)
			next.siblingAddrs = append(next.siblingAddrs, direct)
			peer.Addr = cmp.Or(direct, peer.Addr)
		}
		next.peers = append(next.peers, peer)
	}

	n.cache.Store(next)
	return next.peers
}

// isCurrent reports whether neither the members nor the siblings' addresses have changed.
func (c *peerCache) isCurrent(members []gossip.Member, siblingAddr func(string) string) bool {
	hasAddr := func(m gossip.Member, addr string) bool { return siblingAddr(m.Name) == addr }
	return isSameSlice(members, c.members) && slices.EqualFunc(c.siblings, c.siblingAddrs, hasAddr)
}

// isSameSlice compares two slices by their memory, without reading their elements.
func isSameSlice(a, b []gossip.Member) bool {
	if len(a) != len(b) {
		return false
	}
	return len(a) == 0 || &a[0] == &b[0]
}
