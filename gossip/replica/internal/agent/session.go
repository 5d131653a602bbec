package agent

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/pull"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/wire"
	"github.com/isthmus-dns/isthmus/pkg/loop"
)

// A session is an agent's stream from one watcher. The watcher first sends its state, with the signed version of each
// cluster, then the message Synced, and from then on each change. The agent pulls the records that it lacks.
//
// A stream loses no message. When it ends, the agent keeps serving its table, and the next session sends the whole
// state again.
//
// A watcher that still lacks clusters marks its Synced as partial, and sends a final Synced when it stops waiting for them.
// After either Synced, finishSync advances the agent's table. The table only moves down this list, also across sessions:
//
//	not loaded   at first                                      the agent is not ready
//	partial      after a partial Synced: Table.SetPartial      unknown names get SERVFAIL, because they may exist
//	complete     after a final Synced: Table.SetLoaded         unknown names get NXDOMAIN
//
// A restored snapshot makes the table complete, too. So these states do not say whether the table is up to date.
// Subscriber.isCaughtUp does: finishSync sets it, and the end of the session clears it.

const (
	// minReconnect is doubled each time that all watchers have failed, up to maxReconnect.
	minReconnect = 100 * time.Millisecond
	maxReconnect = 5 * time.Second
	// maxFirstReconnect replaces maxReconnect while we have no records of the local cluster, because clients wait for them.
	// This happens when the local cluster replaces another one with the same name: its watchers are not ready until
	// they have taken over the name.
	maxFirstReconnect = time.Second
	// stableSessionAge is how long a session must last to reset the backoff.
	stableSessionAge = 10 * time.Second
	// syncTimeout is how long a watcher may take to send Synced before the agent tries another one. A session that times out
	// is older than stableSessionAge, and resets the backoff. That does no harm: the timeout itself spaces the attempts.
	syncTimeout = 15 * time.Second
)

// errSyncTimeout ends a session after syncTimeout. A watcher sends its table only when it is ready.
var errSyncTimeout = fmt.Errorf("watcher has not sent its table within %s: check that it is ready", syncTimeout)

// runSessions keeps a session open until ctx ends. Each round tries all watchers in random order, and ends with a pause.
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
			limit = maxFirstReconnect
		}
		loop.Sleep(ctx, loop.Jitter(loop.Backoff(minReconnect, limit, failures)))
	}
	return nil
}

// servesLocalCluster reports whether the store has the records of the local cluster.
func (s *Subscriber) servesLocalCluster() bool {
	view := s.View()
	return view != nil && !s.store.Retired(view.Cluster) && s.store.Head(view.Cluster) != nil
}

// runSession streams from one watcher until the stream ends.
func (s *Subscriber) runSession(ctx context.Context, addr string) error {
	conn, err := s.dialWatcher(addr)
	if err != nil {
		return err
	}
	ctx, endSession := context.WithCancelCause(ctx)
	defer func() {
		endSession(nil)
		s.isCaughtUp.Store(false)
		s.conn.Store(nil)
		_ = conn.Close()
	}()

	request := &wire.SubscribeRequest{Node: s.config.Node, NameServer: s.config.IsNameServer}
	messages, err := wire.NewReplicaClient(conn).Subscribe(ctx, request)
	if err != nil {
		return err
	}

	// Forget what the previous watcher has announced. This one may lack those versions, or run another release.
	s.conn.Store(conn)
	s.decoding.reset()
	s.puller.CancelAll()
	return s.receive(ctx, endSession, addr, messages)
}

// receive handles the messages of a session until it ends.
func (s *Subscriber) receive(ctx context.Context, endSession func(cause error), addr string, messages wire.Replica_SubscribeClient) error {
	syncTimer := time.AfterFunc(syncTimeout, func() { endSession(errSyncTimeout) })
	defer syncTimer.Stop()

	// finishSync waits for pulls, so it runs in a goroutine while this loop keeps handling messages. The calls for a partial
	// and a final Synced may overlap, and end in any order. That is safe, because SetPartial cannot undo SetLoaded.
	var syncs sync.WaitGroup
	defer func() {
		endSession(nil)
		syncs.Wait()
	}()

	hasFinalSynced := false
	for {
		m, err := messages.Recv()
		if err != nil {
			if errors.Is(context.Cause(ctx), errSyncTimeout) { // gRPC reports only that the context was cancelled
				return errSyncTimeout
			}
			return err
		}

		// A watcher repeats its state and Synced if we fall too far behind. After a final Synced, that needs no finishSync.
		if synced := m.GetSynced(); synced != nil && !hasFinalSynced {
			hasFinalSynced = !synced.Partial
			syncTimer.Stop()
			syncs.Go(func() {
				if mustLeave := s.finishSync(ctx, addr, synced.Partial); mustLeave {
					endSession(nil) // another watcher may run a compatible release
				}
			})
		}
		s.handleMessage(m)
	}
}

// finishSync waits for the pulls of the versions that preceded Synced, and then marks the table as partial or complete.
//
// If the local cluster's data cannot be decoded, the table keeps its state, and the caller must leave this watcher.
// Subscriber.decoding knows that from the announcements and pulls of this session.
func (s *Subscriber) finishSync(ctx context.Context, addr string, isPartial bool) (mustLeave bool) {
	if !s.puller.CaughtUp(ctx) {
		return false // the session has ended already
	}
	if view := s.View(); view == nil || !s.decoding.isDecoded(view.Cluster) {
		s.dedupLog.Error("cannot decode the watcher's data, keeping the current table: upgrade the older of watcher and agent",
			"watcher", addr, "error", s.decoding.anyError())
		return true
	}
	s.isCaughtUp.Store(true)

	if isPartial {
		s.config.Table.SetPartial()
		s.log.Warn("watcher's table lacks previously known clusters", "watcher", addr, "clusters", len(s.config.Table.Clusters()))
	} else {
		s.markComplete(ctx, addr)
	}
	return false
}

// markComplete marks the table as complete, unless ctx ends first. While a remote cluster cannot be decoded, its names are
// missing, so the table is only partial. That lasts until the watcher sends a version that can be decoded, or drops the cluster.
func (s *Subscriber) markComplete(ctx context.Context, addr string) {
	for err := s.decoding.anyError(); err != nil; err = s.decoding.anyError() {
		s.config.Table.SetPartial()
		s.dedupLog.Warn("cannot decode some clusters, unknown names get SERVFAIL", "watcher", addr, "error", err)
		if !loop.Sleep(ctx, time.Second) {
			return
		}
	}

	s.config.Table.SetLoaded()
	s.isSnapshotDirty.Store(true) // only a complete table is written, so this may be the first snapshot
	s.log.Info("table is current", "watcher", addr, "clusters", len(s.config.Table.Clusters()))
}

// watcherSource pulls records from the watcher of the current session.
type watcherSource struct{ subscriber *Subscriber }

// Fetch implements pull.Source.
func (w watcherSource) Fetch(ctx context.Context, a pull.Attempt, base *part.Part) (*part.Head, *part.Part, error) {
	conn := w.subscriber.conn.Load()
	if conn == nil {
		return nil, nil, errors.New("no watcher to pull from")
	}
	return pull.From(ctx, conn, w.subscriber.store, a, base)
}

// Ended implements pull.Source. finishSync waits while a pull is retried, so Ended gives up when a retry cannot help:
//
//   - Our store has refused the records, and would do so again.
//   - The watcher no longer has the cluster (NotFound). If the cluster returns, the watcher announces it again.
func (w watcherSource) Ended(a pull.Attempt, applied bool, err error) (giveUp bool) {
	s := w.subscriber
	switch {
	case err != nil:
		s.tally.countPull("failed")
		s.decoding.recordError(a.Cluster, err)
		if store.IsRefusal(err) {
			s.tally.countRefusal(err)
		}
		s.dedupLog.Warn("part not pulled", "cluster", a.Cluster, "attempt", a.Number, "error", err)
		return store.IsRefusal(err) || status.Code(err) == codes.NotFound

	case applied:
		s.decoding.clearError(a.Cluster)
		s.tally.countPull("applied")
		s.isSnapshotDirty.Store(true)
	}
	return false
}
