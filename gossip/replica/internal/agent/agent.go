// Package agent keeps an agent's table in sync with its watcher's, and writes snapshots to disk.
//
// Its inputs are the watcher's stream (package stream) and pulled parts, which the store verifies. It does not know who
// reads the table.
package agent

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/podstream"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/pull"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/stream"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

// Config is what an agent's copy of the table needs.
type Config struct {
	Watchers    []string        // host:port of the local cluster's watchers; names are resolved at each connect
	Identity    *trust.Identity // an agent's, or a watcher's when both run in one process
	Table       *discovery.Table
	SnapshotDir string      // directory of the snapshot; "" disables snapshots
	Node        string      // our node's name, for the watcher's log
	Limits      part.Limits // zero: those of this process's memory
	// Dial connects to a watcher. The peer has no name. Nil: TCP, and the identity's TLS.
	Dial   rpc.Dialer
	Pods   *pods.Index // gets the local cluster's Pods; nil: they are not requested
	Logger *slog.Logger

	KeepLocal bool // as in store.Config
}

// Subscriber keeps an agent's table in sync with its watcher's. It verifies all signatures, so a watcher can withhold
// remote records but not alter them. It trusts the watcher for local observations: gateway health, resolved gateway
// host names and virtual IPs.
type Subscriber struct {
	config         Config
	log            *slog.Logger
	dedupLog       *slog.Logger // deduplicates messages that peers can trigger
	store          *store.Store
	puller         *pull.Puller
	view           atomic.Pointer[discovery.Viewer]
	gateways       atomic.Pointer[discovery.GatewayStates]
	members        atomic.Pointer[stream.Members]  // of the local cluster; nil: not known
	unlisted       atomic.Pointer[[]string]        // member clusters that are not in the table; nil with an older watcher
	conn           atomic.Pointer[grpc.ClientConn] // of the current session
	connected      atomic.Bool
	dirty          atomic.Bool  // the table differs from the snapshot
	forget         atomic.Int64 // a time.Duration
	tally          *tally
	pendingMembers *stream.Members // an incomplete multi-part message; owned by handleMessage
}

// New creates a subscriber that does nothing before Run.
func New(c Config) (*Subscriber, error) {
	if len(c.Watchers) == 0 || c.Identity == nil || c.Table == nil {
		return nil, errors.New("subscriber: watchers, identity and table are required")
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.Dial == nil {
		c.Dial = rpc.NewLocalDialer(c.Identity)
	}

	s := &Subscriber{config: c, log: c.Logger, dedupLog: lognews.Logger(c.Logger)}
	s.tally = &tally{count: Tally{Refused: map[string]uint64{}, Pulls: map[string]uint64{}}, clusters: map[string]error{}}
	s.store = store.New(store.Config{
		Identity: c.Identity, Limits: c.Limits, Table: c.Table, Log: s.log,
		FollowsWatcher: true, KeepLocal: c.KeepLocal, Refused: s.recordRefusal,
	})
	s.forget.Store(int64(store.DefaultForget))
	s.puller = pull.New(s.store, watcherSource{s})
	return s, nil
}

// View returns the description of the local cluster from the watcher or the snapshot, or nil. The pointer changes only
// with the content.
func (s *Subscriber) View() *discovery.Viewer { return s.view.Load() }

// Stale reports whether the table may be behind, because no watcher is connected.
func (s *Subscriber) Stale() bool { return !s.connected.Load() }

// Heard returns when the watcher last reported a cluster alive, by the local monotonic clock. Reports arrive every few
// seconds. It returns false until the first one.
func (s *Subscriber) Heard(cluster string) (time.Time, bool) { return s.store.Heard(cluster) }

// Retired reports whether a cluster was retired and has not come back.
func (s *Subscriber) Retired(cluster string) bool {
	return s.store.Retired(cluster) && !s.IsMember(cluster)
}

// IsMember reports whether a cluster has joined and is not retired. An older watcher does not name the members that it
// keeps out of the table, so any cluster may be one.
func (s *Subscriber) IsMember(cluster string) bool {
	h, unlisted := s.store.Head(cluster), s.unlisted.Load()
	if unlisted == nil {
		return h == nil || !h.Retired
	}
	return h != nil && !h.Retired || slices.Contains(*unlisted, cluster)
}

// Gateways returns the last known states of remote gateways, or nil. Without a watcher they expire after GatewaysStay.
// Resolved host names and virtual IPs are kept, also in the snapshot, because DNS answers need them. The pointer
// changes only with the content.
func (s *Subscriber) Gateways() *discovery.GatewayStates { return s.gateways.Load() }

// IsListed queries the connected watcher whether an EndpointSlice sends clients to one of a tunnel Pod's addresses.
func (s *Subscriber) IsListed(ctx context.Context, addrs []netip.Addr) (bool, error) {
	conn := s.conn.Load()
	if conn == nil {
		return false, errors.New("no watcher is connected")
	}
	return podstream.QueryListed(ctx, conn, addrs)
}

// Run streams from one watcher after another until ctx ends.
func (s *Subscriber) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.puller.Run(ctx) })
	g.Go(func() error { return s.runSessions(ctx) })
	g.Go(func() error { s.runSweeper(ctx); return nil })
	if s.config.Pods != nil {
		g.Go(func() error { s.followPods(ctx); return nil })
	}
	if s.config.SnapshotDir != "" {
		g.Go(func() error { return s.runSnapshotWriter(ctx) })
	}
	return g.Wait()
}

// followPods streams the Pods from one watcher after another until ctx ends.
func (s *Subscriber) followPods(ctx context.Context) {
	next := 0
	podstream.Follow(ctx, func() (*grpc.ClientConn, error) {
		addr := s.config.Watchers[next%len(s.config.Watchers)]
		next++
		return rpc.Dial(s.config.Identity, rpc.Peer{Addr: addr, Cluster: s.config.Identity.ID().Cluster}, s.config.Dial)
	}, s.config.Pods, func(err error) { s.dedupLog.Warn("stream of Pods ended", "error", err) })
}

// GatewaysStay is how long an agent without a watcher uses the last gateway states. It is long because omitting a
// recovered gateway only adds latency, while returning a dead one fails connections.
const GatewaysStay = 15 * time.Minute

// runSweeper drops clusters as our watcher does, which may have dropped some while we were not connected.
func (s *Subscriber) runSweeper(ctx context.Context) {
	sweeper := store.Sweeper{
		Store: s.store, Forget: func() time.Duration { return time.Duration(s.forget.Load()) },
		GatewayUp: func(cluster string) bool { return stream.AnyUp(s.Gateways(), cluster) },
	}
	sweeper.Run(ctx, func(gone []store.Dropped) {
		if len(gone) > 0 {
			s.dirty.Store(true)
		}
		// Expire states that no watcher has refreshed.
		g := s.gateways.Load()
		hasHealth := g != nil && g.Len()+len(g.Verdicts) > 0
		if hasHealth && time.Since(s.Tally().Heard) > GatewaysStay {
			s.gateways.CompareAndSwap(g, stream.OnlyAddresses(g))
		}
	})
}

const (
	minReconnect = 100 * time.Millisecond
	maxReconnect = 5 * time.Second
	// maxFirstConnect applies instead while the local cluster has no part. Clients wait for that during a handover of its name.
	maxFirstConnect = time.Second
	// syncTimeout is how long a watcher may take to complete its table before the agent tries another one.
	syncTimeout = 15 * time.Second
	// stableSessionAge is how long a session must last to reset the backoff.
	stableSessionAge = 10 * time.Second
)

// runSessions keeps a session open to one of the watchers until ctx ends.
func (s *Subscriber) runSessions(ctx context.Context) error {
	for failures := 0; ctx.Err() == nil; failures++ {
		watchers := slices.Clone(s.config.Watchers)
		rand.Shuffle(len(watchers), func(i, j int) { watchers[i], watchers[j] = watchers[j], watchers[i] })
		for _, addr := range watchers {
			began := time.Now()
			err := s.runSession(ctx, addr)
			if ctx.Err() != nil {
				return nil
			}
			if time.Since(began) > stableSessionAge {
				failures = 0
			}
			s.dedupLog.Warn("stream from watcher ended", "watcher", addr, "error", rpc.PlainError(err))
		}

		limit := maxReconnect
		if !s.servesLocalCluster() {
			limit = maxFirstConnect
		}
		backoff.Sleep(ctx, backoff.Jitter(backoff.Delay(minReconnect, limit, failures)))
	}
	return nil
}

func (s *Subscriber) servesLocalCluster() bool {
	own := s.View()
	return own != nil && !s.store.Retired(own.Cluster) && s.store.Head(own.Cluster) != nil
}

// runSession streams from one watcher until the stream ends.
func (s *Subscriber) runSession(ctx context.Context, addr string) error {
	conn, err := rpc.Dial(s.config.Identity, rpc.Peer{Addr: addr, Cluster: s.config.Identity.ID().Cluster}, s.config.Dial)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		s.connected.Store(false)
		s.conn.Store(nil)
		_ = conn.Close()
	}()
	stream, err := wire.NewReplicaClient(conn).Subscribe(ctx, &wire.SubscribeRequest{Node: s.config.Node, Features: discovery.Features(), Batches: true})
	if err != nil {
		return err
	}
	s.conn.Store(conn)
	s.tally.resetClusters()
	s.puller.Stop() // this watcher may lack versions that the previous one announced
	syncTimer := time.AfterFunc(syncTimeout, cancel)
	defer syncTimer.Stop()
	var waiting sync.WaitGroup
	defer waiting.Wait()
	defer cancel()
	for whole := false; ; {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		if synced := m.GetSynced(); synced != nil && !whole {
			whole = !synced.Partial
			syncTimer.Stop()
			waiting.Go(func() {
				if !s.finishSync(ctx, addr, synced.Partial) {
					cancel() // another watcher may have our version
				}
			})
		}
		s.handleMessage(m)
	}
}

// finishSync waits for the pulls of the heads that preceded Synced. It returns false if the watcher's data cannot be
// decoded: the table then stays unchanged, and an agent without one is not ready.
func (s *Subscriber) finishSync(ctx context.Context, addr string, partial bool) bool {
	if !s.puller.CaughtUp(ctx) {
		return true
	}
	own := s.View()
	if own == nil || !s.tally.canDecode(own.Cluster) {
		s.dedupLog.Error("cannot decode the watcher's data, keeping the current table: upgrade the older of watcher and agent", "watcher", addr, "error", s.tally.decodeError())
		return false
	}
	s.connected.Store(true)
	if partial {
		s.config.Table.SetPartial()
		s.log.Warn("watcher's table lacks previously known clusters", "watcher", addr, "clusters", len(s.config.Table.Clusters()))
		return true
	}
	for decodeErr := s.tally.decodeError(); decodeErr != nil; decodeErr = s.tally.decodeError() {
		s.config.Table.SetPartial()
		s.dedupLog.Warn("cannot decode some clusters, unknown names get SERVFAIL", "watcher", addr, "error", decodeErr)
		if !backoff.Sleep(ctx, time.Second) {
			return true
		}
	}
	s.config.Table.SetLoaded()
	s.dirty.Store(true)
	s.log.Info("table is current", "watcher", addr, "clusters", len(s.config.Table.Clusters()))
	return true
}
