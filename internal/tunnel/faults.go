package tunnel

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

const (
	// faultShownFor is how long an ejection counts after its last failure. Without clients, nothing shows that it still applies.
	faultShownFor = time.Minute
	// reprobeInterval is the pause between the probes of servers that have accepted no connection.
	reprobeInterval = 2 * time.Second
	// maxRechecks bounds the ejected ports that one round probes. With more, a repair takes longer to show.
	maxRechecks = 50
	// minRefusalAge is how long no probe ends an ejection, so that the watchers see each one.
	minRefusalAge = 2 * reprobeInterval
)

// Faults returns the current ones, in no order. That of one member is not the service's.
func (p *Process) Faults() []report.Fault {
	all := []report.Fault{}
	for _, cluster := range p.tunnel.Disconnected(outageAfter) {
		all = append(all, report.Fault{Cluster: cluster, Disconnected: true})
	}
	for _, o := range p.ejections() {
		all = append(all, report.Fault{
			Service: o.Target.Service, Subset: o.Target.Subset, Port: o.Target.Port, Cluster: o.Cluster,
			Refuses: o.Refuses, ByTunnel: p.refusals.obstacleOf(o) == serving.Rejected,
		})
	}
	p.listeners.mu.Lock()
	defer p.listeners.mu.Unlock()
	for to, state := range p.listeners.suspects {
		if state == confirmed && to.Member == "" {
			all = append(all, report.Fault{Service: to.Service, Port: to.Port, Cluster: to.Cluster, Refuses: true})
		}
	}
	return all[:min(len(all), report.MaxTrafficRows)]
}

// ejections returns those that are reported.
func (p *Process) ejections() []proxy.Outlier {
	return slices.DeleteFunc(p.tunnel.Outliers(faultShownFor), func(o proxy.Outlier) bool { return o.Target.Member != "" || o.Target.UDP })
}

// refusals has what probes have shown about the ejections for refused connections. The zero value is ready for use.
type refusals struct {
	latest atomic.Pointer[map[proxy.Outlier]refusal]
}

type refusal struct {
	since    time.Time
	byTunnel bool
}

func (r *refusals) obstacleOf(o proxy.Outlier) serving.Obstacle {
	switch {
	case !o.Refuses:
		return serving.Failing
	case ptr.Deref(r.latest.Load(), nil)[o].byTunnel:
		return serving.Rejected
	}
	return serving.Refusing
}

// recheckRefusals probes the clusters that are ejected for refused connections, until ctx ends. A standby gets no clients that
// could show its repair, and a refusal alone does not say whether the servers or their tunnel have caused it.
func (p *Process) recheckRefusals(ctx context.Context) {
	for backoff.Sleep(ctx, reprobeInterval) {
		ejected := slices.DeleteFunc(p.ejections(), func(o proxy.Outlier) bool { return !o.Refuses })
		rand.Shuffle(len(ejected), func(i, j int) { ejected[i], ejected[j] = ejected[j], ejected[i] })

		before, found := ptr.Deref(p.refusals.latest.Load(), nil), make([]refusal, len(ejected))
		var probes sync.WaitGroup
		for i, o := range ejected {
			found[i] = cmp.Or(before[o], refusal{since: time.Now()})
			if i < maxRechecks {
				probes.Go(func() { found[i] = p.recheck(ctx, o, found[i]) })
			}
		}
		probes.Wait()

		now := map[proxy.Outlier]refusal{}
		for i, o := range ejected {
			now[o] = found[i]
		}
		p.refusals.latest.Store(&now)
	}
}

// recheck ends an ejection that is due if a server accepts, and otherwise returns who has refused.
func (p *Process) recheck(ctx context.Context, o proxy.Outlier, r refusal) refusal {
	answer, err := p.tunnel.ProbeCluster(ctx, o.Target, o.Cluster)
	switch {
	case link.IsRejection(err):
		r.byTunnel = true
	case err != nil, answer.Limited: // that shows nothing new
	case answer.Status != link.Accepted:
		r.byTunnel = !proxy.BlamesServers(answer)
	case time.Since(r.since) >= minRefusalAge:
		hasEnded := p.tunnel.Results().Accept(o.Target, o.Cluster)
		if hasEnded {
			p.listeners.log.Info("ejection ended: a probe has connected to its servers",
				"service", o.Target.Service, "port", o.Target.Port, "cluster", o.Cluster, "at", time.Now().UTC().Format(time.RFC3339))
		}
	}
	return r
}
