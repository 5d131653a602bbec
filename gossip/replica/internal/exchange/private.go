package exchange

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/wire"
	"github.com/isthmus-dns/isthmus/pkg/loop"
)

// A private cluster accepts no connections, and gossips with no remote watcher. Instead, each of its watchers keeps a
// session with each of its relays. This file is the private cluster's side.
//
// We open the stream, but both sides use it. The relay sends us each new version of any cluster, and which clusters are
// alive. It cannot dial us, so it also pulls our records over this stream.
//
// A watcher is detached from a relay at first. It is attached once it has opened a session and copied the relay's heads,
// which covers all updates that it has missed. When the session ends, it is detached again, and reconnects. privateState
// records that.

const (
	// minAttachRetry is doubled with each attempt that fails, up to maxAttachRetry.
	minAttachRetry, maxAttachRetry = 250 * time.Millisecond, 5 * time.Second
	// stableSessionAge is how long a session must last to reset that backoff.
	stableSessionAge = time.Minute
	// relayDialTimeout allows for a proxy and two TLS handshakes on a slow path.
	relayDialTimeout = 30 * time.Second
	// maxSessionDigests is how many clusters' versions are compared with the relay at a time. A few are enough: a session
	// loses no message, so comparisons only repair failed pulls.
	maxSessionDigests = 8
	// unbeatableHeartbeat replaces the heartbeat counters in those comparisons. A peer replies with each head whose counter
	// is higher than ours (see compare). A relay forwards no heartbeats, so nearly all our real counters are behind.
	unbeatableHeartbeat = math.MaxUint64
)

// keepAttached keeps a session with a relay until ctx ends.
func (x *Exchange) keepAttached(ctx context.Context, relay string) {
	for failures := 0; ctx.Err() == nil; failures++ {
		began := time.Now()
		err := x.runRelaySession(ctx, relay)
		if ctx.Err() != nil {
			return
		}

		err = rpc.PlainError(err)
		if isNew := x.private.setDetached(relay, err); isNew {
			x.Store.Log.Warn("no session with relay", "relay", relay, "error", err)
		}

		if time.Since(began) > stableSessionAge {
			failures = 0
		}
		loop.Sleep(ctx, loop.Jitter(loop.Backoff(minAttachRetry, maxAttachRetry, failures)))
	}
}

// runRelaySession runs one session, and returns why it has ended.
//
// The calling goroutine writes to the stream, a second one reads it, and a third keeps the versions in sync. Any of them may
// end the session, which stops the others. runRelaySession waits for the second and third. A reply to a pull is cancelled
// too, but not awaited.
func (x *Exchange) runRelaySession(ctx context.Context, relay string) error {
	// Only Config.DialRelay knows the relay's address. Addr is never dialed: it labels the connection for gRPC and in errors.
	s := newSession(ctx, rpc.Peer{Cluster: relay, Addr: relay})
	defer s.end(errSessionEnded)
	stream, err := x.openSession(s)
	if err != nil {
		return cmp.Or(context.Cause(s.ctx), err) // after a timeout, gRPC reports only that the context was cancelled
	}
	x.sessions.addUntilEnded(s)

	// Both goroutines change privateState, so they must have ended before the caller calls setDetached.
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { s.end(x.keepInSync(s)) })
	running.Go(func() { x.receiveFromRelay(s, stream) })
	return s.transmit(stream)
}

// receiveFromRelay handles the relay's messages until the session ends.
func (x *Exchange) receiveFromRelay(s *session, stream sessionStream) {
	cancelLastPull := func() {} // stops the reply to the relay's previous pull
	s.receive(stream, func(m *wire.SessionMessage) {
		switch body := m.Body.(type) {
		case *wire.SessionMessage_Message:
			x.HandleMessage(s.peer.Name, body.Message)
		case *wire.SessionMessage_Liveness:
			x.handleLiveness(s.peer.Cluster, body.Liveness)
		case *wire.SessionMessage_Pull:
			cancelLastPull() // the relay pulls one part at a time, so it no longer waits for the last one
			pullCtx, cancel := context.WithTimeout(s.ctx, rpc.PullTimeout)
			cancelLastPull = cancel
			go s.servePull(pullCtx, x.Store, m) // it only reads the store, and ends with pullCtx
		}
	})
}

// openSession connects to a relay, exchanges member names, and sets the fields peer.Name, conn and tls of s. The
// connection is closed when s ends.
func (x *Exchange) openSession(s *session) (sessionStream, error) {
	// Dial outside of gRPC, which would allow only the few seconds of a direct connection.
	dialCtx, cancel := context.WithTimeout(s.ctx, relayDialTimeout)
	defer cancel()
	socket, err := x.DialRelay(dialCtx, s.peer.Cluster)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(s.ctx, func() { _ = socket.Close() })

	conn, err := rpc.DialSession(x.Store.Identity, s.peer, singleUseDialer(socket))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(s.ctx, func() { _ = conn.Close() })

	// The stream outlives this function, so a timer bounds the greeting instead of a deadline.
	greetingTimer := time.AfterFunc(rpc.PullTimeout, func() { s.end(context.DeadlineExceeded) })
	defer greetingTimer.Stop()
	stream, err := wire.NewSessionsClient(conn).Attach(s.ctx)
	if err != nil {
		return nil, err
	}
	member, err := x.greetRelay(stream, s.peer.Cluster)
	if err != nil {
		return nil, err
	}

	if secured, ok := socket.(*tls.Conn); ok {
		s.tls = new(secured.ConnectionState())
	}
	s.peer.Name, s.conn = member, conn
	return stream, nil
}

// singleUseDialer hands gRPC an open connection, and fails its attempts to reconnect.
func singleUseDialer(socket net.Conn) rpc.Dialer {
	var isUsed atomic.Bool
	return func(context.Context, rpc.Peer) (net.Conn, error) {
		if isUsed.Swap(true) {
			return nil, errSessionEnded
		}
		return socket, nil
	}
}

// greetRelay sends our member name, and returns the name of the relay's watcher.
func (x *Exchange) greetRelay(stream sessionStream, relay string) (member string, err error) {
	_ = stream.Send(memberMessage(x.Member)) // Recv returns the error
	greeting, err := stream.Recv()
	if err != nil {
		return "", err
	}

	member = greeting.GetMember()
	if watcher, cluster, _ := strings.Cut(member, "."); discovery.ValidLabel(watcher) != nil || cluster != relay {
		return "", fmt.Errorf("answered by %.130q", member)
	}
	return member, nil
}

// keepInSync exchanges what both sides of a new session have missed, and then periodically compares a few versions. It
// returns when copying the heads fails, or the session ends.
func (x *Exchange) keepInSync(s *session) error {
	// The relay pulls our records if our head is new to it. We do the same for its heads.
	if own := x.Store.Head(x.cluster); own != nil {
		s.send(sessionMessage(encode(&wire.Announcement{Head: own.Signed}, lastHop())))
	}
	if err := x.CopyHeads(s.ctx, s.peer); err != nil {
		return err
	}
	x.private.setAttached(s.peer.Cluster)
	x.Store.Log.Info("attached to relay", "relay", s.peer.Cluster, "member", s.peer.Name)

	for {
		digests := x.digests(maxSessionDigests)
		if own := x.Store.Head(x.cluster); own != nil {
			digests = append(digests, store.DigestOf(own))
		}
		for _, d := range digests {
			d.Heartbeat = unbeatableHeartbeat
		}
		x.sendDigests(s.peer.Name, digests, x.ledgerHash())

		if !loop.Sleep(s.ctx, loop.Jitter(compareInterval)) {
			return errSessionEnded
		}
	}
}

// handleLiveness marks the remote clusters as seen that a relay reports alive. A relay forwards no heartbeats.
func (x *Exchange) handleLiveness(relay string, changes *wire.Liveness) {
	for _, cluster := range x.private.applyLiveness(relay, changes, x.Store.Limits.Clusters) {
		if cluster != x.cluster {
			x.Store.MarkSeen(cluster)
		}
	}
}

// RelayErrors returns the relays from which this watcher is detached, with the reasons.
func (x *Exchange) RelayErrors() map[string]Failure {
	x.private.mu.Lock()
	defer x.private.mu.Unlock()
	return maps.Clone(x.private.detached)
}

// privateState is what a private cluster's watcher knows about its relays.
type privateState struct {
	attachedGauge *prometheus.GaugeVec

	mu       sync.Mutex                 // guards the fields below
	detached map[string]Failure         // by relay; attached relays have no entry
	alive    map[string]map[string]bool // by relay: the clusters that it reports alive
}

func (p *privateState) init(metrics promauto.Factory, relays []string) {
	p.detached = map[string]Failure{}
	p.alive = map[string]map[string]bool{}
	p.attachedGauge = metrics.NewGaugeVec(prometheus.GaugeOpts{
		Name: "isthmus_replica_relay_attached",
		Help: "1 if this watcher of a private cluster has a session with the relay, else 0.",
	}, []string{"relay"})

	for _, relay := range relays {
		p.setDetached(relay, errors.New("connecting"))
	}
}

func (p *privateState) setAttached(relay string) {
	p.attachedGauge.WithLabelValues(relay).Set(1)
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.detached, relay)
}

// setDetached records why there is no session with a relay. It reports whether that differs from the last reason.
func (p *privateState) setDetached(relay string, err error) (isNew bool) {
	p.attachedGauge.WithLabelValues(relay).Set(0)
	p.mu.Lock()
	defer p.mu.Unlock()

	last, wasDetached := p.detached[relay]
	if !wasDetached {
		last.Since = time.Now()
	}
	p.detached[relay] = Failure{Cluster: relay, Text: err.Error(), Since: last.Since, Cause: err}
	delete(p.alive, relay)
	return last.Text != err.Error()
}

// applyLiveness updates the set of clusters that a relay reports alive, and returns it.
func (p *privateState) applyLiveness(relay string, changes *wire.Liveness, maxClusters int) []string {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.alive[relay] == nil {
		p.alive[relay] = map[string]bool{}
	}
	alive := p.alive[relay]

	for _, cluster := range changes.GetSilent() {
		delete(alive, cluster)
	}
	for _, cluster := range changes.GetAlive() {
		if len(alive) < maxClusters && discovery.ValidLabel(cluster) == nil {
			alive[cluster] = true
		}
	}
	return slices.Collect(maps.Keys(alive))
}

// aliveClusters returns the clusters that any relay reports alive, with repetitions.
func (p *privateState) aliveClusters() (clusters []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, alive := range p.alive {
		clusters = slices.AppendSeq(clusters, maps.Keys(alive))
	}
	return clusters
}
