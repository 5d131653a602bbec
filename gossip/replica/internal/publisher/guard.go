package publisher

import (
	"context"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Confirmer is a source that can be read a second time.
type Confirmer interface {
	// Confirm reads the source again, bypassing any cache. It returns nil if no service in gone is exported and no
	// service in emptied has an endpoint. It may block until ctx ends.
	Confirm(ctx context.Context, gone, emptied []discovery.Key) error
}

// HostConfirmer is implemented by a [Confirmer] whose source has hosts.
type HostConfirmer interface {
	// ConfirmHosts is like Confirm. It returns nil if no host in gone is published.
	ConfirmHosts(ctx context.Context, gone []discovery.HostKey) error
}

const (
	// minGuarded is the number of records of a kind from which its guard applies. With fewer, users may well delete half
	// of them by hand.
	minGuarded = 20
	// guardTime is the minimum hold. By then an API server that was restored empty is noticed, and a checkout of a
	// manifest directory has finished. Losses within that time add up, because a source may report one event in many
	// updates.
	guardTime = 30 * time.Second
	// confirmRetryInterval is the wait after a failed confirmation.
	confirmRetryInterval = 10 * time.Second
	// confirmTimeout bounds one confirmation. Listing 100,000 objects takes some seconds.
	confirmTimeout = time.Minute
)

// recordKind is a kind of record that has a guard. Its log messages are written in full, so that a search finds them.
type recordKind struct {
	count                              func(*part.Part) int
	has                                func(key string) bool
	held, back, unconfirmed, confirmed string
}

var (
	serviceKind = &recordKind{
		count:       (*part.Part).Services,
		has:         func(key string) bool { _, ok := part.ParseServiceKey(key); return ok },
		held:        "most services seem to be gone, their removal is held until the source confirms it",
		back:        "services that seemed to be gone are back",
		unconfirmed: "removal of most services is not confirmed, they stay",
		confirmed:   "removal of services is confirmed",
	}
	hostKind = &recordKind{
		count:       countHosts,
		has:         func(key string) bool { _, ok := part.ParseHostKey(key); return ok },
		held:        "most hosts or services seem to be gone, the removal of hosts is held until the source confirms it",
		back:        "hosts that seemed to be gone are back",
		unconfirmed: "removal of hosts is not confirmed, they stay",
		confirmed:   "removal of hosts is confirmed",
	}
)

// countHosts returns the number of hosts in a part that this version has published.
func countHosts(p *part.Part) int {
	n := p.Items - p.Services()
	for _, key := range []string{part.ClusterKey, part.SightingsKey} {
		if _, ok := p.Get(key); ok {
			n--
		}
	}
	return n
}

// guard holds back the loss of most records of one kind until the source confirms it. A record is lost if the source removes it. So
// is a service that had a ready endpoint and now has none at all, not even a terminating one: an API server that loses its data drops
// all endpoints a moment before their services. Pods that fail or are scaled down stay endpoints for a while, so they never
// wait. Neither does what the budget omits, because the source still has it.
//
// The guard keeps names, never access: see heldRecord. All fields but kind belong to Publisher.mu.
type guard struct {
	kind      *recordKind
	before    *part.Part // what was published 30 to 60 s ago
	recent    *part.Part // what was published at rotatedAt
	rotatedAt time.Time
	heldSince time.Time // when the hold began; zero without one
	held      int       // records
}

func (g *guard) isHolding() bool { return !g.heldSince.IsZero() }

// restart ends a hold, and counts losses from a part on. With nil, that is what is published at the next version.
func (g *guard) restart(from *part.Part) {
	g.before, g.recent = from, from
	g.heldSince = time.Time{}
	g.held = 0
	g.rotatedAt = time.Time{}
	if from != nil {
		g.rotatedAt = time.Now()
	}
}

// rotate keeps g.before between one and two guardTimes old.
func (g *guard) rotate(have *part.Part) {
	switch age := time.Since(g.rotatedAt); {
	case age >= 2*guardTime:
		g.restart(have)
	case age >= guardTime:
		g.before, g.recent = g.recent, have
		g.rotatedAt = time.Now()
	}
}

// resetGuards ends all holds.
func (p *Publisher) resetGuards() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.serviceGuard.restart(nil)
	p.hostGuard.restart(nil)
	p.config.Held.Set(0)
}

// updateGuardsLocked begins and ends holds before the named keys are published. A source that has lost its services is not believed
// about a few hosts either. The reverse does not hold, because one Ingress may have most of a cluster's hosts.
func (p *Publisher) updateGuardsLocked(have *part.Part, keys map[string]bool) {
	p.updateGuardLocked(&p.serviceGuard, have, keys, false)
	p.updateGuardLocked(&p.hostGuard, have, keys, p.serviceGuard.isHolding())
	p.config.Held.Set(float64(p.serviceGuard.held + p.hostGuard.held))
}

// updateGuardLocked decides whether the lost records of a kind must stay published. The others go on. A hold ends when the source
// has confirmed it, or when all records are back.
func (p *Publisher) updateGuardLocked(g *guard, have *part.Part, keys map[string]bool, holdsAnyLoss bool) {
	if !g.isHolding() {
		g.rotate(have)
		if !p.losesLocked(g.kind, have, keys) {
			return
		}

		lost, of := len(p.lostLocked(g.kind, g.before)), g.kind.count(g.before)
		losesMost := of >= minGuarded && 2*lost > of
		isDoubted := holdsAnyLoss && lost > 0 // g.before lacks what was confirmed
		if !losesMost && !isDoubted {
			return
		}
		g.heldSince = time.Now()
		p.config.Store.Log.Warn(g.kind.held, "lost", lost, "of", of, "at_least", guardTime.String())
	}

	g.held = len(p.lostLocked(g.kind, have))
	if g.held == 0 {
		g.heldSince = time.Time{}
		p.config.Store.Log.Info(g.kind.back)
	}
}

// heldLocked returns what a guard publishes instead of a published record, or nil if none holds it.
func (p *Publisher) heldLocked(key string, published []byte) []byte {
	switch {
	case p.hostGuard.isHolding() && p.isLostLocked(hostKind, key, published):
		return published
	case p.serviceGuard.isHolding() && p.isLostLocked(serviceKind, key, published):
		return heldRecord(published, p.desired[key].value)
	}
	return nil
}

// losesLocked reports whether a record of a kind would be lost if the named keys were published.
func (p *Publisher) losesLocked(kind *recordKind, have *part.Part, keys map[string]bool) bool {
	get := lookupIn(have, len(keys))
	for key := range keys {
		if !kind.has(key) {
			continue
		}
		if record, published := get(key); published && p.isLostLocked(kind, key, record) {
			return true
		}
	}
	return false
}

// lostLocked returns the keys of a part's lost records of a kind.
func (p *Publisher) lostLocked(kind *recordKind, of *part.Part) (keys []string) {
	for it := range of.All() {
		if p.isLostLocked(kind, it.Key, it.Value) {
			keys = append(keys, it.Key)
		}
	}
	return keys
}

// isLostLocked reports whether a published record is of a kind, and the source no longer has it, or none of its endpoints.
func (p *Publisher) isLostLocked(kind *recordKind, key string, record []byte) bool {
	want, wanted := p.desired[key]
	switch {
	case !kind.has(key):
		return false
	case !wanted:
		return true
	case !want.empty:
		return false
	}
	k, _ := part.ParseServiceKey(key) // only a service can be empty
	s, err := part.DecodeService(k, record)
	return err == nil && s.Ready() > 0
}

// loss is what the source has to confirm.
type loss struct {
	keys          []string // of all the rest
	gone, emptied []discovery.Key
	hosts         []discovery.HostKey
}

// confirmHeld has the source confirm the removals that a guard holds, until ctx ends.
func (p *Publisher) confirmHeld(ctx context.Context, g *guard) {
	tick := time.Tick(time.Second)
	log := lognews.Logger(p.config.Store.Log)
	for lastAttempt := (time.Time{}); wake.Wait(ctx, tick); {
		lost := p.dueForConfirmation(g)
		if len(lost.keys) == 0 || time.Since(lastAttempt) < confirmRetryInterval {
			continue
		}

		err := p.confirm(ctx, lost)
		lastAttempt = time.Now()
		switch {
		case ctx.Err() != nil:
		case err == nil:
			p.release(g, lost.keys)
		default:
			log.Warn(g.kind.unconfirmed, "held", len(lost.keys), "error", err)
		}
	}
}

// confirm asks the source about a loss of one kind. Where it cannot be asked, time alone confirms.
func (p *Publisher) confirm(ctx context.Context, lost loss) error {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()

	ofHosts, knowsHosts := p.confirmer.(HostConfirmer)
	switch {
	case len(lost.hosts) > 0 && knowsHosts:
		return ofHosts.ConfirmHosts(ctx, lost.hosts)
	case len(lost.hosts) == 0 && p.confirmer != nil:
		return p.confirmer.Confirm(ctx, lost.gone, lost.emptied)
	}
	return nil
}

// dueForConfirmation returns what a guard holds, once guardTime has passed.
func (p *Publisher) dueForConfirmation(g *guard) (lost loss) {
	_, have := p.config.Store.Get(p.cluster)
	p.mu.Lock()
	defer p.mu.Unlock()
	if !g.isHolding() || time.Since(g.heldSince) < guardTime {
		return loss{}
	}

	lost.keys = p.lostLocked(g.kind, have)
	for _, key := range lost.keys {
		host, isHost := part.ParseHostKey(key)
		service, _ := part.ParseServiceKey(key)
		_, isWanted := p.desired[key]
		switch {
		case isHost:
			lost.hosts = append(lost.hosts, host)
		case isWanted:
			lost.emptied = append(lost.emptied, service)
		default:
			lost.gone = append(lost.gone, service)
		}
	}
	return lost
}

// release ends a hold. What was confirmed no longer counts as lost. What was lost since the question is judged with the
// next version, like everything else.
func (p *Publisher) release(g *guard, confirmed []string) {
	_, have := p.config.Store.Get(p.cluster)
	p.config.Store.Log.Info(g.kind.confirmed, "removed", len(confirmed))
	rest := have.With(nil, confirmed)

	p.mu.Lock()
	g.restart(rest)
	p.mu.Unlock()
	p.markAllPending()
}
