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
	"github.com/isthmus-dns/isthmus/internal/finding"
	"github.com/isthmus-dns/isthmus/internal/wake"
)

// Remote clusters refuse all updates of a part that is too large for them. So the publisher omits what package budget says, and
// reports it.

const (
	// planInterval is how soon omitted records get space that has become free. A plan sorts all records, so the leader does not make one
	// for each change of an endpoint.
	planInterval = time.Second
	// standbyPlanInterval is how often a standby finds out what the leader omits, so that `isthmus status` may ask either.
	standbyPlanInterval = 10 * time.Second
)

// plan is what the budget omits.
type plan struct {
	omitted    map[string]bool // by item key; immutable
	isExceeded bool            // by the routed Services alone
	madeAt     time.Time
	isOutdated bool // records have changed since, and the leader will wake up for that
}

// ReportOmissionsTo sets a function that gets all omitted records whenever they change. Call it before Run.
func (p *Publisher) ReportOmissionsTo(f func(services []discovery.Key, hosts []discovery.HostKey)) {
	p.onOmissions = f
}

// resetPlan forgets that of an earlier term.
func (p *Publisher) resetPlan() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.plan = plan{}
}

// needsPlanLocked reports whether the next version needs a new plan. If only a later one does, it sees to that.
func (p *Publisher) needsPlanLocked(next difference, hasChanges bool) bool {
	addsTooMuch := next.adds && !p.budget.Admits(next.usage)
	if addsTooMuch || !p.budget.Keeps(next.usage) {
		return true
	}

	isInEffect := len(p.plan.omitted) > 0 || p.plan.isExceeded
	mayDiffer := hasChanges || p.plan.isOutdated
	if !isInEffect || !mayDiffer {
		return false
	}

	left := planInterval - time.Since(p.plan.madeAt)
	if left > 0 && !p.plan.isOutdated {
		p.plan.isOutdated = true
		time.AfterFunc(left, func() { wake.Notify(p.wake) })
	}
	return left <= 0
}

// replanLocked replaces the plan, and adds the keys that it treats differently.
func (p *Publisher) replanLocked(have *part.Part, keys map[string]bool) {
	before := p.plan.omitted
	p.plan = p.makePlanLocked(have)
	for key := range before {
		if !p.plan.omitted[key] {
			keys[key] = true
		}
	}
	for key := range p.plan.omitted {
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
		if wanted {
			all = append(all, budget.Record{
				Key: key, Namespace: namespaceOf(key), Usage: budget.Of(part.Item{Key: key, Value: value}),
				Since: p.desired[key].since, IsVital: key == part.ClusterKey || p.desired[key].routed, IsPublished: published,
			})
		}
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

	omitted, used := p.budget.Plan(all)
	return plan{omitted: omitted, isExceeded: !p.budget.Keeps(used), madeAt: time.Now()}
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
		if now.isExceeded == reported.isExceeded && maps.Equal(now.omitted, reported.omitted) {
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

func (n plan) omittedRecords() (services []discovery.Key, hosts []discovery.HostKey) {
	for key := range n.omitted {
		if host, isHost := part.ParseHostKey(key); isHost {
			hosts = append(hosts, host)
		} else if service, isService := part.ParseServiceKey(key); isService {
			services = append(services, service)
		}
	}
	return services, hosts
}

// findings returns the lines of `isthmus status`. They are notes, because the cluster replicates, and the owners get Events.
func (n plan) findings() (all []finding.Finding) {
	const raise = "raise GOMEMLIMIT and the memory limit, first of the agents, name servers and watchers of all remote clusters, " +
		"and then of the local ones: see \"Limits\" in docs/operation.md"
	add := func(text, remedy string) {
		all = append(all, finding.Finding{Code: finding.RecordsOmitted, Severity: finding.Note, Text: text, Remedy: remedy})
	}

	if n.isExceeded {
		add("the routed Services alone exceed the budget for records, so remote clusters may refuse all updates of this one",
			"run `isthmus failover disable` for some, or "+raise)
	}
	if len(n.omitted) > 0 {
		services, hosts := n.omittedRecords()
		text := fmt.Sprintf("clients are not sent to this cluster for %d services and %d hosts that exceed its budget for records, in %s",
			len(services), len(hosts), finding.JoinFirst(n.namespaces()))
		add(text, fmt.Sprintf("export or publish less there. Unless the cluster has %d hosts, you can also %s", discovery.MaxHosts, raise))
	}
	return all
}

// namespaces returns those with omitted records, the one with the most first.
func (n plan) namespaces() []string {
	counts := map[string]int{}
	for key := range n.omitted {
		counts[namespaceOf(key)]++
	}
	return slices.SortedFunc(maps.Keys(counts), func(x, y string) int {
		return cmp.Or(cmp.Compare(counts[y], counts[x]), cmp.Compare(x, y))
	})
}
