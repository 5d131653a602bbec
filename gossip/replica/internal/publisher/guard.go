package publisher

import (
	"context"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/internal/wake"
)

// Confirmer is a source that can be read a second time.
type Confirmer interface {
	// Confirm reads the source again, bypassing any cache. It returns nil if no service in gone is exported and no
	// service in emptied has an endpoint. It may block until ctx ends.
	Confirm(ctx context.Context, gone, emptied []discovery.Key) error
}

const (
	// minGuardedServices is the number of services from which the guard applies. With fewer, users may well delete half
	// of them by hand.
	minGuardedServices = 20
	// guardTime is the minimum hold. By then an API server that was restored empty is noticed, and a checkout of a
	// manifest directory has finished. Losses within that time add up, because a source may report one event in many
	// updates.
	guardTime = 30 * time.Second
	// confirmRetryInterval is the wait after a failed confirmation.
	confirmRetryInterval = 10 * time.Second
	// confirmTimeout bounds one confirmation. Listing 100,000 objects takes some seconds.
	confirmTimeout = time.Minute
)

// guard holds back the loss of most services until the source confirms it. A service is lost if it is removed, or if it
// had a ready endpoint and now has none at all, not even a terminating one: an API server that loses its data drops all
// endpoints a moment before their services. Pods that fail or are scaled down stay endpoints for a while, so they never
// wait. The guard keeps names, never access: see heldRecord. All fields belong to Publisher.mu.
type guard struct {
	before    *part.Part // what was published 30 to 60 s ago
	recent    *part.Part // what was published at turned
	rotatedAt time.Time  // when recent was taken
	heldSince time.Time  // when the hold began; zero without one
}

// resetGuard replaces the guard, which ends its hold.
func (p *Publisher) resetGuard(g guard) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.guard = g
	p.config.Held.Set(0)
}

// holdLocked reports whether services that are lost must stay published. The others go on. A hold ends when the source
// has confirmed it, or when all services are back.
func (p *Publisher) holdLocked(have *part.Part, keys map[string]bool, now time.Time) bool {
	g := &p.guard
	if g.heldSince.IsZero() {
		switch age := now.Sub(g.rotatedAt); {
		case age >= 2*guardTime:
			g.before, g.recent, g.rotatedAt = have, have, now
		case age >= guardTime:
			g.before, g.recent, g.rotatedAt = g.recent, have, now
		}
		if !p.losesLocked(have, keys) {
			return false
		}
		gone, emptied := p.lostLocked(g.before)
		lost, of := len(gone)+len(emptied), g.before.Services()
		if of < minGuardedServices || 2*lost <= of {
			return false
		}
		g.heldSince = now
		p.config.Store.Log.Warn("most services seem to be gone, their removal is held until the source confirms it",
			"lost", lost, "of", of, "at_least", guardTime.String())
	}
	gone, emptied := p.lostLocked(have)
	held := len(gone) + len(emptied)
	p.config.Held.Set(float64(held))
	if held == 0 {
		g.heldSince = time.Time{}
		p.config.Store.Log.Info("services that seemed to be gone are back")
	}
	return held > 0
}

// losesLocked reports whether a service would be lost if the named keys were published.
func (p *Publisher) losesLocked(have *part.Part, keys map[string]bool) bool {
	for key := range keys {
		if record, published := have.Get(key); published && p.isLostLocked(key, record) {
			return true
		}
	}
	return false
}

// lostLocked returns the services of a part that the source no longer has, and those that no longer have endpoints.
func (p *Publisher) lostLocked(of *part.Part) (gone, emptied []discovery.Key) {
	for it := range of.All() {
		if !p.isLostLocked(it.Key, it.Value) {
			continue
		}
		k, _ := part.ParseServiceKey(it.Key)
		if _, wanted := p.desired[it.Key]; wanted {
			emptied = append(emptied, k)
		} else {
			gone = append(gone, k)
		}
	}
	return gone, emptied
}

// isLostLocked reports whether the source no longer has a published service, or none of its endpoints.
func (p *Publisher) isLostLocked(key string, record []byte) bool {
	k, isService := part.ParseServiceKey(key)
	want, wanted := p.desired[key]
	switch {
	case !isService:
		return false
	case !wanted:
		return true
	case !want.empty:
		return false
	}
	s, err := part.DecodeService(k, record)
	return err == nil && s.Ready() > 0
}

// confirmHeld has the source confirm held removals, until ctx ends.
func (p *Publisher) confirmHeld(ctx context.Context) {
	tick := time.Tick(time.Second)
	log := lognews.Logger(p.config.Store.Log)
	for lastAttempt := (time.Time{}); wake.Wait(ctx, tick); {
		gone, emptied := p.dueForConfirmation()
		if len(gone)+len(emptied) == 0 || time.Since(lastAttempt) < confirmRetryInterval {
			continue
		}
		err := p.confirm(ctx, gone, emptied)
		lastAttempt = time.Now()
		switch {
		case ctx.Err() != nil:
		case err == nil:
			p.release(append(gone, emptied...))
		default:
			log.Warn("removal of most services is not confirmed, they stay", "held", len(gone)+len(emptied), "error", err)
		}
	}
}

func (p *Publisher) confirm(ctx context.Context, gone, emptied []discovery.Key) error {
	if p.confirmer == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	return p.confirmer.Confirm(ctx, gone, emptied)
}

// dueForConfirmation returns the held services once guardTime has passed.
func (p *Publisher) dueForConfirmation() (gone, emptied []discovery.Key) {
	_, have := p.config.Store.Get(p.cluster)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.guard.heldSince.IsZero() || time.Since(p.guard.heldSince) < guardTime {
		return nil, nil
	}
	return p.lostLocked(have)
}

// release ends a hold. What was confirmed no longer counts as lost. What was lost since the question is judged with the
// next version, like everything else.
func (p *Publisher) release(confirmed []discovery.Key) {
	keys := make([]string, 0, len(confirmed))
	for _, k := range confirmed {
		keys = append(keys, part.ServiceKey(k))
	}
	_, have := p.config.Store.Get(p.cluster)
	p.config.Store.Log.Info("removal of services is confirmed", "removed", len(keys))
	rest := have.With(nil, keys)
	p.resetGuard(guard{before: rest, recent: rest, rotatedAt: time.Now()})
	p.markAllPending()
}
