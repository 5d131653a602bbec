// Package exchange replicates the parts of all clusters between watchers.
//
// Updates are pushed and forwarded (push.go). Random peers resend lost ones (recent.go). Version comparison finds the
// remaining gaps (compare.go), which are pulled (pulls.go). Private clusters are not in the pool: their
// watchers (private.go) keep a session (session.go) with each relay (relay.go). The store decides what is accepted. The
// package knows neither agents nor the publisher.
package exchange

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/pull"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// Config configures the exchange.
type Config struct {
	Store      *store.Store
	Dial       rpc.Dialer // nil: TCP, and the identity's TLS
	Registerer prometheus.Registerer
	// Refused is called for refused data. The sender is "" for a pull.
	Refused func(sender, cluster string, err error)
	// Passed receives what a sibling passed to TellPassed. It may be nil.
	Passed func(targets []uint64)

	Member string   // our name
	Relay  bool     // accept sessions of private clusters
	Via    []string // the relays of a private cluster
	// DialRelay connects to any watcher of a relay, and does the TLS handshake. Via requires it.
	DialRelay func(ctx context.Context, cluster string) (net.Conn, error)
	// TunnelProblem returns why a cluster's tunnel fails all health checks, or "". With it, Run also finds out whether others reach us.
	TunnelProblem func(cluster string) string
	// Ready reports whether this watcher serves its agents. Nil: never.
	Ready func() bool
	// Holder returns the head of another cluster that has the local cluster's name, or nil. The function may be nil too.
	Holder func() *part.Head
}

// Failure is a problem with connections between the local cluster and a remote one.
type Failure struct {
	Cluster, Text string
	Since         time.Time
}

// Exchange is safe for concurrent use.
type Exchange struct {
	Config
	Puller *pull.Puller

	cluster string // ours
	network atomic.Pointer[Network]

	recent      recent
	listLimiter *limit.Rate[string] // lists of recent versions, by cluster

	recordLimiter *limit.Rate[string] // records verified or sent, by cluster

	branchLimiter *limit.Rate[branch] // messages forwarded on a publisher's route

	sessions sessions
	relaying relayState
	private  privateState
	reach    reachState
	siblings siblingRelays

	successor atomic.Pointer[successor] // nil: no cluster has waited for our name

	outboundPulls limit.Count[string] // by member
	inboundPulls  limit.Count[string] // by cluster

	announcements, pulls *prometheus.CounterVec

	mu       sync.Mutex
	conns    map[rpc.Peer]*grpc.ClientConn // guarded by mu
	failures map[string]failure            // by cluster; guarded by mu
}

// New creates an exchange that does nothing before Run.
func New(c Config) *Exchange {
	f := promauto.With(c.Registerer)
	x := &Exchange{
		Config: c, cluster: c.Store.Cluster(), failures: map[string]failure{}, conns: map[rpc.Peer]*grpc.ClientConn{},
		siblings:      siblingRelays{replies: map[string]siblingReply{}},
		recordLimiter: limit.NewRate[string](recordsPerSecond, recordBurst),
		listLimiter:   limit.NewRate[string](listsPerSecond, listBurst), branchLimiter: limit.NewRate[branch](branchesPerSecond, branchBurst),
		announcements: f.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_replica_announcements_total", Help: "Announcements received from other watchers, by outcome (applied, heartbeat, gap if a pull is needed, old, or unknown if of a later version).",
		}, []string{"outcome"}),
		pulls: f.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_replica_pulls_total", Help: "Pulls of a cluster's records from a peer, by result (applied, failed).",
		}, []string{"result"}),
	}
	x.Puller = pull.New(c.Store, x)
	x.relaying.init(f)
	x.private.init(f, c.Via)
	x.reach.limiter = limit.NewRate[string](reachPerSecond, reachBurst)
	return x
}

// Run pulls what is missing and compares versions until ctx ends.
func (x *Exchange) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return x.Puller.Run(ctx) })
	g.Go(func() error { x.compareVersions(ctx); return nil })
	g.Go(func() error { x.gossipRecent(ctx); return nil })
	g.Go(func() error { x.awaitName(ctx); return nil })
	if x.Relay {
		g.Go(func() error { x.sendLiveness(ctx); return nil })
	}
	for _, relay := range x.Via {
		g.Go(func() error { x.keepAttached(ctx, relay); return nil })
	}
	if x.TunnelProblem != nil && len(x.Via) == 0 {
		g.Go(func() error { x.checkReach(ctx); return nil })
	}
	return g.Wait()
}

// maxAnnouncement bounds an announcement that is received.
const maxAnnouncement = 256 << 10

// HandleMessage takes a message that the gossip layer received.
func (x *Exchange) HandleMessage(sender string, msg []byte) {
	w := &wire.Message{}
	if len(msg) > maxAnnouncement || proto.Unmarshal(msg, w) != nil {
		x.Refused(sender, "", part.ErrMalformed)
		return
	}
	switch body := w.Body.(type) {
	case *wire.Message_Announcement:
		h, isNew, _ := x.accept(pull.Hint{Member: sender}, body.Announcement) // it has reported what it refused
		if !isNew {
			return
		}
		if x.isPrivatePeer(sender) {
			x.spread(h, body.Announcement)
			return
		}
		// A message with an empty route comes from a sibling, unless it is a resend.
		if from := clusterOf(sender); w.Route != nil && !w.Route.Siblings && from != x.cluster && from != h.Cluster {
			x.recent.backdate(h.Head)
		}
		x.forward(h, sender, w, msg)
	case *wire.Message_Digests:
		x.compare(sender, body.Digests.GetDigests())
		x.compareRecords(sender, body.Digests.Records)
	case *wire.Message_Records:
		x.mergeRecords(sender, body.Records.GetRecords())
	case *wire.Message_Recent:
		x.compareRecent(sender, body.Recent)
	case *wire.Message_Passed:
		if x.Passed != nil && strings.HasSuffix(sender, "."+x.cluster) {
			x.Passed(body.Passed.GetTargets())
		}
	case *wire.Message_Reach:
		x.handleReach(sender, body.Reach)
	case *wire.Message_RelayCheck:
		x.handleRelayCheck(sender, body.RelayCheck)
	case *wire.Message_Successor:
		x.handleSuccessor(sender, body.Successor)
	default: // of a later version
		x.announcements.WithLabelValues("unknown").Inc()
	}
}

// TellPassed notifies our siblings of gateway health checks that have passed.
func (x *Exchange) TellPassed(targets []uint64) {
	if len(targets) > 0 {
		siblings, _ := x.routeTargets(x.cluster, &wire.Route{Siblings: true})
		x.send(siblings, marshal(&wire.Message{Body: &wire.Message_Passed{Passed: &wire.Passed{Targets: targets}}}))
	}
}

// accept passes an announcement to the store, and schedules a pull if there is a gap. It reports whether to forward it.
func (x *Exchange) accept(from pull.Hint, a *wire.Announcement) (h *part.Head, isNew bool, err error) {
	h, result, err := x.Store.Accept(a)
	if err != nil {
		x.handleRefusal(from.Member, a, err)
		return nil, false, err
	}
	x.announcements.WithLabelValues(result.String()).Inc()
	if result == store.Old {
		x.recent.skip(a, x.Store.Accepts)
		return nil, false, nil
	}
	x.Store.MarkSeen(h.Cluster)
	switch result {
	case store.Gap:
		return h, x.Puller.Want(h.Cluster, h.Version(), from), nil
	case store.Applied:
		x.recent.add(h.Head, a)
	}
	return h, true, nil
}

// handleRefusal reports a refused announcement, or requests the certificate chain if the key is unknown.
func (x *Exchange) handleRefusal(member string, a *wire.Announcement, err error) {
	claim, _ := part.ReadHead(a.GetHead())
	cluster := claim.GetCluster()
	if errors.Is(err, trust.ErrUnknownKey) {
		x.requestHead(member, cluster)
		return
	}
	x.Refused(member, cluster, err)
	if claim != nil { // a forged head must not keep peers from sending the real one
		if _, forged := part.Verify(x.Store.Identity, claim, a.Head); forged == nil {
			x.recent.skip(a, nil)
		}
	}
	if conflict, ok := errors.AsType[*store.ConflictError](err); ok && conflict.IsTwin {
		x.introduceTwins(member, conflict.Head)
		return
	}
	if cluster != x.cluster && strings.HasSuffix(member, "."+cluster) && errors.Is(err, store.ErrCloned) {
		// It published before it learned that its name is taken.
		if h := x.Store.Head(cluster); h != nil {
			x.send([]rpc.Peer{{Name: member}}, encode(&wire.Announcement{Head: h.Signed}, nil))
		}
	}
}

// Network is the gossip layer as the exchange needs it. Its methods must not block and may be called at any time, also
// before the pool runs.
type Network interface {
	// Send sends a message to one member, best effort.
	Send(member string, msg []byte) error
	// Peers are the members of the pool that seem alive, without ourselves.
	Peers() []rpc.Peer
}

// SetNetwork sets the network. Without one, this watcher is alone.
func (x *Exchange) SetNetwork(n Network) { x.network.Store(&n) }

func (x *Exchange) peers() []rpc.Peer {
	n := x.network.Load()
	if n == nil {
		return nil
	}
	return (*n).Peers()
}

// peersAndRelays returns the peers that can be dialled.
func (x *Exchange) peersAndRelays() []rpc.Peer {
	if len(x.Via) == 0 {
		return x.peers()
	}
	return slices.Concat(x.peers(), x.sessions.peers())
}

// PeerClusters returns the clusters that are connected, directly or to a relay of ours, with repetitions.
func (x *Exchange) PeerClusters() (clusters []string) {
	for _, peer := range slices.Concat(x.peers(), x.sessions.peers()) {
		clusters = append(clusters, peer.Cluster)
	}
	return append(clusters, x.private.aliveClusters()...)
}

func clusterOf(member string) string {
	_, cluster, _ := strings.Cut(member, ".")
	return cluster
}

// send sends a message to some peers.
func (x *Exchange) send(to []rpc.Peer, msg []byte) {
	n := x.network.Load()
	for _, peer := range to {
		if s := x.sessions.get(peer.Name); s != nil {
			s.send(sessionMessage(msg))
		} else if n == nil {
			continue
		} else if err := (*n).Send(peer.Name, msg); err != nil {
			x.Store.Log.Debug("message not sent", "peer", peer.Name, "error", err)
		}
	}
}
