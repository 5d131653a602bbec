package replica

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// phase is a watcher's startup phase.
type phase int32

const (
	// phasePublishing: the publisher may start. Before that, the table is copied from peers, which may know a later
	// epoch if local state was lost.
	phasePublishing phase = iota + 1
	// phaseServing: agents may receive the table, although known clusters may be missing.
	phaseServing
	// phaseComplete: the table has all known clusters.
	phaseComplete
)

const (
	// initialCopyTimeout bounds how long a starting watcher waits for its peers before it publishes. A first cluster has none.
	initialCopyTimeout = 5 * time.Second
	// initialPullTimeout bounds the further wait for the parts that peers have. A thousand intercontinental pulls take
	// longer.
	initialPullTimeout = 30 * time.Second
	// firstClusterTimeout is how long readiness waits for the first known cluster, so that a rollout does not stop the
	// last watcher with the table before the next has copied it. After that, agents need at least the local cluster's
	// names.
	firstClusterTimeout = 15 * time.Second
	// pollInterval is how often the known clusters are compared with the table.
	pollInterval = time.Second
	// storageTimeout bounds one access to the memory or the archive: up to three requests to a slow API server.
	storageTimeout = 10 * time.Second
)

// Memory persists the names of the known remote clusters, so that a starting watcher can tell which are missing from
// its table.
type Memory interface {
	// Known returns what Remember got last, or nothing.
	Known(ctx context.Context) ([]string, error)
	// Remember is called when a cluster has joined or was permanently removed.
	Remember(ctx context.Context, clusters []string) error
}

// startupState tracks a watcher's startup.
type startupState struct {
	phase          atomic.Int32
	missing        atomic.Pointer[[]string]  // known clusters that are not in the table; nil: none
	firstReachedAt atomic.Pointer[time.Time] // nil until a known cluster is reached
	heldBy         atomic.Pointer[string]    // see HeldBy
}

func (s *startupState) hasReached(p phase) bool { return phase(s.phase.Load()) >= p }

func (r *Replica) enterPhase(p phase) {
	r.startup.phase.Store(int32(p))
	r.name.Notify()
}

// waitUntil waits for a condition on the phase or the local part. It returns false if ctx ends first.
func (r *Replica) waitUntil(ctx context.Context, until func() bool) bool {
	for {
		changed := r.name.Changed()
		if until() {
			return true
		}
		if !wake.Wait(ctx, changed) {
			return false
		}
	}
}

// WaitToPublish waits until the publisher may begin, or ctx ends. In a private cluster that can take indefinitely (see HeldBy), so call
// it before an election.
func (r *Replica) WaitToPublish(ctx context.Context) {
	r.waitUntil(ctx, func() bool { return r.startup.hasReached(phasePublishing) })
}

// runStartup goes through all phases, and then keeps the memory equal to the table until ctx ends.
func (r *Replica) runStartup(ctx context.Context) {
	began := time.Now()
	answered := r.copyTable(ctx)
	r.waitForRelays(ctx)
	if ctx.Err() != nil {
		return
	}
	r.enterPhase(phasePublishing)
	if answered {
		parts, cancel := context.WithTimeout(ctx, initialPullTimeout)
		r.exchange.Puller.CaughtUp(parts)
		cancel()
	}
	r.waitForCompleteTable(ctx, began.Add(initialCopyTimeout))
	r.persistKnownClusters(ctx)
}

// copyTable copies the table from peers. It returns false if none answers in time.
func (r *Replica) copyTable(ctx context.Context) bool {
	if !r.config.ExpectPeers {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, initialCopyTimeout)
	defer cancel()
	if r.exchange.CopyAllHeads(ctx) {
		r.exchange.Puller.CaughtUp(ctx)
		return true
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		r.log.Warn("no peer reached yet, publishing anyway", "waited", initialCopyTimeout.String())
	}
	return false
}

// waitForRelays keeps a private cluster's watcher from serving while a sibling has a better path, or until ctx ends. That stops a
// rollout with a wrong relay address or proxy. Without such a sibling it returns at once, because agents need a watcher.
func (r *Replica) waitForRelays(ctx context.Context) {
	defer r.startup.heldBy.Store(nil)
	for !r.startup.hasReached(phaseServing) {
		sibling := r.exchange.BetterSibling()
		if sibling == "" {
			return
		}
		r.startup.heldBy.Store(&sibling)
		if !backoff.Sleep(ctx, pollInterval) {
			return
		}
	}
}

// HeldBy returns the sibling because of which this watcher does not become ready, or "". That sibling reaches a relay that this one
// does not, or is too old to say.
func (r *Replica) HeldBy() string {
	return ptr.Deref(r.startup.heldBy.Load(), "")
}

// waitForCompleteTable waits until the table is complete or ctx ends. If that takes long, agents get what there is. From
// restoreAt, missing clusters are taken from the archive, which is older than what a peer has.
func (r *Replica) waitForCompleteTable(ctx context.Context, restoreAt time.Time) {
	r.metrics.incomplete.Set(1)
	began := time.Now()
	tick := time.Tick(pollInterval)
	for isRestored := false; !r.isComplete(ctx); {
		// Before the local part is there, remote clusters would seem to serve everything.
		if !isRestored && len(r.Waiting()) > 0 && r.name.HasActivePart() && !time.Now().Before(restoreAt) {
			isRestored = r.restoreArchive(ctx, r.Waiting())
			if isRestored {
				continue
			}
		}
		if !r.startup.hasReached(phaseServing) && time.Since(began) >= firstClusterTimeout {
			r.waitForRelays(ctx) // siblings may have joined late
			r.enterPhase(phaseServing)
			r.log.Warn("no known cluster is reachable, unknown names get SERVFAIL until one is", "clusters", r.Waiting())
		}
		if !wake.Wait(ctx, tick) {
			return
		}
	}
	r.waitForRelays(ctx)
	late := r.startup.hasReached(phaseServing)
	r.metrics.incomplete.Set(0)
	r.startup.missing.Store(nil)
	r.config.Table.SetLoaded()
	r.enterPhase(phaseComplete)
	r.stream.NotifyComplete()
	if late {
		r.log.Info("table is complete", "clusters", len(r.config.Table.Clusters()))
	}
}

// isComplete reports whether all known clusters are in the table. It does not wait for the last ones longer than
// initialPullTimeout after the first: the first relays what it knows of them. The memory is read each time, because an
// operator may take a cluster out that is gone.
func (r *Replica) isComplete(ctx context.Context) bool {
	if r.memory == nil {
		return true
	}
	known, err := r.loadKnownClusters(ctx)
	if err != nil {
		return slices.ContainsFunc(r.remoteClusters(), r.isReached) // a peer has sent its clusters
	}
	var missing []string
	for _, cluster := range known {
		switch h := r.store.Head(cluster); {
		case !r.store.Accepts(cluster):
		case h == nil:
			missing = append(missing, cluster)
		case !h.Retired && r.isReached(cluster): // others pass a retirement on when the cluster is long gone
			r.startup.markReached()
		}
	}
	r.startup.missing.Store(&missing)
	reached := r.startup.firstReachedAt.Load()
	return len(missing) == 0 || reached != nil && time.Since(*reached) >= initialPullTimeout
}

// isReached reports whether a cluster in the table is reachable. Without a heartbeat, its part may come from the archive, also
// through a sibling.
func (r *Replica) isReached(cluster string) bool {
	_, isHeard := r.store.Heard(cluster)
	return isHeard || r.archive.Archive == nil
}

// markReached notes that one of the known clusters was reached.
func (s *startupState) markReached() { s.firstReachedAt.CompareAndSwap(nil, new(time.Now())) }

// RememberIn sets where known clusters are persisted. Call it before Run. Without a Memory, a watcher that reaches no
// peer assumes that its cluster is the first.
func (r *Replica) RememberIn(m Memory) { r.memory = m }

// Waiting returns the known clusters that are missing. It is empty when the table is complete.
func (r *Replica) Waiting() []string {
	return ptr.Deref(r.startup.missing.Load(), nil)
}

// Ready reports whether agents may receive the table. It must contain the local cluster, but remote ones may be missing
// (see Waiting). Readiness cannot wait long for those: Services do not route to a watcher that is not ready.
func (r *Replica) Ready() bool { return r.startup.hasReached(phaseServing) && r.name.HasActivePart() }

// persistKnownClusters keeps the memory equal to a complete table until ctx ends.
func (r *Replica) persistKnownClusters(ctx context.Context) {
	tick := time.Tick(pollInterval)
	var last *[]*discovery.Cluster // another pointer when a cluster comes or goes
	// If ctx has ended before the table was complete, clusters are missing in it.
	for r.memory != nil && ctx.Err() == nil {
		if records := r.config.Table.Records(); records != last {
			known, err := r.loadKnownClusters(ctx)
			if others := r.remoteClusters(); err == nil && !slices.Equal(known, others) {
				err = r.withStorageTimeout(ctx, func(ctx context.Context) error { return r.memory.Remember(ctx, others) })
			}
			if err == nil {
				last = records
			}
		}
		wake.Wait(ctx, tick)
	}
}

// remoteClusters returns the names of the other clusters in the table, in order.
func (r *Replica) remoteClusters() (names []string) {
	for _, c := range *r.config.Table.Records() {
		if c.Name != r.cluster {
			names = append(names, c.Name)
		}
	}
	return names
}

func (r *Replica) loadKnownClusters(ctx context.Context) (known []string, err error) {
	err = r.withStorageTimeout(ctx, func(ctx context.Context) error { known, err = r.memory.Known(ctx); return err })
	return known, err
}

// withStorageTimeout bounds one access to the memory, and logs why it fails.
func (r *Replica) withStorageTimeout(ctx context.Context, do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, storageTimeout)
	defer cancel()
	err := do(ctx)
	if err != nil {
		r.dedupLog.Warn("stored cluster state is unavailable", "error", err)
	}
	return err
}
