// Package publisher creates the versions of the local cluster's part.
//
// It turns a source's updates into signed heads and deltas while this watcher is the leader. It knows neither where
// services come from nor the other watchers.
package publisher

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/budget"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/model/sighting"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Config configures the publisher.
type Config struct {
	Store     *store.Store
	Name      *Name
	Published prometheus.Counter // versions
	Held      prometheus.Gauge   // records that stay until the source confirms that they are gone
	// Announce sends an update to the other watchers.
	Announce func(*wire.Announcement)
	// Members receives the endpoints that do not fit into records.
	Members func(*discovery.Update)
	// Omitted receives the findings about the budget when they change.
	Omitted func([]finding.Finding)
	// WaitCopied waits until the local cluster's part has been copied from peers, or ctx ends.
	WaitCopied func(ctx context.Context)
}

// Publisher turns a source's updates into signed versions of the cluster's own part. Every watcher has one, and the
// leader's publishes.
type Publisher struct {
	config        Config
	cluster       string
	confirmer     Confirmer                                                            // nil: time alone confirms
	onTermStart   func()                                                               // may be nil
	apiDownFor    func() time.Duration                                                 // may be nil
	onOmissions   func(services []discovery.Key, hosts, displaced []discovery.HostKey) // may be nil
	budget        budget.Budget
	wake          chan struct{} // capacity 1
	planned       chan struct{} // capacity 1
	epoch         atomic.Uint64 // that we published under last, 0 if we never did
	overQuota     bool          // the default import quota is exceeded, and that was logged; owned by Lead
	publishes     atomic.Bool
	lastAnnounced atomic.Pointer[time.Time] // when we last announced something; nil: never
	recentChanges []change                  // Lead's; see delta
	problem       atomic.Pointer[error]     // why nothing is published; nil: no problem

	mu      sync.Mutex
	synced  bool              // the source has sent its whole set
	urgent  bool              // something pending must not wait
	desired map[string]record // by item key
	pending map[string]bool   // keys that may differ from what is published
	hidden  map[string]bool   // services whose endpoints clusters of the first release must not see, by item key

	plan                    plan  // of this term
	serviceGuard, hostGuard guard // against losing most records at once
}

// record is an encoded record and what decides whether and how soon it goes out.
type record struct {
	value  []byte
	live   bool  // has a ready endpoint, or is a cluster, and is not drained
	empty  bool  // is a service without any endpoint
	routed bool  // is a routed Service
	since  int64 // when it was first exported or published, in Unix seconds
}

// New creates a publisher that does nothing before Lead.
func New(c Config) *Publisher {
	return &Publisher{
		config: c, cluster: c.Store.Cluster(), budget: c.Store.Budget(), wake: make(chan struct{}, 1), planned: make(chan struct{}, 1),
		desired: map[string]record{}, pending: map[string]bool{},
		serviceGuard: guard{kind: serviceKind}, hostGuard: guard{kind: hostKind},
	}
}

// ConfirmWith sets who confirms that most records are gone at once. Without a Confirmer, such a removal only waits.
// Call it before Lead.
func (p *Publisher) ConfirmWith(c Confirmer) { p.confirmer = c }

// BeginWith sets a function that is called when a term begins, before anything is published. The table then has the
// last version of any earlier leader, and f can Update from it what this watcher's source does not know. Call it before
// Lead.
func (p *Publisher) BeginWith(f func()) { p.onTermStart = f }

// ReportOutagesOf sets a function that says for how long the source has been unreachable. Heartbeats carry its result. Call it before Run.
func (p *Publisher) ReportOutagesOf(downFor func() time.Duration) { p.apiDownFor = downFor }

// Update takes what a source emits. It does not wait for anything. A service that breaks the model's bounds is left out
// and logged; the others go on.
func (p *Publisher) Update(u discovery.Update) {
	p.mu.Lock()
	defer p.mu.Unlock()

	// Sightings can come before the source's first update. Until that, the members must stay unknown, or agents would drop theirs.
	concernsMembers := u.Whole || len(u.Services)+len(u.Removed)+len(u.Members) > 0
	if concernsMembers {
		p.config.Members(&u)
	}

	if u.Cluster != nil {
		p.config.Name.Claim(u.Cluster)
		value, err := part.EncodeCluster(u.Cluster)
		p.setLocked(part.ClusterKey, record{value: value, live: !u.Cluster.Drained}, cmp.Or(u.Cluster.Validate(), err))
	}
	if u.Sightings != nil {
		p.setSightingsLocked(u.Sightings)
	}
	keep := map[string]bool{part.ClusterKey: true, part.SightingsKey: true} // the sightings do not come from the source
	routed := map[discovery.Key]bool{}
	for _, key := range u.Routed {
		routed[key] = true
	}
	for _, s := range u.Services {
		key := part.ServiceKey(s.Key())
		keep[key] = true
		value, err := part.EncodeService(s)
		r := record{
			value: value, live: s.Ready() > 0 && !s.Drained, empty: len(s.Counts) == 0, routed: routed[s.Key()], since: s.ExportedAt,
		}
		p.setLocked(key, r, cmp.Or(s.Validate(), err))
	}
	for _, key := range u.Removed {
		p.removeLocked(part.ServiceKey(key))
	}
	for _, h := range u.Hosts {
		key := part.HostKey(h.Key())
		keep[key] = true
		value, err := part.EncodeHost(h)
		isLive := h.Unready == "" && h.Weight > 0 && len(h.Addresses)+len(h.Balancers) > 0
		p.setLocked(key, record{value: value, live: isLive, since: h.Since}, cmp.Or(h.Validate(), err))
	}
	for _, key := range u.RemovedHosts {
		p.removeLocked(part.HostKey(key))
	}
	if u.Whole {
		p.synced = true
		for key := range p.desired {
			if !keep[key] {
				p.removeLocked(key)
			}
		}
	}
	wake.Notify(p.wake)
}

func (p *Publisher) setSightingsLocked(report sighting.Report) {
	if len(report) == 0 {
		p.removeLocked(part.SightingsKey)
		return
	}
	value, err := part.EncodeSightings(report)
	p.setLocked(part.SightingsKey, record{value: value}, cmp.Or(report.Validate(), err))
}

func (p *Publisher) setLocked(key string, r record, err error) {
	if err == nil && len(r.value) > part.MaxRecord {
		err = fmt.Errorf("record of %d bytes: %w", len(r.value), part.ErrTooLarge)
	}
	if err != nil {
		p.config.Store.Log.Error("service not published", "key", key, "error", err)
		p.removeLocked(key)
		return
	}
	if before, known := p.desired[key]; !known || before.live != r.live {
		p.urgent = true
	}
	p.desired[key] = r
	p.pending[key] = true
}

func (p *Publisher) removeLocked(key string) {
	if _, known := p.desired[key]; known {
		delete(p.desired, key)
		p.pending[key] = true
		p.urgent = true
	}
}

// HideEndpoints replaces the list of services that clusters of the first release must not send clients to, because they
// are drained and another cluster serves them.
func (p *Publisher) HideEndpoints(services []discovery.Key) {
	hidden := make(map[string]bool, len(services))
	for _, key := range services {
		hidden[part.ServiceKey(key)] = true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if maps.Equal(hidden, p.hidden) {
		return
	}
	maps.Copy(p.pending, hidden)
	maps.Copy(p.pending, p.hidden)
	p.hidden, p.urgent = hidden, true
	wake.Notify(p.wake)
}

// valueLocked returns the record of a service as it is published.
func (p *Publisher) valueLocked(key string) []byte {
	value := p.desired[key].value
	if !p.hidden[key] {
		return value
	}
	if hidden, err := part.HideEndpoints(value); err == nil && len(hidden) <= part.MaxRecord {
		return hidden
	}
	return value
}

// markAllPending compares all keys with what is published, at the next version.
func (p *Publisher) markAllPending() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key := range p.desired {
		p.pending[key] = true
	}
	_, have := p.config.Store.Get(p.cluster)
	for it := range have.All() {
		p.pending[it.Key] = true
	}
	p.urgent = true
	wake.Notify(p.wake)
}

// publishPending publishes what has changed. It fails if another leader has taken a new epoch.
func (p *Publisher) publishPending(epoch uint64) error {
	h, err := p.headOfEpoch(epoch)
	if err != nil {
		return err
	}
	if err := p.publish(&wire.Head{Epoch: h.Epoch, Seq: h.Seq + 1, Heartbeat: h.Heartbeat}); err != nil {
		return err
	}
	p.refreshPlan()
	return nil
}

// changes takes the pending keys, and returns how they differ from what is published. It leaves out what must not go out yet, and
// what exceeds the budget.
func (p *Publisher) changes(have *part.Part) difference {
	p.mu.Lock()
	defer p.mu.Unlock()
	keys := p.pending
	p.pending, p.urgent = map[string]bool{}, false

	p.updateGuardsLocked(have, keys)
	d := p.diffLocked(have, keys)
	if !p.fitsLocked(d) {
		p.replanLocked(have, keys)
		return p.diffLocked(have, keys)
	}
	if len(keys) > 0 {
		p.outdatePlanLocked()
	}
	return d
}

// difference is how the next version differs from the published one.
type difference struct {
	changed []part.Item
	removed []string
	adds    bool         // one of changed is not published yet
	usage   budget.Usage // of the next version

	omitsRouted bool // an omitted Service has been routed since the plan
}

// diffLocked compares some keys with what is published.
func (p *Publisher) diffLocked(have *part.Part, keys map[string]bool) difference {
	d := difference{usage: budget.Usage{Items: have.Items, Bytes: have.Bytes, Hosts: countHosts(have), HostMemory: have.HostMemory()}}
	get := lookupIn(have, len(keys))
	for key := range keys {
		was, published := get(key)
		value, wanted := p.wantedLocked(key, was, published)
		wanted = wanted && !p.plan.Omitted[key]
		d.omitsRouted = d.omitsRouted || p.plan.Omitted[key] && p.desired[key].routed
		if wanted == published && bytes.Equal(was, value) {
			continue
		}

		if published {
			d.usage = d.usage.Minus(budget.Of(part.Item{Key: key, Value: was}))
		}
		if wanted {
			it := part.Item{Key: key, Value: value}
			d.changed = append(d.changed, it)
			d.usage = d.usage.Plus(budget.Of(it))
			d.adds = d.adds || !published
		} else if published {
			d.removed = append(d.removed, key)
		}
	}
	return d
}

// lookupIn returns p.Get, or an equivalent that is faster for that many keys: Get unpacks one of 256 buckets each time.
func lookupIn(p *part.Part, keys int) func(key string) (value []byte, ok bool) {
	const many = 1024
	if keys < many {
		return p.Get
	}

	values := make(map[string][]byte, p.Items)
	for it := range p.All() {
		values[it.Key] = it.Value
	}
	return func(key string) ([]byte, bool) {
		value, ok := values[key]
		return value, ok
	}
}

// wantedLocked returns the record that a key has if the budget allows it. was is the published one.
func (p *Publisher) wantedLocked(key string, was []byte, published bool) (value []byte, wanted bool) {
	if published {
		if held := p.heldLocked(key, was); held != nil {
			return held, true
		}
	}
	if _, wanted := p.desired[key]; !wanted {
		return nil, false
	}
	return p.valueLocked(key), true
}

// publish makes and spreads the next version, if anything did change. A new epoch is announced even without a change.
func (p *Publisher) publish(w *wire.Head) error {
	_, have := p.config.Store.Get(p.cluster)
	d := p.changes(have)
	changed, removed := d.changed, d.removed
	if len(changed) == 0 && len(removed) == 0 && w.Seq > 1 {
		return nil
	}
	next := have.With(changed, removed)
	local := p.config.Store.Local()
	w.Clusterset, w.Cluster = p.config.Store.Identity.ID().Clusterset, p.cluster
	w.Uid, w.Instance = local.UID, local.Instance
	w.Tenure = p.config.Name.tenureIn(w.Epoch)
	w.Published = time.Now().UnixMilli()
	next.Describe(w)
	h, err := part.Sign(p.config.Store.Identity, w)
	if err != nil {
		return err
	}
	if err := p.config.Store.Publish(h, have, next); err != nil {
		return err
	}
	p.config.Published.Inc()
	p.warnOverQuota(next)
	all := removed
	for _, it := range changed {
		all = append(all, it.Key)
	}
	a := &wire.Announcement{Head: h.Bare(), Delta: p.delta(next, all)}
	if w.Seq == 1 { // others may not know the new leader's key
		a.Head = h.Signed
	}
	p.announce(a)
	return nil
}

func (p *Publisher) announce(a *wire.Announcement) {
	p.lastAnnounced.Store(new(time.Now()))
	p.config.Announce(a)
}

// warnOverQuota logs when others will leave out some of our services unless their rules say otherwise. Their rules are not
// known here, but the default is.
func (p *Publisher) warnOverQuota(next *part.Part) {
	excess := next.Services() > part.DefaultServices || next.Bytes > part.DefaultBytes
	if excess && !p.overQuota {
		p.config.Store.Log.Warn("this cluster exceeds the default import quota: remote clusters omit its newest services. "+
			"Export fewer, or raise services and bytes for this cluster in the import.rules of all remote clusters",
			"services", next.Services(), "default_services", part.DefaultServices, "bytes", next.Bytes, "default_bytes", part.DefaultBytes)
	}
	p.overQuota = excess
}

// Run sends a heartbeat 10 s after the last announcement if this watcher published last, even if it is no longer the
// leader: no Lease can be renewed while the API server is down, and remote clusters must not consider this one dead.
// It also reports what the budget omits.
func (p *Publisher) Run(ctx context.Context) error {
	var reporting sync.WaitGroup
	defer reporting.Wait()
	reporting.Go(func() { p.reportOmissions(ctx) })

	wait := heartbeatInterval
	for backoff.Sleep(ctx, wait) {
		wait = heartbeatInterval
		if last := p.lastAnnounced.Load(); last != nil && time.Since(*last) < heartbeatInterval {
			wait -= time.Since(*last)
			continue
		}
		if err := p.sendHeartbeat(); err != nil && !errors.Is(err, store.ErrDeposed) {
			p.config.Store.Log.Error("heartbeat not sent", "error", err)
		}
	}
	return nil
}

// sendHeartbeat creates the next heartbeat if the last version is ours.
func (p *Publisher) sendHeartbeat() error {
	have := p.config.Store.Head(p.cluster)
	if have == nil || have.Epoch != p.epoch.Load() || p.config.Name.takenByTwin() != nil {
		return nil
	}
	w := proto.CloneOf(have.Head)
	w.Heartbeat++
	w.Leaderless = !p.publishes.Load()
	if p.apiDownFor != nil {
		w.ApiDownSeconds = uint32(p.apiDownFor().Seconds())
	}
	h, err := part.Sign(p.config.Store.Identity, w)
	if err != nil {
		return err
	}
	if err := p.config.Store.Publish(h, nil, nil); err != nil {
		return err
	}
	p.announce(&wire.Announcement{Head: h.Bare()})
	return nil
}
