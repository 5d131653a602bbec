package watcher

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/internal/config"
)

// pool is the gossip pool as network needs it.
type pool interface {
	Send(member string, msg []byte) error
	// Members is the same slice as long as nothing changes.
	Members() []gossip.Member
}

// network connects the replica to the pool.
type network struct {
	pool
	sibling func(member string) string // returns a sibling's own address, "" if it is not known
	cluster string                     // our own: only its watchers are siblings
	last    atomic.Pointer[peers]
}

// peers is the result of Peers for a list of members.
type peers struct {
	of           []gossip.Member
	list         []replica.Peer
	siblings     []gossip.Member
	siblingAddrs []string // the siblings' own addresses
}

// Peers implements replica.Network. It is called for each message and there may be 3,000 peers, so the list is cached.
func (n *network) Peers() []replica.Peer {
	members := n.Members()
	if last := n.last.Load(); last != nil && last.isCurrent(members, n.sibling) {
		return last.list
	}
	now := &peers{of: members}
	for _, m := range members {
		if m.Self {
			continue
		}
		peer := replica.Peer{Name: m.Name, Cluster: m.Cluster, Addr: m.Addr}
		if m.Cluster == n.cluster {
			way := n.sibling(m.Name)
			now.siblings, now.siblingAddrs = append(now.siblings, m), append(now.siblingAddrs, way)
			peer.Addr = cmp.Or(way, peer.Addr)
		}
		now.list = append(now.list, peer)
	}
	n.last.Store(now)
	return now.list
}

// isCurrent reports whether the list is still right: neither the members nor the siblings' addresses
// have changed.
func (p *peers) isCurrent(members []gossip.Member, sibling func(string) string) bool {
	return len(members) == len(p.of) && (len(members) == 0 || &members[0] == &p.of[0]) &&
		slices.EqualFunc(p.siblings, p.siblingAddrs, func(m gossip.Member, addr string) bool { return sibling(m.Name) == addr })
}

// addressStatus is the last error of findAddress, and since when it has been failing.
type addressStatus struct {
	err   error // nil if it has not
	since time.Time
	had   bool // it has succeeded before
}

// findAddress gets the gossip address from the API server. It runs twice a minute, so it also detects an unreachable API server.
func (w *Watcher) findAddress(ctx context.Context) (string, error) {
	address, err := kube.GossipAddress(ctx, w.client, w.virtual.namespace, os.Getenv("NODE_NAME"))
	now := &addressStatus{err: err, since: time.Now(), had: err == nil}
	if before := w.addressStatus.Load(); before != nil {
		now.had = now.had || before.had
		if before.err != nil {
			now.since = before.since
		}
	}
	if now.had && !errors.As(err, new(*url.Error)) {
		now.err = nil // the previous address is still in use
	}
	w.addressStatus.Store(now)
	return address, err
}

// apiOutageAfter is how long requests must fail to make an outage. It exceeds the timeout of one.
const apiOutageAfter = 6 * time.Second

// apiOutage returns nil unless the API server has been unreachable for some time. findAddress would notice that only later, and does
// not run in a private cluster or with gossip.advertise.
func (w *Watcher) apiOutage() *addressStatus {
	since, err := w.source.APIOutage()
	if err == nil || time.Since(since) < apiOutageAfter {
		return nil
	}
	if !errors.As(err, new(*url.Error)) { // such as a load balancer's 503
		err = &url.Error{Op: "Get", URL: kube.LeaseName, Err: err}
	}
	return &addressStatus{err: err, since: since}
}

// apiDownFor returns the duration of the apiOutage, or 0.
func (w *Watcher) apiDownFor() time.Duration {
	if outage := w.apiOutage(); outage != nil {
		return time.Since(outage.since)
	}
	return 0
}

// seeds returns the addresses to join. Siblings are among them: watchers that share one
// public address can't find each other there. A private cluster's watchers join only each other.
func seeds(c *config.Config) []string {
	if len(c.Via) > 0 {
		return c.Gossip.Siblings
	}
	seeds := slices.Concat(c.Gossip.Join, c.Gossip.Siblings)
	slices.Sort(seeds)
	return slices.Compact(seeds)
}
