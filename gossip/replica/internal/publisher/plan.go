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
// budget. Package budget chooses the records to omit, and its result is a plan. This file decides when to make a new
// plan, and omit.go reports it.
//
// Vital records take precedence over all others. They include those of routed Services, whose local clients go through
// the tunnel and so depend on the record. A plan IsExceeded if the vital records alone are too large.

const (
	// planInterval is how soon omitted records get space that has become free. A plan sorts all records, so the leader
	// does not make one for each change of an endpoint.
	planInterval = time.Second

	// planIntervalPerRecord lengthens the interval for large parts. A plan takes 3 µs per record, so 3% of all changes
	// arrive during one and wait.
	planIntervalPerRecord = 100 * time.Microsecond
)

// plan lists the records that the budget omits.
type plan struct {
	budget.Plan
	dueAt      time.Time // the earliest time at which refreshPlan replaces this plan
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

	// New records must fit a lower limit (Admits) than published ones (Keeps), which leaves those space to grow.
	addsTooMuch := next.addsRecord && !b.Admits(next.usage)
	return b.Keeps(next.usage) && !addsTooMuch && !next.omitsRouted
}

// outdatePlanLocked notes that records have changed, which may have made space for omitted ones.
func (p *Publisher) outdatePlanLocked() {
	isInEffect := len(p.plan.Omitted) > 0 || p.plan.IsExceeded
	if isInEffect && !p.plan.isOutdated {
		p.plan.isOutdated = true
		time.AfterFunc(time.Until(p.plan.dueAt), func() { wake.Notify(p.wake) })
	}
}

// refreshPlan replaces an outdated plan when that is due. Call it after publishing, so that a failover does not wait
// for it.
func (p *Publisher) refreshPlan() {
	_, current := p.config.Store.Get(p.cluster)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.plan.isOutdated && !time.Now().Before(p.plan.dueAt) {
		p.replanLocked(current, p.pending)
		wake.Notify(p.wake)
	}
}

// replanLocked replaces the plan. It adds to keys each record that is newly omitted, or no longer omitted.
func (p *Publisher) replanLocked(current *part.Part, keys map[string]bool) {
	before := p.plan.Omitted
	p.plan = p.makePlanLocked(current)

	for key := range before {
		if !p.plan.Omitted[key] {
			keys[key] = true
		}
	}
	for key := range p.plan.Omitted {
		if !before[key] {
			keys[key] = true
		}
	}

	wake.Notify(p.planChanged)
}

// makePlanLocked applies the budget to the source's records, and to those that a guard keeps published.
func (p *Publisher) makePlanLocked(current *part.Part) plan {
	all := make([]budget.Record, 0, len(p.desired))
	add := func(key string, oldValue []byte, published bool) {
		value, wanted := p.nextValueLocked(key, oldValue, published)
		if !wanted {
			return
		}

		r, isDesired := p.desired[key]
		if !isDesired {
			r = budgetFieldsOf(key, oldValue)
		}
		isVital := key == part.ClusterKey || key == part.SightingsKey || r.isRouted
		all = append(all, budget.Record{
			Key: key, Namespace: namespaceOf(key), Usage: budget.Of(part.Item{Key: key, Value: value}),
			Since: r.since, IsVital: isVital, IsPublished: published,
		})
	}

	const isPublished, isUnpublished = true, false
	published := make(map[string]bool, current.Items)
	for it := range current.All() {
		published[it.Key] = true
		add(it.Key, it.Value, isPublished)
	}
	for key := range p.desired {
		if !published[key] {
			add(key, nil, isUnpublished)
		}
	}

	pause := max(planInterval, time.Duration(len(all))*planIntervalPerRecord)
	return plan{Plan: p.budget.Plan(all), dueAt: time.Now().Add(pause)}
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

// currentPlan returns the leader's plan. A watcher that does not lead computes the same plan from its own source.
func (p *Publisher) currentPlan() plan {
	_, current := p.config.Store.Get(p.cluster)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isPublishing.Load() {
		return p.plan
	}

	var all budget.Usage
	for key, r := range p.desired {
		all = all.Plus(budget.Of(part.Item{Key: key, Value: r.value}))
	}
	if p.budget.Admits(all) {
		return plan{}
	}
	return p.makePlanLocked(current)
}
