package watcher

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/internal/backoff"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
)

// gatewayScanInterval is how often run scans the table for added or removed gateways.
const gatewayScanInterval = time.Second

// suspendedAfter is a gap between two scans that shows that the process has not been running.
const suspendedAfter = gatewayScanInterval + maxPause + time.Second

// agents sends the results to this watcher's agents. The replica does.
type agents interface {
	SetGateways(states *discovery.GatewayStates, preliminary bool)
	Ready() bool
}

// gateways health-checks remote gateways and sends the results to this watcher's agents.
type gateways struct {
	own    string // this cluster
	table  *discovery.Table
	agents agents
	prober *probe.Prober
	log    *slog.Logger
	usage  usage
}

func newGateways(own string, table *discovery.Table, agents agents, c probe.Config) (*gateways, error) {
	c.Fit = func() func(netip.Addr) bool { return discovery.FitFrom(discovery.FindCluster(*table.Records(), own)) }
	prober, err := probe.New(c)
	if err != nil {
		return nil, err
	}
	return &gateways{own: own, table: table, agents: agents, prober: prober, log: c.Logger, usage: usage{paths: tunnel.Paths{Table: table, Cluster: own}}}, nil
}

// run checks the gateways of the table until ctx ends.
func (g *gateways) run(ctx context.Context) error {
	var checking sync.WaitGroup
	defer checking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // also ends the prober after a panic
	checking.Go(func() {
		if err := g.prober.Run(ctx); err != nil {
			g.log.Error("gateway health checks stopped", "error", err)
		}
	})
	var (
		began    = time.Now()
		layout   uint64    // of the table that the targets are made from
		walked   time.Time // when they were made; zero before
		complete time.Time // when the checks of a complete table began; zero before
		lastPass time.Time
		sent     *probe.Snapshot
		final    bool // whether sent was not preliminary
	)
	return reconcileOnChange(ctx, 0, gatewayScanInterval, func() {
		now, ready := time.Now(), g.agents.Ready()
		if gap := now.Sub(lastPass); gap >= suspendedAfter && !complete.IsZero() {
			complete = complete.Add(gap - gatewayScanInterval) // a suspended process has checked nothing
		}
		lastPass = now

		// While remote clusters are missing from the table, agents keep using another watcher's results.
		if complete.IsZero() && ready && (g.table.Complete() || now.Sub(began) >= replica.GatewaysStay) {
			complete = now
		}
		if ready && (walked.IsZero() || g.usage.isDue() || g.table.Layout() != layout && now.Sub(walked) >= gatewayScanInterval) {
			layout, walked = g.table.Layout(), now
			g.prober.SetTargets(g.usage.filter(ctx, probe.Of(g.table, g.own)))
		}
		// Until there is a verdict on every gateway, or could be, the results are preliminary:
		// agents may know more from another watcher, or from before a restart.
		decided := final || !complete.IsZero() && (g.prober.Decided() || now.Sub(complete) >= g.prober.Health().FirstVerdict())
		snapshot := g.prober.Snapshot()
		if !walked.IsZero() && (snapshot != sent || decided != final) {
			sent, final = snapshot, decided
			g.agents.SetGateways(snapshot.States(), !decided)
		}
	}, func() <-chan struct{} { return g.prober.Snapshot().Outdated() })
}

// shareChecks sends passed checks to sibling watchers, which can then postpone theirs, until ctx ends.
func (w *Watcher) shareChecks(ctx context.Context) error {
	for backoff.Sleep(ctx, probe.ShareEvery) {
		w.replica.TellPassed(w.gateways.prober.Passed())
	}
	return nil
}
