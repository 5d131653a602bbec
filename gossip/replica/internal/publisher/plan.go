package publisher

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/budget"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Remote clusters refuse all updates of a part that is too large for them, so the publisher keeps its part within a
// budget. Package budget chooses the records to omit, and its result is a plan. The leader makes a new plan at
// once if the next version would not fit (fitsLocked). While records are omitted, it also makes one soon after any other
// change, which may have freed space for them (scheduleReplanLocked).
//
// Vital records take precedence over all others. They include those of routed Services, whose local clients go through
// the tunnel and so depend on the record. A plan IsExceeded if the vital records alone are too large.

const (
	// planInterval is how soon omitted records get space that has become free. A plan sorts all records, so the leader
	// does not make one for each change of an endpoint.
	planInterval = time.Second

	// planIntervalPerRecord lengthens the interval for large parts. A plan takes 3 µs per record, so the leader spends
	// at most 3% of its time on these plans.
	planIntervalPerRecord = 100 * time.Microsecond
)

// plan lists the records that the budget omits.
type plan struct {
	budget.Plan
	dueAt      time.Time // the earliest time at which replanIfDue replaces this plan
	isOutdated bool      // records have changed, and a timer will wake the leader at dueAt
}

// resetPlan discards the plan of an earlier term.
func (p *Publisher) resetPlan() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.plan = plan{}
}

// fitsLocked reports whether the next version can go out without a new plan.
func (p *Publisher) fitsLocked(next difference) bool {
	b := p.budget
	if p.plan.IsExceeded {
		b = b.Lifted() // remote clusters refuse the part anyway, so only the local limits apply
	}

	// The budget has two limits. Records are added only up to the lower one (Admits), so that the published ones can
	// grow up to the higher one (Keeps).
	addsTooMuch := next.addsRecord && !b.Admits(next.usage)
	return b.Keeps(next.usage) && !addsTooMuch && !next.omitsRouted
}

// scheduleReplanLocked wakes the leader when the next plan is due, unless all records fit anyway.
func (p *Publisher) scheduleReplanLocked() {
	isOverBudget := len(p.plan.Omitted) > 0 || p.plan.IsExceeded
	if isOverBudget && !p.plan.isOutdated {
		p.plan.isOutdated = true
		time.AfterFunc(time.Until(p.plan.dueAt), func() { wake.Notify(p.wake) })
	}
}

// replanIfDue replaces an outdated plan when that is due. Call it after publishing, so that a failover does not wait
// for it.
func (p *Publisher) replanIfDue() {
	_, current := p.config.Store.Get(p.cluster)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.plan.isOutdated && !time.Now().Before(p.plan.dueAt) {
		p.replanLocked(current, p.pending)
		wake.Notify(p.wake)
	}
}

// replanLocked replaces the plan. It adds to pending the key of each record that is newly omitted, or no longer omitted.
func (p *Publisher) replanLocked(current *part.Part, pending map[string]bool) {
	before := p.plan.Omitted
	p.plan = p.makePlanLocked(current)

	for key := range before {
		if !p.plan.Omitted[key] {
			pending[key] = true
		}
	}
	for key := range p.plan.Omitted {
		if !before[key] {
			pending[key] = true
		}
	}

	wake.Notify(p.planChanged)
}

// makePlanLocked applies the budget to all records that the next version would have without it.
func (p *Publisher) makePlanLocked(current *part.Part) plan {
	candidates := make([]budget.Record, 0, len(p.desired))

	// Published records stay if the source still has them, or if the guard against mass deletion holds them.
	isPublished := make(map[string]bool, current.Items)
	for it := range current.All() {
		isPublished[it.Key] = true
		value, isWanted := p.nextValueLocked(it.Key, it.Value)
		if !isWanted {
			continue
		}

		r, isDesired := p.desired[it.Key]
		if !isDesired {
			r = budgetFieldsOf(it.Key, it.Value)
		}
		candidate := newCandidate(it.Key, value, r)
		candidate.IsPublished = true
		candidates = append(candidates, candidate)
	}

	// The source's other records are new, or were omitted so far.
	for key, r := range p.desired {
		if !isPublished[key] {
			value, _ := p.desiredValueLocked(key)
			candidates = append(candidates, newCandidate(key, value, r))
		}
	}

	pause := max(planInterval, time.Duration(len(candidates))*planIntervalPerRecord)
	return plan{Plan: p.budget.Plan(candidates), dueAt: time.Now().Add(pause)}
}

// newCandidate describes a record to the budget. value is the encoding that would be published.
func newCandidate(key string, value []byte, r record) budget.Record {
	return budget.Record{
		Key:       key,
		Namespace: namespaceOf(key),
		Usage:     budget.Of(part.Item{Key: key, Value: value}),
		Since:     r.since,
		IsVital:   key == part.ClusterKey || key == part.SightingsKey || r.isRouted,
	}
}

// budgetFieldsOf recovers the fields that the budget needs from a held record that the source no longer has. The record
// does not say whether its Service was routed, so each one that may route to the tunnel counts as routed.
func budgetFieldsOf(key string, published []byte) record {
	host, service := &wire.Host{}, &wire.Service{}
	switch {
	case hostKind.hasKey(key) && proto.Unmarshal(published, host) == nil:
		return record{since: host.Since}
	case serviceKind.hasKey(key) && proto.Unmarshal(published, service) == nil:
		return record{since: service.ExportedAt, isRouted: mayRouteToTunnel(service)}
	}
	return record{}
}

// namespaceOf returns the namespace in the item key of a service or a host.
func namespaceOf(key string) string {
	if host, isHost := part.ParseHostKey(key); isHost {
		return host.Namespace
	}
	service, _ := part.ParseServiceKey(key)
	namespace, _ := service.Split()
	return namespace
}
