package tunnel

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

const (
	// identityWait is how long a connection that needs an identity waits for it. A kubelet reports a new Pod's address a second or two
	// after its start, and much later on a busy node.
	identityWait = 10 * time.Second
	// auditWait is shorter, because audit mode must not hold up clients that will never be identified.
	auditWait = 2 * time.Second
	// longWait is from when a wait is reported. It is more than a new Pod usually needs.
	longWait = 2 * time.Second
)

// identifier implements proxy.Identifier with the Pods that the watchers know.
type identifier struct {
	answer.Source
	cluster string
	pods    *pods.Index
	gaps    *identityGaps
}

// Identify implements proxy.Identifier. A connection waits only if a verdict depends on its identity.
func (i identifier) Identify(ctx context.Context, to proxy.Target, isAlive func() bool) access.Client {
	began := time.Now()
	r := i.pods.Identify(ctx, pods.Query{Addr: to.Client.Addr(), IsAlive: isAlive, Wait: identityWaitFor(i.Table, to.Service, i.cluster, to.Cluster)})
	if r.WaitedFor != "" && time.Since(began) >= longWait {
		gap := report.IdentityGap{Cluster: i.cluster, Cause: r.WaitedFor, Service: to.Service}
		if r.Starting != (pods.Key{}) {
			gap.Starting = r.Starting.Namespace + "/" + r.Starting.Name
		}
		i.gaps.add(gap)
		r.Unidentified = cmp.Or(r.Unidentified, r.WaitedFor)
	}
	return r.Client
}

// identityWaitFor returns how long a client may wait for its identity, and zero if no verdict depends on it. serverCluster is "" for any.
func identityWaitFor(table *discovery.Table, service, clientCluster, serverCluster string) (wait time.Duration) {
	e := table.Lookup(discovery.Key(service))
	if e == nil {
		return 0
	}
	for _, c := range e.Candidates {
		switch p := c.Service.Policy(c.Cluster); {
		case !p.NeedsIdentity(clientCluster) || serverCluster != "" && serverCluster != c.Cluster:
		case p.Audit:
			wait = max(wait, auditWait)
		default:
			wait = identityWait
		}
	}
	return wait
}

// Owns implements proxy.Identifier.
func (i identifier) Owns(c access.Client, addr netip.Addr) bool { return i.pods.Owns(c, addr) }

// recorder implements proxy.Recorder.
type recorder struct {
	answer.Source
	cluster string
	log     *accesslog.Log
	gaps    *identityGaps
	usage   *accesslog.Usage
}

var countedOutcomes = []string{access.Allowed, access.Audited, access.Denied, access.Closed}

// Decided implements proxy.Recorder. Only members get these verdicts, and only for services that exist, which bounds the labels.
func (r recorder) Decided(c accesslog.Connection) {
	if !slices.Contains(countedOutcomes, c.Decision.Outcome) {
		return
	}
	unidentified, waitedFor := c.Client.Causes()
	r.usage.AddServedBy(accesslog.UsageKey{
		Direction: c.Direction, Service: c.Service, Cluster: c.Client.Cluster, Namespace: c.Client.Namespace,
		ServiceAccount: c.Client.ServiceAccount, Unidentified: unidentified, Verdict: c.Decision.Outcome,
	}, c.Decision.Reason, c.ServerCluster)
	switch denied := c.Decision.Outcome == access.Denied; {
	case denied && unidentified != "" && identityWaitFor(r.Table, c.Service, c.Client.Cluster, c.ServerCluster) > 0:
		r.gaps.add(report.IdentityGap{Cluster: c.Client.Cluster, Cause: unidentified, Refused: true, Service: c.Service})
	case waitedFor != "" && c.Decision.Admits() && c.Client.Cluster != r.cluster: // the identifier reports local ones
		r.gaps.add(report.IdentityGap{Cluster: c.Client.Cluster, Cause: waitedFor, Service: c.Service})
	}
}

// Ended implements proxy.Recorder.
func (r recorder) Ended(c accesslog.Connection) { r.write(c) }

// StillOpen implements proxy.OpenRecorder.
func (r recorder) StillOpen(c accesslog.Connection) { r.write(c) }

func (r recorder) write(c accesslog.Connection) {
	setting := accesslog.All
	if v := r.Viewer(); v != nil {
		setting = v.AccessLog
	}
	r.log.Add(&c, setting)
}
