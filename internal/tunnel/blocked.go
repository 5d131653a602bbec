package tunnel

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

// The owner of a standby does not see the clients that fail there. So when a remote cluster has reached none of the ready servers
// of a local export, the tunnel keeps probing them, and reports them until one accepts.

const (
	// maxBlockedPorts bounds the probes. Further ports are only reported in the clients' cluster.
	maxBlockedPorts = 100
	// blockedKeptFor is how long a port is probed after the last attempt of a remote cluster.
	blockedKeptFor = 15 * time.Minute
	// blockedAfter is the number of failed probes that a report takes, so that a restart of the only Pod causes none.
	blockedAfter = 3
)

// blockedPorts is safe for concurrent use.
type blockedPorts struct {
	mu    sync.Mutex
	ports map[proxy.Target]*blockedPort // without the client and the subset
}

type blockedPort struct {
	cluster                 string
	lastAttempt, lastClient time.Time
	failedProbes            int
	obstacle                serving.Obstacle
}

// watchingGate is a proxy.WatchingGate.
type watchingGate struct {
	gate
	*blockedPorts
}

// NoteUnreached implements proxy.WatchingGate.
func (b *blockedPorts) NoteUnreached(cluster string, to proxy.Target, isProbe bool) {
	if to.UDP || to.Member != "" {
		return
	}
	to.Client = netip.AddrPort{}
	to.Subset = "" // the report is about the whole port, so that is probed

	b.mu.Lock()
	defer b.mu.Unlock()
	port := b.ports[to]
	if port == nil && len(b.ports) >= maxBlockedPorts {
		return
	}
	if port == nil {
		port = &blockedPort{}
		b.ports[to] = port
	}
	port.cluster = cluster
	port.lastAttempt = time.Now()
	if !isProbe {
		port.lastClient = time.Now()
	}
}

// run probes until ctx ends.
func (b *blockedPorts) run(ctx context.Context, probe func(context.Context, proxy.Target) serving.Obstacle) {
	for backoff.Sleep(ctx, reprobeInterval) {
		b.mu.Lock()
		targets := slices.Collect(maps.Keys(b.ports))
		b.mu.Unlock()

		var probes sync.WaitGroup
		for _, to := range targets {
			probes.Go(func() { b.record(to, probe(ctx, to)) })
		}
		probes.Wait()
	}
}

func (b *blockedPorts) record(to proxy.Target, found serving.Obstacle) {
	b.mu.Lock()
	defer b.mu.Unlock()
	port := b.ports[to]
	port.obstacle = found
	port.failedProbes++
	if found == serving.None || time.Since(port.lastAttempt) > blockedKeptFor {
		delete(b.ports, to)
	}
}

func (b *blockedPorts) report() []serving.BlockedPort {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := []serving.BlockedPort{}
	for to, port := range b.ports {
		if port.failedProbes >= blockedAfter {
			all = append(all, serving.BlockedPort{
				Service: discovery.Key(to.Service), Port: to.Port, Obstacle: port.obstacle, Cluster: port.cluster,
				HasClients: time.Since(port.lastClient) < faultShownFor,
			})
		}
	}
	return all
}

// BlockedPorts returns the current ones, in no order.
func (p *Process) BlockedPorts() []serving.BlockedPort { return p.blocked.report() }

// probeLocalServers returns why the ready servers of a local export accept no connection, or serving.None.
func (p *Process) probeLocalServers(ctx context.Context, to proxy.Target) serving.Obstacle {
	local := p.config.Identity.ID().Cluster
	export := p.config.Source.Table.Service(local, discovery.Key(to.Service))
	if export == nil || export.Serving() == 0 { // other reports say so
		return serving.None
	}

	answer, _ := p.tunnel.ProbeCluster(ctx, to, local) // the local cluster always answers
	if answer.Status == link.Accepted || !proxy.BlamesServers(answer) {
		return serving.None
	}
	return obstacleOf(answer)
}
