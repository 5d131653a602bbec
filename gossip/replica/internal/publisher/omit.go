package publisher

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/budget"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Remote clusters refuse all updates of a part that is too large for them. So the publisher omits what package budget says, and
// reports it.

const (
	// planInterval is how soon omitted records get space that has become free. A plan sorts all records, so the leader does not make one
	// for each change of an endpoint.
	planInterval = time.Second
	// planIntervalPerRecord lengthens that for large parts. A plan takes 3 µs per record, so 3% of all changes arrive during one and wait.
	planIntervalPerRecord = 100 * time.Microsecond
	// standbyPlanInterval is how often a standby finds out what the leader omits, so that `isthmus status` may ask either.
	standbyPlanInterval = 10 * time.Second
)

// plan is what the budget omits.
type plan struct {
	budget.Plan
	dueAt      time.Time // from when a change of the records causes the next plan
	isOutdated bool      // records have changed since, and the leader will wake up for that
}

// ReportOmissionsTo sets a function that gets all omitted records whenever they change. displaced are those of the hosts whose
// space services have taken. Call it before Run.
func (p *Publisher) ReportOmissionsTo(f func(services []discovery.Key, hosts, displaced []discovery.HostKey)) {
	p.onOmissions = f
}

// resetPlan forgets that of an earlier term.
func (p *Publisher) resetPlan() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.plan = plan{}
}

// fitsLocked reports whether the next version can go out without a new plan.
func (p *Publisher) fitsLocked(next difference) bool {
	b := p.budget
	if p.plan.IsExceeded {
		b = b.Lifted()
	}
	addsTooMuch := next.adds && !b.Admits(next.usage)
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

// refreshPlan replaces an outdated plan when that is due. Call it after publishing, so that a failover does not wait for it.
func (p *Publisher) refreshPlan() {
	_, have := p.config.Store.Get(p.cluster)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.plan.isOutdated && !time.Now().Before(p.plan.dueAt) {
		p.replanLocked(have, p.pending)
		wake.Notify(p.wake)
	}
}

// replanLocked replaces the plan, and adds the keys that it treats differently.
func (p *Publisher) replanLocked(have *part.Part, keys map[string]bool) {
	before := p.plan.Omitted
	p.plan = p.makePlanLocked(have)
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
	wake.Notify(p.planned)
}

// makePlanLocked applies the budget to the source's records, and to those that a guard holds.
func (p *Publisher) makePlanLocked(have *part.Part) plan {
	all := make([]budget.Record, 0, len(p.desired))
	add := func(key string, was []byte, published bool) {
		value, wanted := p.wantedLocked(key, was, published)
		if !wanted {
			return
		}

		r, isDesired := p.desired[key]
		if !isDesired {
			r = standingOf(key, was)
		}
		isVital := key == part.ClusterKey || key == part.SightingsKey || r.routed
		all = append(all, budget.Record{
			Key: key, Namespace: namespaceOf(key), Usage: budget.Of(part.Item{Key: key, Value: value}),
			Since: r.since, IsVital: isVital, IsPublished: published,
		})
	}

	published := make(map[string]bool, have.Items)
	for it := range have.All() {
		published[it.Key] = true
		add(it.Key, it.Value, true)
	}
	for key := range p.desired {
		if !published[key] {
			add(key, nil, false)
		}
	}

	pause := max(planInterval, time.Duration(len(all))*planIntervalPerRecord)
	return plan{Plan: p.budget.Plan(all), dueAt: time.Now().Add(pause)}
}

func namespaceOf(key string) string {
	if host, isHost := part.ParseHostKey(key); isHost {
		return host.Namespace
	}
	service, _ := part.ParseServiceKey(key)
	namespace, _ := service.Split()
	return namespace
}

// currentPlan returns the leader's plan. A standby makes the same.
func (p *Publisher) currentPlan() plan {
	_, have := p.config.Store.Get(p.cluster)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.publishes.Load() {
		return p.plan
	}

	var all budget.Usage
	for key, r := range p.desired {
		all = all.Plus(budget.Of(part.Item{Key: key, Value: r.value}))
	}
	if p.budget.Admits(all) {
		return plan{}
	}
	return p.makePlanLocked(have)
}

// reportOmissions reports each change of the plan, until ctx ends.
func (p *Publisher) reportOmissions(ctx context.Context) {
	var reported plan
	for tick := time.Tick(standbyPlanInterval); ; {
		select {
		case <-ctx.Done():
			return
		case <-p.planned:
		case <-tick:
		}

		now := p.currentPlan()
		isSameCause := now.IsExceeded == reported.IsExceeded && now.Largest == reported.Largest
		if isSameCause && maps.Equal(now.Omitted, reported.Omitted) && maps.Equal(now.Displaced, reported.Displaced) {
			continue
		}
		found := now.findings()
		if len(found) == 0 {
			p.config.Store.Log.Info("all records fit the budget again")
		} else if len(found) != len(reported.findings()) {
			p.config.Store.Log.Warn("records exceed the budget", "problem", found[0].Text, "remedy", found[0].Remedy)
		}
		reported = now

		p.config.Omitted(found)
		if p.onOmissions != nil {
			p.onOmissions(now.omittedRecords())
		}
	}
}

func (n plan) omittedRecords() (services []discovery.Key, hosts, displaced []discovery.HostKey) {
	for key := range n.Omitted {
		if host, isHost := part.ParseHostKey(key); isHost {
			hosts = append(hosts, host)
			if n.Displaced[key] {
				displaced = append(displaced, host)
			}
		} else if service, isService := part.ParseServiceKey(key); isService {
			services = append(services, service)
		}
	}
	return services, hosts, displaced
}

// findings returns the lines of `isthmus status`. They are notes, because the cluster replicates, and the owners get Events.
func (n plan) findings() (all []finding.Finding) {
	const raise = "raise GOMEMLIMIT and the memory limit, first of the agents, name servers and watchers of all remote clusters, " +
		"and then of the local ones: see \"Limits\" in docs/operation.md"
	add := func(text, remedy string) {
		all = append(all, finding.Finding{Code: finding.RecordsOmitted, Severity: finding.Note, Text: text, Remedy: remedy})
	}

	if n.IsExceeded {
		add("the routed Services alone exceed the budget for records, so remote clusters may refuse all updates of this one",
			"run `isthmus failover disable` for some, or "+raise)
	}
	if len(n.Omitted) > 0 {
		services, hosts, displaced := n.omittedRecords()
		text := fmt.Sprintf("clients are not sent to this cluster for %d services and %d hosts that exceed its budget for records, in %s",
			len(services), len(hosts), finding.JoinFirst(n.namespaces()))
		remedy := "export or publish less there"
		if len(displaced) > 0 {
			text += fmt.Sprintf(". Services take the space of %d of these hosts", len(displaced))
			remedy = "export fewer or smaller Services in " + n.Largest + ", which has the most"
		}
		add(text, fmt.Sprintf("%s. Unless the cluster has %d hosts, you can also %s", remedy, discovery.MaxHosts, raise))
	}
	return all
}

// namespaces returns those with omitted records, the one with the most first.
func (n plan) namespaces() []string {
	counts := map[string]int{}
	for key := range n.Omitted {
		counts[namespaceOf(key)]++
	}
	return slices.SortedFunc(maps.Keys(counts), func(x, y string) int {
		return cmp.Or(cmp.Compare(counts[y], counts[x]), cmp.Compare(x, y))
	})
}
