package exchange

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

// A relay publishes the updates of private clusters in the pool as if they were its own, and sends them each new version
// in its store. It does not pass heartbeats on to them, which would grow with the square of their number: it only says which
// clusters have become alive or silent.

const (
	// sessionsPerCluster allows three watchers, their replacements, and sessions that are broken but not yet closed.
	sessionsPerCluster, maxSessions = 12, 4096
	// A private cluster's messages use the relay's own share at each member of the pool, which is 500 a second. Excess waits.
	sessionMessagesPerSecond, sessionMessageBurst = 25, 200
	// maxSessionDelta keeps a message within gRPC's small buffers. Larger changes are pulled.
	maxSessionDelta = 28 << 10
	// livenessInterval is how often private clusters learn which others are alive: those with a heartbeat within aliveFor.
	livenessInterval, aliveFor = 5 * time.Second, 15 * time.Second
)

// relayState is what a relay has besides its sessions.
type relayState struct {
	count    limit.Count[string] // sessions by cluster
	messages *limit.Rate[string] // by cluster
	gauge    prometheus.Gauge

	mu    sync.Mutex      // held while a session is added or the set is sent
	alive map[string]bool // as the sessions know it
}

func (r *relayState) init(f promauto.Factory) {
	r.messages = limit.NewRate[string](sessionMessagesPerSecond, sessionMessageBurst)
	r.gauge = f.NewGauge(prometheus.GaugeOpts{
		Name: "isthmus_replica_private_watchers", Help: "Watchers of private clusters that are attached to this watcher of a relay.",
	})
}

// Attach implements the RPC.
func (x *Exchange) Attach(stream grpc.BidiStreamingServer[wire.SessionMessage, wire.SessionMessage]) error {
	caller, err := rpc.Caller(stream.Context(), x.Store.Identity, mayAnnounce)
	if err != nil {
		return err
	}
	if !x.Relay {
		return status.Errorf(codes.FailedPrecondition, "%s is not a relay: set `relay: true` there", x.cluster)
	}
	if err := x.checkRelayName(); err != nil {
		return err
	}
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	watcher, cluster, _ := strings.Cut(first.GetMember(), ".")
	switch {
	case discovery.ValidLabel(watcher) != nil, discovery.ValidLabel(cluster) != nil, cluster == x.cluster,
		cluster != caller.Cluster && !x.Store.Identity.Plaintext():
		return status.Errorf(codes.PermissionDenied, "member %.130q is not a remote watcher with that certificate", first.GetMember())
	case !x.Store.Accepts(cluster):
		return status.Errorf(codes.PermissionDenied, "%s relays only for clusters that it imports: allow %s in import.clusters there", x.cluster, cluster)
	case !x.relaying.count.Enter(cluster, sessionsPerCluster, maxSessions):
		return status.Errorf(codes.ResourceExhausted, "too many private watchers: at most %d, and %d of one cluster", maxSessions, sessionsPerCluster)
	}
	defer x.relaying.count.Leave(cluster)
	x.relaying.gauge.Inc()
	defer x.relaying.gauge.Dec()
	s := newSession(stream.Context(), rpc.Peer{Name: first.GetMember(), Cluster: cluster})
	defer s.end(errSessionEnded)
	s.send(memberMessage(x.Member))
	x.relaying.mu.Lock()
	s.send(livenessMessage(nil, x.relaying.alive))
	x.sessions.add(s)
	x.relaying.mu.Unlock()
	return s.run(stream, func(m *wire.SessionMessage) {
		if s.deliverPiece(m) {
			return
		}
		if _, err := x.relaying.messages.Wait(s.ctx, cluster, 1); err == nil && m.GetMessage() != nil {
			x.HandleMessage(s.peer.Name, m.GetMessage())
		}
	})
}

// isPrivatePeer reports whether a member is attached to this watcher.
func (x *Exchange) isPrivatePeer(member string) bool { return x.Relay && x.sessions.get(member) != nil }

// spread pushes a private cluster's announcement to the pool. One that needs a pull is pushed after it: no other member could
// fetch the part before.
func (x *Exchange) spread(h *part.Head, a *wire.Announcement) {
	if have := x.Store.Head(h.Cluster); have != nil && have.Version() == h.Version() {
		x.Push(a)
	}
}

// Committed sends a new version to the private clusters.
func (x *Exchange) Committed(c store.Commit) {
	if x.relaying.count.Sum() == 0 {
		return
	}
	m := sessionMessage(marshal(&wire.Message{Body: &wire.Message_Announcement{Announcement: c.Announcement(maxSessionDelta)}, Route: &wire.Route{}}))
	x.sessions.each(func(s *session) { s.send(m) })
}

// sendLiveness tells the private clusters which clusters have become alive or silent, until ctx ends.
func (x *Exchange) sendLiveness(ctx context.Context) {
	for backoff.Sleep(ctx, livenessInterval) {
		alive := map[string]bool{}
		for _, h := range x.Store.Heads() {
			if at, ok := x.Store.Heard(h.Cluster); ok && time.Since(at) < aliveFor {
				alive[h.Cluster] = true
			}
		}
		x.relaying.mu.Lock()
		m := livenessMessage(x.relaying.alive, alive)
		x.relaying.alive = alive
		x.sessions.each(func(s *session) { s.send(m) })
		x.relaying.mu.Unlock()
	}
}

func livenessMessage(before, now map[string]bool) *wire.SessionMessage {
	without := func(all, some map[string]bool) []string {
		return slices.DeleteFunc(slices.Collect(maps.Keys(all)), func(cluster string) bool { return some[cluster] })
	}
	return &wire.SessionMessage{Body: &wire.SessionMessage_Liveness{Liveness: &wire.Liveness{Alive: without(now, before), Silent: without(before, now)}}}
}
