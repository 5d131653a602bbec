package watcher

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/virtual"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/failover"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
)

// A virtual IP is a local address for a service of the clusterset, which forwards to gateways or to the tunnel. On
// Kubernetes it is the ClusterIP of a Service that the leader creates (virtual_kubernetes.go). Elsewhere it is a
// loopback address on which the tunnel listens.

const (
	// virtualSoon is how long changes are collected before the virtual IPs are reconciled.
	virtualSoon = 50 * time.Millisecond
	// virtualEvery is how often they are reconciled without a change: time alone makes heartbeats expire and new
	// addresses usable.
	virtualEvery = 500 * time.Millisecond
)

// virtualIPs gathers the inputs from which package virtual plans the virtual IPs, and hands out the plan: agents get
// the addresses, and the source creates the objects.
type virtualIPs struct {
	table   *discovery.Table
	replica *replica.Replica
	decider *answer.Decider
	pods    *pods.Index
	live    *atomic.Pointer[config.Config]
	tunnel  *tunnel.Process // nil unless the tunnel runs in this process

	// These fields are zero without an API server.
	local     objects             // the Kubernetes source
	namespace string              // the watcher's namespace
	imports   failover.Controller // manages the Services with isthmus.dev/import

	// Only run changes these fields.
	isRetired  bool // the local cluster has been removed from the clusterset
	plan       atomic.Pointer[virtual.IPs]
	takenPorts atomic.Pointer[map[discovery.Key]uint16] // services withheld because another process listens on their port
}

// run reconciles the virtual IPs until ctx ends.
func (v *virtualIPs) run(ctx context.Context) error {
	changes := []func() <-chan struct{}{v.table.Changed, v.replica.Changed}
	switch {
	case v.local != nil:
		changes = append(changes, v.local.CreatedChanged)
	case v.live.Load().Tunnel.Listen == "":
		// There can be no virtual IPs, but agents may still know those of a tunnel that has been removed.
		v.replica.SetVirtualIPs(map[discovery.Key][]netip.Addr{})
		<-ctx.Done()
		return nil
	}

	return wake.OnChange(ctx, virtualSoon, virtualEvery, v.reconcile, changes...)
}

// reconcile brings the virtual IPs up to date.
func (v *virtualIPs) reconcile() {
	c := v.live.Load()
	before := v.last()
	world := virtual.World{
		Now:        time.Now(),
		Table:      v.table,
		Viewer:     v.replica.View(),
		Gateways:   v.replica.Gateways(),
		Decider:    v.decider,
		Limit:      c.Import.MaxVirtualIPs,
		PerCluster: c.Import.PerCluster,
	}

	if v.local != nil {
		v.reconcileKubernetes(c, before, world)
	} else {
		v.reconcileLoopback(c, before, world)
	}
}

// reconcileLoopback plans twice: first to select the services, and then with the loopback addresses assigned to them.
func (v *virtualIPs) reconcileLoopback(c *config.Config, before virtual.IPs, world virtual.World) {
	world.Loopback = true
	plan := before.Next(world)
	if plan.Ports == nil {
		return // the inputs are incomplete, so agents keep the addresses that they know
	}

	// OnLoopback derives the addresses from a name for this tunnel. The port is part of that name, because two demos
	// on one machine have the same cluster names.
	_, port, _ := net.SplitHostPort(c.Tunnel.Listen)
	world.Existing = plan.OnLoopback(c.Cluster + ":" + port)
	plan = plan.Next(world)

	// A service that arrived between the two plans has no address yet. Omit its ports, or tunnels of earlier releases
	// would listen for it on all addresses.
	ports := maps.Clone(plan.Ports)
	maps.DeleteFunc(ports, func(service discovery.Key, _ []discovery.VirtualPort) bool {
		return len(plan.Usable[service]) == 0
	})

	v.plan.Store(&plan)
	v.sendToAgents(plan.Usable, ports)
}

// sendToAgents streams the virtual IPs. A tunnel in this process listens first, so that DNS returns no address at which
// another process has the port.
func (v *virtualIPs) sendToAgents(addrs map[discovery.Key][]netip.Addr, ports map[discovery.Key][]discovery.VirtualPort) {
	if v.tunnel != nil {
		taken := v.tunnel.Listen(addrs, ports)
		v.takenPorts.Store(&taken)

		addrs = maps.Clone(addrs)
		ports = maps.Clone(ports)
		for service := range taken {
			delete(addrs, service)
			delete(ports, service)
		}
	}

	v.replica.LeadVirtualIPs(addrs, ports) // agents get the addresses, and the tunnel their ports
}

// last returns the latest plan, which is empty at the start.
func (v *virtualIPs) last() virtual.IPs {
	return ptr.Deref(v.plan.Load(), virtual.IPs{})
}
