package publisher

import (
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
)

// The guard protects against an accidental mass deletion. If most records of a kind are lost at once, it holds them:
// they stay published until they are back, or until the source confirms the loss (guard_confirm.go). Other changes are
// published as usual. A hold keeps names, but never access (guard_access.go).
//
// A record is lost if the source removes it. So is a service that had a ready endpoint and now has none at all, not
// even a terminating one: an API server that loses its data drops all endpoints a moment before their services. Pods
// that fail or are scaled down stay endpoints for a while, so they are never held. Neither are records that the budget
// omits, because the source still has them.

const (
	// minGuarded is the number of records of a kind from which its guard applies. With fewer, users may well delete
	// half of them by hand.
	minGuarded = 20

	// guardTime is the minimum hold. By then an API server that was restored empty is noticed, and a checkout of a
	// manifest directory has finished. Losses within that time add up, because a source may report one event in many
	// updates.
	guardTime = 30 * time.Second
)

// recordKind is a kind of record that has a guard: services, or published hosts.
type recordKind struct {
	count  func(*part.Part) int
	hasKey func(key string) bool

	// The log messages are written in full, so that a search finds them.
	msgHeld, msgBack, msgUnconfirmed, msgConfirmed string
}

// serviceKind describes services to their guard.
var serviceKind = &recordKind{
	count:          (*part.Part).Services,
	hasKey:         func(key string) bool { _, ok := part.ParseServiceKey(key); return ok },
	msgHeld:        "most services seem to be gone, their removal is held until the source confirms it",
	msgBack:        "services that seemed to be gone are back",
	msgUnconfirmed: "removal of most services is not confirmed, they stay",
	msgConfirmed:   "removal of services is confirmed",
}

// guard is the state of the protection for one kind of record. Publisher.mu guards all fields but kind.
type guard struct {
	kind *recordKind

	baseline     *part.Part // the part of 30 to 60 s ago, against which losses are counted
	nextBaseline *part.Part // the part that was published at rotatedAt
	rotatedAt    time.Time

	heldSince time.Time // when the hold began; zero without one
	held      int       // how many records are held
}

func (g *guard) isHolding() bool { return !g.heldSince.IsZero() }

// restart ends a hold, and sets a new baseline. If from is nil, the next call of rotate sets it.
func (g *guard) restart(from *part.Part) {
	g.baseline = from
	g.nextBaseline = from
	g.heldSince = time.Time{}
	g.held = 0

	g.rotatedAt = time.Time{}
	if from != nil {
		g.rotatedAt = time.Now()
	}
}

// rotate keeps g.baseline between one and two guardTimes old.
func (g *guard) rotate(current *part.Part) {
	switch age := time.Since(g.rotatedAt); {
	case age >= 2*guardTime:
		g.restart(current)
	case age >= guardTime:
		g.baseline = g.nextBaseline
		g.nextBaseline = current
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

// updateGuardsLocked begins and ends holds before the given keys are published. While services are held, the source is
// suspect, so even the loss of a single host is held. The reverse does not apply, because one Ingress may have most of
// a cluster's hosts.
func (p *Publisher) updateGuardsLocked(current *part.Part, keys map[string]bool) {
	const holdsAnyServiceLoss = false
	p.updateGuardLocked(&p.serviceGuard, current, keys, holdsAnyServiceLoss)
	p.updateGuardLocked(&p.hostGuard, current, keys, p.serviceGuard.isHolding())
	p.config.Held.Set(float64(p.serviceGuard.held + p.hostGuard.held))
}

// updateGuardLocked begins a hold if most records of the guard's kind are lost, or any if holdsAnyLoss is set. It ends
// the hold when all records are back.
func (p *Publisher) updateGuardLocked(g *guard, current *part.Part, keys map[string]bool, holdsAnyLoss bool) {
	if !g.isHolding() {
		g.rotate(current)
		if !p.losesAnyLocked(g.kind, current, keys) {
			return
		}

		lost := len(p.lostKeysLocked(g.kind, g.baseline))
		total := g.kind.count(g.baseline)
		losesMost := total >= minGuarded && 2*lost > total
		isDoubted := holdsAnyLoss && lost > 0 // lost excludes confirmed losses, which have left the baseline
		if !losesMost && !isDoubted {
			return
		}

		g.heldSince = time.Now()
		p.config.Store.Log.Warn(g.kind.msgHeld, "lost", lost, "of", total, "at_least", guardTime.String())
	}

	g.held = len(p.lostKeysLocked(g.kind, current))
	if g.held == 0 {
		g.heldSince = time.Time{}
		p.config.Store.Log.Info(g.kind.msgBack)
	}
}

// heldValueLocked returns what a guard publishes instead of a published record, or nil if none holds it.
func (p *Publisher) heldValueLocked(key string, published []byte) []byte {
	switch {
	case p.hostGuard.isHolding() && p.isLostLocked(hostKind, key, published):
		return published
	case p.serviceGuard.isHolding() && p.isLostLocked(serviceKind, key, published):
		return heldRecord(published, p.desired[key].value)
	}
	return nil
}

// losesAnyLocked reports whether a record of a kind would be lost if the named keys were published.
func (p *Publisher) losesAnyLocked(kind *recordKind, current *part.Part, keys map[string]bool) bool {
	get := lookupIn(current, len(keys))
	for key := range keys {
		if !kind.hasKey(key) {
			continue
		}
		if record, published := get(key); published && p.isLostLocked(kind, key, record) {
			return true
		}
	}
	return false
}

// lostKeysLocked returns the keys of a part's lost records of a kind.
func (p *Publisher) lostKeysLocked(kind *recordKind, published *part.Part) (keys []string) {
	for it := range published.All() {
		if p.isLostLocked(kind, it.Key, it.Value) {
			keys = append(keys, it.Key)
		}
	}
	return keys
}

// isLostLocked reports whether a published record is of the given kind and lost: the source has removed it, or it had
// a ready endpoint and now has no endpoints.
func (p *Publisher) isLostLocked(kind *recordKind, key string, record []byte) bool {
	desired, isDesired := p.desired[key]
	switch {
	case !kind.hasKey(key):
		return false
	case !isDesired:
		return true
	case !desired.isEmpty:
		return false
	}

	service, _ := part.ParseServiceKey(key) // only a service can be empty
	s, err := part.DecodeService(service, record)
	return err == nil && s.Ready() > 0
}
