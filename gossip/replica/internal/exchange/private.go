package exchange

import (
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
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

const (
	// firstAttachRetry is doubled with each attempt that fails, up to lastAttachRetry.
	firstAttachRetry, lastAttachRetry = 250 * time.Millisecond, 5 * time.Second
	// relayDialTimeout allows for a proxy and two TLS handshakes on a slow path.
	relayDialTimeout = 30 * time.Second
	// sessionCompared is how many clusters a private watcher compares with its relay at a time. That only repairs failed pulls.
	sessionCompared = 8
)

// privateState is what a private cluster's watcher has besides its sessions.
type privateState struct {
	attached *prometheus.GaugeVec

	mu     sync.Mutex
	errors map[string]Failure         // by relay
	alive  map[string]map[string]bool // the clusters that each relay hears
}

func (p *privateState) init(f promauto.Factory, via []string) {
	p.errors, p.alive = map[string]Failure{}, map[string]map[string]bool{}
	p.attached = f.NewGaugeVec(prometheus.GaugeOpts{
		Name: "isthmus_replica_relay_attached", Help: "1 if this watcher of a private cluster has a session with the relay, else 0.",
	}, []string{"relay"})
	for _, relay := range via {
		p.setDetached(relay, errors.New("connecting"))
	}
}

func (p *privateState) setAttached(relay string) {
	p.attached.WithLabelValues(relay).Set(1)
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.errors, relay)
}

// setDetached reports whether the error is a new one.
func (p *privateState) setDetached(relay string, err error) bool {
	p.attached.WithLabelValues(relay).Set(0)
	p.mu.Lock()
	defer p.mu.Unlock()
	was, ok := p.errors[relay]
	if !ok {
		was.Since = time.Now()
	}
	p.errors[relay] = Failure{Cluster: relay, Text: err.Error(), Since: was.Since}
	delete(p.alive, relay)
	return was.Text != err.Error()
}

// update applies a relay's message, and returns the clusters that it hears, at most limit.
func (p *privateState) update(relay string, l *wire.Liveness, limit int) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.alive[relay] == nil {
		p.alive[relay] = map[string]bool{}
	}
	alive := p.alive[relay]
	for _, cluster := range l.GetSilent() {
		delete(alive, cluster)
	}
	for _, cluster := range l.GetAlive() {
		if len(alive) < limit && discovery.ValidLabel(cluster) == nil {
			alive[cluster] = true
		}
	}
	return slices.Collect(maps.Keys(alive))
}

func (p *privateState) aliveClusters() (clusters []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, alive := range p.alive {
		clusters = slices.AppendSeq(clusters, maps.Keys(alive))
	}
	return clusters
}

// RelayErrors returns the relays with which this watcher has no session.
func (x *Exchange) RelayErrors() map[string]Failure {
	x.private.mu.Lock()
	defer x.private.mu.Unlock()
	return maps.Clone(x.private.errors)
}

// keepAttached keeps a session with a relay until ctx ends.
func (x *Exchange) keepAttached(ctx context.Context, relay string) {
	for failures := 0; ctx.Err() == nil; failures++ {
		began := time.Now()
		err := x.attach(ctx, relay)
		if ctx.Err() != nil {
			return
		}
		if status.Code(err) == codes.Unimplemented {
			err = fmt.Errorf("%s runs a version that cannot relay: upgrade it", relay)
		}
		if err = rpc.PlainError(err); x.private.setDetached(relay, err) {
			x.Store.Log.Warn("no session with relay", "relay", relay, "error", err)
		}
		if time.Since(began) > time.Minute {
			failures = 0
		}
		backoff.Sleep(ctx, backoff.Jitter(backoff.Delay(firstAttachRetry, lastAttachRetry, failures)))
	}
}

// attach runs one session, and returns why it has ended.
func (x *Exchange) attach(ctx context.Context, relay string) error {
	s := newSession(ctx, rpc.Peer{Cluster: relay, Addr: relay})
	defer s.end(errSessionEnded)
	stream, err := x.openSession(s)
	if err != nil {
		return err
	}
	x.sessions.add(s)
	var workers sync.WaitGroup
	defer workers.Wait()
	workers.Go(func() { s.end(x.keepInSync(s)) })
	stopPull := func() {}
	return s.run(stream, func(m *wire.SessionMessage) {
		switch body := m.Body.(type) {
		case *wire.SessionMessage_Message:
			x.HandleMessage(s.peer.Name, body.Message)
		case *wire.SessionMessage_Liveness:
			for _, cluster := range x.private.update(relay, body.Liveness, x.Store.Limits.Clusters) {
				if cluster != x.cluster {
					x.Store.MarkSeen(cluster)
				}
			}
		case *wire.SessionMessage_Pull:
			stopPull()
			pulling, cancel := context.WithTimeout(s.ctx, rpc.PullTimeout)
			stopPull = cancel
			go s.servePull(pulling, x.Store, m)
		}
	})
}

// openSession connects to a relay and exchanges names. The connection is closed when the session ends.
func (x *Exchange) openSession(s *session) (sessionStream, error) {
	// gRPC would give the dial only the few seconds of a direct one.
	dialing, cancel := context.WithTimeout(s.ctx, relayDialTimeout)
	defer cancel()
	dialed, err := x.DialRelay(dialing, s.peer.Cluster)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(s.ctx, func() { _ = dialed.Close() })
	var used atomic.Bool
	conn, err := rpc.DialSession(x.Store.Identity, s.peer, func(context.Context, rpc.Peer) (net.Conn, error) {
		if used.Swap(true) {
			return nil, errSessionEnded
		}
		return dialed, nil
	})
	if err != nil {
		return nil, err
	}
	context.AfterFunc(s.ctx, func() { _ = conn.Close() })
	defer time.AfterFunc(rpc.PullTimeout, func() { s.end(context.DeadlineExceeded) }).Stop()
	stream, err := wire.NewSessionsClient(conn).Attach(s.ctx)
	if err != nil {
		return nil, err
	}
	_ = stream.Send(memberMessage(x.Member)) // Recv has the error
	first, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	if watcher, _, _ := strings.Cut(first.GetMember(), "."); discovery.ValidLabel(watcher) != nil || clusterOf(first.GetMember()) != s.peer.Cluster {
		return nil, fmt.Errorf("answered by %.130q", first.GetMember())
	}
	if secured, ok := dialed.(*tls.Conn); ok {
		s.tls = new(secured.ConnectionState())
	}
	s.peer.Name, s.conn = first.GetMember(), conn
	return stream, nil
}

// keepInSync copies what a new session has missed, and then compares a few versions now and then. It returns when that fails, or
// the session ends.
func (x *Exchange) keepInSync(s *session) error {
	if own := x.Store.Head(x.cluster); own != nil {
		s.send(sessionMessage(encode(&wire.Announcement{Head: own.Signed}, &wire.Route{})))
	}
	if err := x.CopyHeads(s.ctx, s.peer); err != nil {
		return err
	}
	x.private.setAttached(s.peer.Cluster)
	x.Store.Log.Info("attached to relay", "relay", s.peer.Cluster, "member", s.peer.Name)
	for {
		digests := x.digests(sessionCompared)
		if own := x.Store.Head(x.cluster); own != nil {
			digests = append(digests, store.DigestOf(own))
		}
		for _, d := range digests {
			d.Heartbeat = math.MaxUint64 // we want none
		}
		x.sendDigests(s.peer.Name, digests, new(x.Store.Identity.Ledger().Hash()))
		if !backoff.Sleep(s.ctx, backoff.Jitter(compareInterval)) {
			return errSessionEnded
		}
	}
}
