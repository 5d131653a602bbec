package exchange

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

// Clusters with the same name must know of each other, also if only a third one reaches both.

const (
	// holderInterval is how often a cluster that waits for its name looks for the heartbeats of the one that has it.
	holderInterval = 3 * time.Second
	// successorTTL is how long a cluster counts as waiting after its last message.
	successorTTL = 10 * holderInterval
)

// successor is a cluster that waits for the local cluster's name.
type successor struct {
	instance string
	seenAt   time.Time
}

func (x *Exchange) holder() *part.Head {
	if x.Holder == nil {
		return nil
	}
	return x.Holder()
}

// checkRelayName returns an error for private clusters if this is a relay whose name another cluster has. Its store refuses that
// cluster's heads, so they would never learn of it here.
func (x *Exchange) checkRelayName() error {
	holder := x.holder()
	if !x.Relay || holder == nil {
		return nil
	}

	// A cluster with another uid is reported even if it only wants our name, which it cannot get without a retirement.
	own := x.Store.Head(x.cluster)
	isUnretired := own != nil && !own.Retired && !store.RetirementBetween(own.Epoch, holder.Epoch)
	if isUnretired && holder.Uid != own.Uid {
		return nil
	}
	return status.Errorf(codes.FailedPrecondition, "another cluster has the name %s: point the relay's address to that cluster", x.cluster)
}

// watchersOf returns the connected watchers of all clusters that have a name.
func (x *Exchange) watchersOf(cluster string) []rpc.Peer {
	all := slices.Concat(x.peers(), x.sessions.peers())
	return slices.DeleteFunc(all, func(p rpc.Peer) bool { return p.Cluster != cluster })
}

// awaitName runs until ctx ends. While another cluster has our name, it requests that cluster's head, because relays pass no
// heartbeats on, and says that we wait. A relay also ends its sessions.
func (x *Exchange) awaitName(ctx context.Context) {
	for backoff.Sleep(ctx, holderInterval) {
		if x.holder() == nil {
			continue
		}

		if err := x.checkRelayName(); err != nil {
			x.sessions.each(func(s *session) { s.end(err) })
		}

		to := x.watchersOf(x.cluster)
		if _, remote := x.onePeerPerCluster(x.peersAndRelays()); len(remote) > 0 {
			x.requestHead(remote[0].Name, x.cluster)
			to = append(to, remote[0])
		}
		x.send(to, successorMessage(x.cluster, x.Store.Local().InstanceID()))
	}
}

func successorMessage(cluster, instance string) []byte {
	return marshal(&wire.Message{Body: &wire.Message_Successor{Successor: &wire.Successor{Cluster: cluster, Instance: instance}}})
}

// handleSuccessor notes that a cluster waits for our name, or passes that on to the cluster whose name it is. The message is
// not signed, so it only ever causes a note.
func (x *Exchange) handleSuccessor(sender string, s *wire.Successor) {
	cluster, instance := s.GetCluster(), s.GetInstance()
	switch {
	case len(instance) > discovery.MaxUID:
		x.Refused(sender, "", part.ErrMalformed)
	case cluster == x.cluster:
		if local := x.Store.Local(); local.UID != "" && instance != local.InstanceID() {
			x.successor.Store(&successor{instance, time.Now()})
		}
	case cluster == clusterOf(sender) && x.branchLimiter.Allow(branch{cluster, cluster}):
		to := x.watchersOf(cluster)
		if x.Relay { // the cluster that has the name may be attached to a sibling
			to = append(to, x.watchersOf(x.cluster)...)
		}
		x.send(to, successorMessage(cluster, instance))
	case x.Relay && clusterOf(sender) == x.cluster:
		x.send(x.watchersOf(cluster), successorMessage(cluster, instance))
	}
}

// Successor returns the instance of a cluster that waits for the name that we have, or "".
func (x *Exchange) Successor() string {
	s := x.successor.Load()
	if s == nil || time.Since(s.seenAt) > successorTTL || x.holder() != nil {
		return ""
	}
	return s.instance
}

// introduceTwins sends a refused head and the current one to both of their clusters. One then stops, and the other takes a higher
// epoch, without which the watchers that have accepted the wrong head would keep it.
func (x *Exchange) introduceTwins(sender string, refused *part.Head) {
	cluster := refused.Cluster
	have := x.Store.Head(cluster)
	if cluster == x.cluster || have == nil || !x.branchLimiter.Allow(branch{cluster, cluster}) {
		return
	}

	to := x.watchersOf(cluster)
	if x.isPrivatePeer(sender) { // its twin may be attached to a sibling
		to = append(to, x.watchersOf(x.cluster)...)
	}
	for _, h := range []*part.Head{have, refused} {
		x.send(to, encode(&wire.Announcement{Head: h.Signed}, &wire.Route{}))
	}
}
