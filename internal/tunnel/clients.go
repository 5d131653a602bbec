package tunnel

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/internal/access"
	"github.com/isthmus-dns/isthmus/internal/pods"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

const (
	// identityWait is how long a connection that needs an identity waits for it. A kubelet reports a new Pod's address a second or two
	// after its start, and much later on a busy node.
	identityWait = 10 * time.Second
	// auditWait is shorter, because audit mode must not hold up clients that will never be identified.
	auditWait = 2 * time.Second
)

// identifier implements proxy.Identifier with the Pods that the watchers know.
type identifier struct {
	answer.Source
	pods *pods.Index
}

// Identify implements proxy.Identifier. A connection waits only if a verdict depends on its identity.
func (i identifier) Identify(ctx context.Context, to proxy.Target, isAlive func() bool) access.Client {
	q := pods.Query{Addr: to.Client.Addr(), IsAlive: isAlive}
	if e, viewer := i.Table.Lookup(discovery.Key(to.Service)), i.Viewer(); e != nil && viewer != nil {
		for _, c := range e.Candidates {
			switch p := c.Service.Policy(c.Cluster); {
			case !p.NeedsIdentity(viewer.Cluster) || to.Cluster != "" && to.Cluster != c.Cluster:
			case p.Audit:
				q.Wait = max(q.Wait, auditWait)
			default:
				q.Wait = identityWait
			}
		}
	}
	return i.pods.Identify(ctx, q).Client
}

// Owns implements proxy.Identifier.
func (i identifier) Owns(c access.Client, addr netip.Addr) bool { return i.pods.Owns(c, addr) }

// recorder implements proxy.Recorder.
type recorder struct {
	answer.Source
	log   *accesslog.Log
	usage *accesslog.Usage
}

var countedOutcomes = []string{access.Allowed, access.Audited, access.Denied, access.Closed}

// Decided implements proxy.Recorder. Only members get these verdicts, and only for services that exist, which bounds the labels.
func (r recorder) Decided(c accesslog.Connection) {
	if slices.Contains(countedOutcomes, c.Verdict.Outcome) {
		r.usage.Add(accesslog.UsageKey{
			Direction: c.Direction, Service: c.Service, Cluster: c.Client.Cluster, Namespace: c.Client.Namespace,
			ServiceAccount: c.Client.ServiceAccount, Unidentified: c.Client.Unidentified, Verdict: c.Verdict.Outcome,
		}, c.Verdict.Reason)
	}
}

// Ended implements proxy.Recorder.
func (r recorder) Ended(c accesslog.Connection) {
	setting := accesslog.All
	if v := r.Viewer(); v != nil {
		setting = v.AccessLog
	}
	r.log.Add(&c, setting)
}
