package publisher

import (
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
)

// The guard protects against an accidental mass deletion. If most records of a kind are lost at once, it holds them:
// they stay published until they are back, or until the source confirms the loss (guard_confirm.go). Other changes are
// published as usual. The names of held services keep resolving, but tunnel access that the source has withdrawn ends at
// once (guard_access.go).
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

	baseline  baseline
	heldSince time.Time // when the hold began; zero without one
	heldCount int       // how many records are held
}

func (g *guard) isHolding() bool { return !g.heldSince.IsZero() }

// restart ends a hold, and counts further losses against b.
func (g *guard) restart(b baseline) {
	g.baseline = b
	g.heldSince = time.Time{}
	g.heldCount = 0
}

// resetGuards ends all holds.
func (p *Publisher) resetGuards() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.serviceGuard.restart(baseline{})
	p.hostGuard.restart(baseline{})
	p.config.Held.Set(0)
}

// updateGuardsLocked begins and ends holds, before the records with the pending keys are published.
func (p *Publisher) updateGuardsLocked(current *part.Part, pending map[string]bool) {
	p.updateGuardLocked(&p.serviceGuard, current, pending, isMassLoss)

	// While services are held, the source is suspect, so even the loss of a single host is held. The reverse does not
	// apply, because one Ingress may have most of a cluster's hosts.
	hostRule := isMassLoss
	if p.serviceGuard.isHolding() {
		hostRule = isAnyLoss
	}
	p.updateGuardLocked(&p.hostGuard, current, pending, hostRule)

	p.config.Held.Set(float64(p.serviceGuard.heldCount + p.hostGuard.heldCount))
}

// holdRule decides whether a hold begins, given how many of the baseline's records are lost.
type holdRule func(lost, total int) bool

func isMassLoss(lost, total int) bool { return total >= minGuarded && 2*lost > total }

func isAnyLoss(lost, _ int) bool { return lost > 0 }

// updateGuardLocked begins a hold if shouldHold says so, and ends it when all records are back.
func (p *Publisher) updateGuardLocked(g *guard, current *part.Part, pending map[string]bool, shouldHold holdRule) {
	if !g.isHolding() {
		g.baseline.rotate(current)
		if !p.losesAnyLocked(g.kind, current, pending) {
			return
		}

		// Losses that the source has confirmed do not count, because they were removed from the baseline.
		lost := len(p.lostKeysLocked(g.kind, g.baseline.part))
		total := g.kind.count(g.baseline.part)
		if !shouldHold(lost, total) {
			return
		}

		g.heldSince = time.Now()
		p.config.Store.Log.Warn(g.kind.msgHeld, "lost", lost, "of", total, "at_least", guardTime.String())
	}

	g.heldCount = len(p.lostKeysLocked(g.kind, current))
	if g.heldCount == 0 {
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

// baseline remembers the part of 30 to 60 s ago, against which losses are counted. The zero value is ready for rotate.
type baseline struct {
	part      *part.Part
	next      *part.Part // was current at rotatedAt, and replaces part at the next rotation
	rotatedAt time.Time
}

func newBaseline(p *part.Part) baseline { return baseline{part: p, next: p, rotatedAt: time.Now()} }

// rotate keeps b.part between one and two guardTimes old. It is called before each new version.
func (b *baseline) rotate(current *part.Part) {
	switch age := time.Since(b.rotatedAt); {
	case age >= 2*guardTime: // both parts are too old
		*b = newBaseline(current)
	case age >= guardTime:
		*b = baseline{part: b.next, next: current, rotatedAt: time.Now()}
	}
}
