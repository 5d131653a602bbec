// Package monitor watches over the health of remote clusters. It gives the table and the state of gossip to a prober, and sends the
// results to the watcher's agents. It knows neither how checks run nor how their results are used.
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
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

// gatewayScanInterval is how often Run scans the table for added or removed gateways.
const gatewayScanInterval = time.Second

// suspendedAfter is a gap between two scans that shows that the process has not been running.
const suspendedAfter = gatewayScanInterval + wake.MaxPause + time.Second

// Replica is the watcher's replica.
type Replica interface {
	SetGateways(states *discovery.GatewayStates, preliminary bool)
	Ready() bool
	Heard(cluster string) (time.Time, bool)
}

// Config is what a Monitor needs.
type Config struct {
	Cluster string // the local one
	Table   *discovery.Table
	Replica Replica
	// Members returns the watchers that seem alive. It may be nil.
	Members func() []replica.Peer
	Checks  probe.Config
	// Traffic returns what the local tunnels carry. It is called only if many clusters are behind relays.
	Traffic func(context.Context) []report.Traffic
}

// Monitor health-checks remote gateways and sends the results to this watcher's agents.
type Monitor struct {
	Prober *probe.Prober
	own    string // this cluster
	table  *discovery.Table
	agents Replica
	log    *slog.Logger
	usage  usage
	peers  peers

	// The rest belongs to Run. Times are zero until then.
	began, lastPass time.Time
	scanned         time.Time // when the prober last got the table
	complete        time.Time // when the checks of a complete table began
	sent            *probe.Snapshot
	isFinal         bool // sent was not preliminary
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
		peers: peers{local: c.Cluster, heard: c.Replica.Heard, members: c.Members},
	}, nil
}

// Run checks the gateways of the table until ctx ends.
func (m *Monitor) Run(ctx context.Context) error {
	var checking sync.WaitGroup
	defer checking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // also ends the prober after a panic
	checking.Go(func() {
		if err := m.Prober.Run(ctx); err != nil {
			m.log.Error("gateway health checks stopped", "error", err)
		}
	})

	m.began = time.Now()
	return wake.OnChange(ctx, 0, gatewayScanInterval, func() {
		now := time.Now()
		m.allowForSuspension(now)
		if m.agents.Ready() {
			m.scan(ctx, now)
		}
		m.send(now)
	}, func() <-chan struct{} { return m.Prober.Snapshot().Outdated() })
}

// allowForSuspension extends the waits of a process that has not been running, because it has checked and heard nothing.
func (m *Monitor) allowForSuspension(now time.Time) {
	gap := now.Sub(m.lastPass)
	m.lastPass = now
	if gap < suspendedAfter {
		return
	}

	m.peers.listeningSince = now
	if !m.complete.IsZero() {
		m.complete = m.complete.Add(gap - gatewayScanInterval)
	}
}

// scan gives the table to the prober, unless it has just got it.
func (m *Monitor) scan(ctx context.Context, now time.Time) {
	// While remote clusters are missing from the table, agents keep using another watcher's results.
	isComplete := m.table.Complete() || now.Sub(m.began) >= replica.GatewaysStay
	if isComplete && m.complete.IsZero() {
		m.complete = now
	} else if now.Sub(m.scanned) < gatewayScanInterval {
		return
	}

	m.scanned = now
	peers := m.peers.update(*m.table.Records(), m.usage.findIdle(ctx), now)
	m.Prober.SetTable(m.table, m.own, peers)
}

// send gives new results to the agents. They are preliminary until there is a verdict on every gateway, or could be: agents may know
// more from another watcher, or from before a restart.
func (m *Monitor) send(now time.Time) {
	wasFinal := m.isFinal
	if !wasFinal && !m.complete.IsZero() {
		m.isFinal = m.Prober.Decided() || now.Sub(m.complete) >= m.Prober.Health().FirstVerdict()
	}

	snapshot := m.Prober.Snapshot() // only now, so that it has what Decided has seen
	if !m.scanned.IsZero() && (snapshot != m.sent || m.isFinal != wasFinal) {
		m.sent = snapshot
		m.agents.SetGateways(snapshot.States(), !m.isFinal)
	}
}
