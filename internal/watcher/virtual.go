package watcher

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/virtual"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/failover"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/status/agents"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
)

const (
	// virtualSetting is the field of watcher.yaml that asks for virtual IPs, in the watcher's namespace.
	virtualSetting = "import.virtualIPs"
	// mcsSetting asks for them in the services' own namespaces, with ServiceImports.
	mcsSetting = "mcs"
	// tunnelService is the Service whose slices have the Pods of the cluster's tunnel.
	tunnelService = "isthmus-tunnel"
	// virtualSoon is how long changes are collected.
	virtualSoon = 50 * time.Millisecond
	// virtualLate is how often virtual IPs are looked at without a change: heartbeats time out without one, and
	// new addresses become usable.
	virtualLate = 500 * time.Millisecond
)

// objects are the local cluster's Kubernetes objects. A [kube.Source] has them.
type objects interface {
	LookAt(service discovery.Key)
	CreatedServices(setting string) map[discovery.Key]*corev1.Service
	CreatedChanged() <-chan struct{}
	Namespace(name string) *corev1.Namespace
	Service(service discovery.Key) *corev1.Service
	Slices(service discovery.Key) []*discoveryv1.EndpointSlice
	ServingSlices(service discovery.Key) []*discoveryv1.EndpointSlice
	ImportSlices() []*discoveryv1.EndpointSlice
	SelectsPods(service discovery.Key) bool
}

// virtualIPs tells package virtual what has changed, and others what it has decided: agents get the
// addresses, and the source creates the objects.
type virtualIPs struct {
	namespace string
	table     *discovery.Table
	replica   *replica.Replica
	decider   *answer.Decider
	pods      *pods.Index
	live      *atomic.Pointer[config.Config]
	local     objects             // nil without an API server: then only the tunnel of this machine has virtual IPs, on loopback
	imports   failover.Controller // it has no Source without an API server
	tunnel    *tunnel.Process     // nil if it is not in this process

	// Changed by run only.
	isRetired bool
	now       atomic.Pointer[virtual.IPs]
	taken     atomic.Pointer[map[discovery.Key]uint16] // withheld, because another process listens on that port
}

func (v *virtualIPs) run(ctx context.Context) error {
	changes := []func() <-chan struct{}{v.table.Changed, v.replica.Changed}
	switch {
	case v.local != nil:
		changes = append(changes, v.local.CreatedChanged)
	case v.live.Load().Tunnel.Listen == "":
		v.replica.SetVirtualIPs(map[discovery.Key][]netip.Addr{}) // agents may know those of a tunnel that has gone
		<-ctx.Done()
		return nil
	}
	return wake.OnChange(ctx, virtualSoon, virtualLate, v.reconcile, changes...)
}

// reconcile brings the virtual IPs up to date.
func (v *virtualIPs) reconcile() {
	c, before := v.live.Load(), v.last()
	world := virtual.World{
		Now: time.Now(), Table: v.table, Viewer: v.replica.View(), Gateways: v.replica.Gateways(), Decider: v.decider, Limit: c.Import.MaxVirtualIPs,
		PerCluster: c.Import.PerCluster,
	}
	var now virtual.IPs
	var ports map[discovery.Key][]discovery.VirtualPort
	if v.local == nil {
		world.Loopback = true
		if now = before.Next(world); now.Ports == nil {
			return // agents keep what they know
		}
		_, port, _ := net.SplitHostPort(c.Tunnel.Listen) // clusters of two demos on one machine have the same names
		world.Existing = now.OnLoopback(c.Cluster + ":" + port)
		now = now.Next(world)
		// A service that arrived between the two steps has no address yet. Released tunnels would listen for it on all addresses.
		ports = maps.Clone(now.Ports)
		maps.DeleteFunc(ports, func(service discovery.Key, _ []discovery.VirtualPort) bool { return len(now.Usable[service]) == 0 })
	} else {
		if world.Existing = v.existing(); world.Existing == nil {
			return // the cluster is not known yet
		}
		world.Tunnel = v.local.Slices(discovery.MakeKey(v.namespace, tunnelService))
		if svc := v.local.Service(discovery.MakeKey(v.namespace, tunnelService)); svc != nil {
			world.TunnelSelector = svc.Spec.Selector
		}
		world.Reserved = v.local.Slices(discovery.MakeKey(v.namespace, virtual.Reservations))
		world.Listed = v.local.ImportSlices()
		if c.MCS {
			world.Namespace = v.local.Namespace
		}
		// A watcher that has started after the retirement has no local records until the leader publishes again after an undo.
		hasRecords := discovery.FindCluster(*v.table.Records(), c.Cluster) != nil
		v.isRetired = v.replica.Retired(c.Cluster) || v.isRetired && !hasRecords
		if v.imports.Source != nil {
			options := failover.Options{
				Cilium: c.Import.Cilium, ExternalServices: c.Import.ExternalServices, NoPodIdentity: v.pods.State().Disabled,
				IsRetired: v.isRetired,
			}
			world.Imported = v.imports.Update(options, before, world.Tunnel)
		}
		if v.isRetired {
			return // the tunnel keeps its listeners
		}
		now = before.Next(world)
		ports = now.Ports
	}
	v.now.Store(&now)
	if v.local != nil {
		for _, service := range now.Since(before) {
			v.local.LookAt(service)
		}
	}
	v.publish(now.Usable, ports)
}

// publish gives the virtual IPs to agents. A tunnel in this process listens first.
func (v *virtualIPs) publish(addrs map[discovery.Key][]netip.Addr, ports map[discovery.Key][]discovery.VirtualPort) {
	if v.tunnel != nil {
		taken := v.tunnel.Listen(addrs, ports)
		v.taken.Store(&taken)
		addrs, ports = maps.Clone(addrs), maps.Clone(ports)
		for service := range taken {
			delete(addrs, service)
			delete(ports, service)
		}
	}
	v.replica.LeadVirtualIPs(addrs, ports)
}

// existing returns the virtual IPs that Kubernetes has, nil if that is not known yet.
func (v *virtualIPs) existing() map[discovery.Key]virtual.Existing {
	existing := map[discovery.Key]virtual.Existing{}
	for _, setting := range []string{virtualSetting, mcsSetting} {
		created := v.local.CreatedServices(setting)
		if created == nil {
			return nil
		}
		for service, svc := range created {
			_, has := existing[service] // in the watcher's namespace, which tenants cannot change
			if setting == mcsSetting && (has || svc.Name != virtual.Name(service)) {
				continue
			}
			x := virtual.Existing{Addresses: svc.Spec.ClusterIPs, Standard: setting == mcsSetting, Ports: svc.Spec.Ports, Selector: len(svc.Spec.Selector) > 0}
			if x.Selector {
				key := discovery.MakeKey(svc.Namespace, svc.Name)
				x.Empty, x.Selects = len(v.local.Slices(key)) == 0, v.local.SelectsPods(key)
			}
			existing[service] = x
		}
	}
	return existing
}

// tunnels returns where the Pods of the cluster's tunnel that are ready or are draining have their metrics. It returns nil
// without Kubernetes.
func (v *virtualIPs) tunnels() []netip.AddrPort {
	if v.local == nil {
		return nil
	}
	all := []netip.AddrPort{}
	for addr, e := range v.ownPods(tunnelService, "http") {
		if ptr.Deref(e.Conditions.Serving, true) {
			all = append(all, addr)
		}
	}
	return all
}

// isListed reports whether a tunnel Pod is a ready endpoint of an importing Service or a virtual IP.
func (v *virtualIPs) isListed(addrs []netip.Addr) (listed, known bool) {
	if v.local == nil {
		return false, true
	}

	all := v.local.ImportSlices()
	for _, setting := range []string{virtualSetting, mcsSetting} {
		created := v.local.CreatedServices(setting)
		if created == nil {
			return false, false
		}
		for _, svc := range created {
			all = append(all, v.local.Slices(discovery.MakeKey(svc.Namespace, svc.Name))...)
		}
	}

	isPodsAddress := func(text string) bool {
		addr, _ := netip.ParseAddr(text) // the zero value is no Pod's
		return slices.Contains(addrs, addr)
	}
	return slices.ContainsFunc(all, func(slice *discoveryv1.EndpointSlice) bool {
		return slices.ContainsFunc(slice.Endpoints, func(e discoveryv1.Endpoint) bool {
			return ptr.Deref(e.Conditions.Ready, true) && slices.ContainsFunc(e.Addresses, isPodsAddress)
		})
	}), true
}

// last returns what was decided last.
func (v *virtualIPs) last() virtual.IPs {
	return ptr.Deref(v.now.Load(), virtual.IPs{})
}

// makers returns those of virtual IPs: one for the watcher's namespace, and one for the services' own. A third is for imports.
func (v *virtualIPs) makers() map[string]kube.Maker {
	maker := func(standard bool) kube.Maker {
		return func(service discovery.Key) (wanted []kube.Object, known bool) {
			ips := v.last()
			all, known := ips.Objects(service, standard, v.namespace, v.local.ServingSlices(service))
			if reservation := ips.Reservation(service, v.namespace); reservation != nil && !standard {
				all = append(all, reservation)
			}
			for _, o := range all {
				wanted = append(wanted, o)
			}
			return wanted, known
		}
	}
	return map[string]kube.Maker{virtualSetting: maker(false), mcsSetting: maker(true), failover.Setting: v.imports.Slices}
}

// agents returns the ready ones, ordered by address.
func (v *virtualIPs) agents() (all []agents.Agent) {
	for addr, e := range v.ownPods("isthmus-dns", "dns") {
		if ptr.Deref(e.Conditions.Ready, true) {
			all = append(all, agents.Agent{Node: ptr.Deref(e.NodeName, addr.Addr().String()), Addr: addr})
		}
	}
	slices.SortFunc(all, func(a, b agents.Agent) int { return a.Addr.Compare(b.Addr) })
	return all
}

// ownPods yields each endpoint of one of Isthmus's Services once, with the address of a port.
func (v *virtualIPs) ownPods(service, port string) iter.Seq2[netip.AddrPort, discoveryv1.Endpoint] {
	found := v.local.Slices(discovery.MakeKey(v.namespace, service))
	// Pods with addresses of two families are in slices of both. Their addresses must not change from call to call.
	slices.SortFunc(found, func(a, b *discoveryv1.EndpointSlice) int { return cmp.Compare(a.AddressType, b.AddressType) })
	isPort := func(p discoveryv1.EndpointPort) bool { return ptr.Deref(p.Name, "") == port && p.Port != nil }

	return func(yield func(netip.AddrPort, discoveryv1.Endpoint) bool) {
		for _, slice := range found {
			i := slices.IndexFunc(slice.Ports, isPort)
			if i < 0 || slice.AddressType != found[0].AddressType {
				continue
			}
			for _, e := range slice.Endpoints {
				addr, err := netip.ParseAddr(cmp.Or(e.Addresses...))
				if err == nil && !yield(netip.AddrPortFrom(addr, uint16(*slice.Ports[i].Port)), e) {
					return
				}
			}
		}
	}
}
