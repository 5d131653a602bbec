package replica

import (
	"context"
	"net"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/publisher"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/pull"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/twincheck"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// This file is the public API of package publisher. The watchers of a cluster elect a leader, which signs and sends the
// cluster's part: the set of records that it exports. A term is the time for which one watcher leads. Each term has a
// higher epoch, so that its versions supersede those of all earlier leaders.

// Publisher turns a source's updates into signed versions of the local cluster's part. Every watcher has one, and only
// the leader's publishes.
type Publisher struct{ publisher *publisher.Publisher }

// NewPublisher returns the publisher of the local cluster.
func (r *Replica) NewPublisher() *Publisher {
	return &Publisher{publisher.New(publisher.Config{
		Store:      r.store,
		Name:       r.nameTracker,
		Published:  r.metrics.published,
		Held:       r.metrics.held,
		Announce:   r.exchange.Push,
		Members:    r.stream.SetMembers,
		WaitCopied: r.WaitToPublish,
		Omitted:    func(found []finding.Finding) { r.omitted.Store(&found) },
		TwinCheck:  r.twinCheck(),
	})}
}

// twinCheck returns how the publisher checks whether a twin, another cluster with the same name and uid, still serves.
// It returns nil without Config.DialGateway.
func (r *Replica) twinCheck() *publisher.TwinCheck {
	if r.config.DialGateway == nil {
		return nil
	}

	checker := twincheck.Checker{Cluster: r.cluster, Dial: r.config.DialGateway, Resolve: net.DefaultResolver.LookupNetIP}
	return &publisher.TwinCheck{
		Accepts: checker.Accepts,
		Fetch: func(ctx context.Context, attempt int, base *part.Part) (*part.Head, *part.Part, error) {
			return r.exchange.Fetch(ctx, pull.Attempt{Cluster: r.cluster, Number: attempt}, base)
		},
	}
}

// ConfirmWith sets a source to ask when most services disappear at once. The publisher has the source confirm that loss before
// publishing it. The same goes for the loss of most hosts, if c has the method
// ConfirmHosts(context.Context, []discovery.HostKey) error. Call ConfirmWith before Lead.
func (p *Publisher) ConfirmWith(c Confirmer) { p.publisher.ConfirmWith(c) }

// BeginWith sets a function that runs at the start of each term, before anything is published. Call it before Lead.
func (p *Publisher) BeginWith(f func()) { p.publisher.BeginWith(f) }

// ReportOutagesOf sets a function that returns for how long the API server has been unreachable, or 0. Remote watchers get its result
// with each heartbeat: see [Replica.APIDownFor]. Call it before Run.
func (p *Publisher) ReportOutagesOf(downFor func() time.Duration) {
	p.publisher.ReportOutagesOf(downFor)
}

// ReportOmissionsTo sets a function that is told which records are omitted, whenever that changes. The publisher omits records
// when the cluster has more than remote clusters accept. displaced are the omitted hosts that would fit if services did not
// take their space. Call it before Run.
func (p *Publisher) ReportOmissionsTo(f func(services []discovery.Key, hosts, displaced []discovery.HostKey)) {
	p.publisher.ReportOmissionsTo(f)
}

// Update applies a source's update without blocking. An invalid service is logged and left out.
func (p *Publisher) Update(u discovery.Update) { p.publisher.Update(u) }

// Run sends heartbeats until ctx ends, but only while the latest version is one that this watcher has published. While another
// cluster has the local cluster's name, Run also checks that cluster with Config.DialGateway.
func (p *Publisher) Run(ctx context.Context) error { return p.publisher.Run(ctx) }

// Lead takes a new epoch and publishes until ctx ends. Call it while this watcher is the leader.
func (p *Publisher) Lead(ctx context.Context, epochs Epochs) error {
	return p.publisher.Lead(ctx, epochs)
}

// Publishes reports whether this watcher leads and has published.
func (p *Publisher) Publishes() bool { return p.publisher.Publishes() }

// Problem returns why an elected watcher does not publish, or nil.
func (p *Publisher) Problem() error { return p.publisher.Problem() }

// Epochs stores the highest epoch that the local cluster has published under.
type Epochs interface {
	// NextEpoch stores max(stored, atLeast) + 1 atomically, and returns it.
	NextEpoch(ctx context.Context, atLeast uint64) (uint64, error)
}

// Term is an optional interface of [Epochs]. Implement it if a leader's term can end unnoticed, as in a process that was paused
// until its Lease expired.
type Term interface {
	// Holds reports whether this watcher may still be the leader. It must not block.
	Holds() bool
}

// The publisher finds a Term by type assertion, so nothing else would notice if the two interfaces differed.
var _ publisher.Term = Term(nil)

// Confirmer is a source that can be read a second time.
type Confirmer interface {
	// Confirm reads the source again, bypassing any cache. It returns nil if no service in gone is exported and no
	// service in emptied has an endpoint. It may block until ctx ends.
	Confirm(ctx context.Context, gone, emptied []discovery.Key) error
}
