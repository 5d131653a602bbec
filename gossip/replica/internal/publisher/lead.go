package publisher

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Epochs stores the highest epoch that this cluster ever published under.
type Epochs interface {
	// NextEpoch returns max(stored, atLeast) + 1 after it has stored it, by compare-and-swap where several processes
	// may ask.
	NextEpoch(ctx context.Context, atLeast uint64) (uint64, error)
}

// Term is implemented by [Epochs] whose term can end unnoticed: a process that was paused for longer than its Lease
// lasts still believes that it leads. Peers that know the next leader ignore what it publishes, because its epoch is
// lower. Holds protects the others.
type Term interface {
	// Holds reports whether the term may still last. It must not block.
	Holds() bool
}

var (
	// errNoEpochLeft means that the highest epoch that peers accept was signed with a key of the local cluster, which must
	// have been stolen.
	errNoEpochLeft = errors.New("no epoch is left above what was signed in this cluster's name; " +
		"see \"Revoke certificates\" in docs/security.md")
	// errExpired means that our term has ended, although ctx has not yet.
	errExpired = errors.New("leadership has expired")
)

const (
	epochRetry = 2 * time.Second
	// minPublishInterval is the least time between two versions. The first change after a quiet time does not wait.
	minPublishInterval = 100 * time.Millisecond
	// urgentPublishInterval is the same if a service has come, gone, or lost its last endpoint. If a thousand services do within
	// a second, each peer gets a hundred messages.
	urgentPublishInterval = 10 * time.Millisecond
	// heartbeatInterval is how often an unchanged head is announced. A cluster is unreachable after three missed
	// heartbeats.
	heartbeatInterval = 10 * time.Second
)

// termExpired reports whether a term is known to be over.
func termExpired(epochs Epochs) bool {
	t, ok := epochs.(Term)
	return ok && !t.Holds()
}

// Lead publishes until ctx ends. Call it while this watcher is the elected one. It takes a new epoch first, so that
// whatever an earlier leader still sends is older than what this one publishes.
func (p *Publisher) Lead(ctx context.Context, epochs Epochs) error {
	defer p.problem.Store(nil)
	log := lognews.Logger(p.config.Store.Log)
	for {
		changed := p.config.Name.Changed()
		err := p.runTerm(ctx, epochs)
		if ctx.Err() != nil {
			return nil
		}
		if errors.Is(err, errOutranked) {
			log.Warn("taking the name back from another cluster that declares the same uid")
			continue
		}

		p.problem.Store(&err)
		log.Error("nothing is published", "error", err)

		// A handover ends the pause, because clients wait for it. If another watcher is the rightful leader, ctx ends during the
		// pause, or Holds returns false after it.
		var handedOver <-chan struct{}
		if errors.Is(err, store.ErrCloned) || errors.Is(err, store.ErrRetired) {
			handedOver = changed
		}
		select {
		case <-ctx.Done():
			return nil
		case <-handedOver:
		case <-time.After(epochRetry):
		}
	}
}

// Publishes reports whether this watcher leads and has published. One that was elected and can't store its epoch, for
// instance, does not, nor one that other clusters refuse.
func (p *Publisher) Publishes() bool { return p.publishes.Load() && p.Problem() == nil }

// Problem returns why a watcher that was elected does not publish, or nil.
func (p *Publisher) Problem() error {
	if err := p.problem.Load(); err != nil {
		return *err
	}
	if p.publishes.Load() {
		return p.config.Name.Taken()
	}
	return nil
}

// runTerm publishes under one epoch. The first version has everything that the source wants.
func (p *Publisher) runTerm(ctx context.Context, epochs Epochs) error {
	if err := p.waitSynced(ctx); err != nil {
		return err
	}
	p.config.WaitCopied(ctx)
	if err := p.config.Name.checkFree(); err != nil {
		return err
	}
	epoch, err := p.nextEpoch(ctx, epochs)
	if err != nil {
		return err
	}
	p.config.Store.Log.Info("publishing", "cluster", p.cluster, "epoch", epoch)
	defer p.resetGuards() // another watcher may publish next, and what is lost is judged by what is published
	p.resetPlan()
	if p.onTermStart != nil {
		p.onTermStart()
	}
	holding, stop := context.WithCancel(ctx)
	var holds sync.WaitGroup
	holds.Go(func() { p.confirmHeld(holding, &p.serviceGuard) })
	holds.Go(func() { p.confirmHeld(holding, &p.hostGuard) })
	defer holds.Wait()
	defer stop()
	p.markAllPending()
	if err := p.publish(&wire.Head{Epoch: epoch, Seq: 1}); err != nil {
		return err
	}
	p.epoch.Store(epoch)
	p.problem.Store(nil)
	p.publishes.Store(true)
	defer p.publishes.Store(false)
	wake.Notify(p.planned)
	return p.publishChanges(ctx, epochs, epoch)
}

// publishChanges publishes what changes until the term ends.
func (p *Publisher) publishChanges(ctx context.Context, epochs Epochs, epoch uint64) (err error) {
	for last := time.Now(); ; {
		changed := p.config.Name.Changed()
		if _, err := p.headOfEpoch(epoch); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-p.wake:
			err = p.coalesce(ctx, last)
			switch {
			case err != nil:
			case termExpired(epochs):
				err = errExpired
			default:
				err = p.publishPending(epoch)
				last = time.Now()
			}
		}
		if err != nil {
			return err
		}
	}
}

// nextEpoch takes an epoch above all that the local cluster has used. The Unix time in milliseconds is a lower bound,
// in case the store was lost and no peer is reachable. A wrong clock therefore cannot prevent publishing.
func (p *Publisher) nextEpoch(ctx context.Context, epochs Epochs) (uint64, error) {
	if termExpired(epochs) {
		return 0, errExpired // an epoch would depose the rightful leader
	}
	seen := max(p.config.Name.twinEpoch(), p.config.Name.Tenure().Since)
	if h := p.config.Store.Head(p.cluster); h != nil {
		seen = max(seen, h.Epoch)
	}
	if seen >= part.MaxEpoch { // before anything is stored that would have to be repaired, too
		return 0, errNoEpochLeft
	}
	epoch, err := epochs.NextEpoch(ctx, max(seen, uint64(max(time.Now().UnixMilli(), 0))))
	switch {
	case err != nil:
		return 0, err // it names the epoch
	case epoch > part.MaxEpoch:
		return 0, fmt.Errorf("%w: the store gave %d", errNoEpochLeft, epoch)
	case epoch <= seen:
		return 0, fmt.Errorf("epoch: the store gave %d, which is not above %d", epoch, seen)
	}
	return epoch, nil
}

// headOfEpoch returns the current head of our part if we may still publish under the given epoch.
func (p *Publisher) headOfEpoch(epoch uint64) (*part.Head, error) {
	h := p.config.Store.Head(p.cluster)
	if h != nil && h.Retired && p.config.Store.Local().Owns(h) {
		return nil, store.ErrRetired // and not another watcher's doing
	}
	if h == nil || h.Epoch != epoch {
		return nil, store.ErrDeposed
	}
	if err := p.config.Name.takenByTwin(); err != nil {
		return nil, err
	}
	if p.config.Name.twinEpoch() >= epoch {
		return nil, errOutranked
	}
	return h, nil
}

// waitSynced waits for the source's whole set. Publishing less would withdraw names that still exist.
func (p *Publisher) waitSynced(ctx context.Context) error {
	for {
		p.mu.Lock()
		synced := p.synced
		p.mu.Unlock()
		if synced {
			return nil
		}
		if !wake.Wait(ctx, p.wake) {
			return ctx.Err()
		}
	}
}

// coalesce waits until changes may go out: at once if the last version is some time ago, and soon if something urgent
// is among them. If ctx ends first, the next leader has to publish them, and coalesce returns an error.
func (p *Publisher) coalesce(ctx context.Context, last time.Time) error {
	timer := time.NewTimer(minPublishInterval - time.Since(last))
	defer timer.Stop()
	for {
		p.mu.Lock()
		urgent := p.urgent
		p.mu.Unlock()
		if urgent {
			timer.Reset(urgentPublishInterval - time.Since(last))
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-timer.C:
			return nil
		case <-p.wake:
		}
	}
}
