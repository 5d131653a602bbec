// Package monitor watches over the health of remote clusters. It gives the table's gateways to a prober, and sends the results to the
// watcher's agents. It knows neither how checks run nor how their results are used.
package monitor

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
	"github.com/isthmus-dns/isthmus/internal/wake"
)

// gatewayScanInterval is how often Run scans the table for added or removed gateways.
const gatewayScanInterval = time.Second

// suspendedAfter is a gap between two scans that shows that the process has not been running.
const suspendedAfter = gatewayScanInterval + wake.MaxPause + time.Second

// Replica is the watcher's replica.
type Replica interface {
	SetGateways(states *discovery.GatewayStates, preliminary bool)
	Ready() bool
}

// Config is what a Monitor needs.
type Config struct {
	Cluster string // the local one
	Table   *discovery.Table
	Replica Replica
	Checks  probe.Config
	// Traffic returns what the local tunnels carry. It is called only if many clusters are behind relays.
	Traffic func(context.Context) []tunnel.Traffic
}

// Monitor health-checks remote gateways and sends the results to this watcher's agents.
type Monitor struct {
	Prober *probe.Prober
	own    string // this cluster
	table  *discovery.Table
	agents Replica
	log    *slog.Logger
	usage  usage
}

// New returns a Monitor that does nothing before Run.
func New(c Config) (*Monitor, error) {
	c.Checks.Fit = func() func(netip.Addr) bool {
		return discovery.FitFrom(discovery.FindCluster(*c.Table.Records(), c.Cluster))
	}
	prober, err := probe.New(c.Checks)
	if err != nil {
		return nil, err
	}
	return &Monitor{
		Prober: prober, own: c.Cluster, table: c.Table, agents: c.Replica, log: c.Checks.Logger,
		usage: usage{paths: tunnel.Paths{Table: c.Table, Cluster: c.Cluster}, traffic: c.Traffic},
	}, nil
}

// Run checks the gateways of the table until ctx ends.
func (g *Monitor) Run(ctx context.Context) error {
	var checking sync.WaitGroup
	defer checking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // also ends the prober after a panic
	checking.Go(func() {
		if err := g.Prober.Run(ctx); err != nil {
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
	return wake.OnChange(ctx, 0, gatewayScanInterval, func() {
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
			g.Prober.SetTargets(g.usage.filter(ctx, probe.Of(g.table, g.own)))
		}
		// Until there is a verdict on every gateway, or could be, the results are preliminary:
		// agents may know more from another watcher, or from before a restart.
		decided := final || !complete.IsZero() && (g.Prober.Decided() || now.Sub(complete) >= g.Prober.Health().FirstVerdict())
		snapshot := g.Prober.Snapshot()
		if !walked.IsZero() && (snapshot != sent || decided != final) {
			sent, final = snapshot, decided
			g.agents.SetGateways(snapshot.States(), !decided)
		}
	}, func() <-chan struct{} { return g.Prober.Snapshot().Outdated() })
}
