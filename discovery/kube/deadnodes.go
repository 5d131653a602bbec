package kube

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
	"github.com/isthmus-dns/isthmus/internal/nodeprobe"
)

// Every watcher probes the nodes, so that a new leader knows the dead ones at once. Their endpoints count as unready in records and
// virtual IPs. Users' objects are not changed: ownpods.go changes only those of Isthmus.

// deadNodeRecheck is how soon a remote cluster's loss brings back the last local endpoints, and a failed withdrawal is repeated.
const deadNodeRecheck = time.Second

// deadNodes applies what a prober finds.
type deadNodes struct {
	source *Source
	prober *nodeprobe.Prober
	names  atomic.Pointer[map[string]bool]
	// withdrawals has the services with ready endpoints on dead nodes: discovery.Key → withdrawal. The controller writes it.
	withdrawals sync.Map
	// podError is why Isthmus's Pods on dead nodes were not marked in the last attempt.
	podError atomic.Pointer[error]
}

// withdrawal says whether a service's endpoints on dead nodes count.
type withdrawal int

const (
	// leftToOthers withdraws those endpoints, because the service has others on live nodes.
	leftToOthers withdrawal = iota
	// leftToRemote withdraws the service's last endpoints, because a remote cluster can serve.
	leftToRemote
	// kept keeps the service's last endpoints, because no remote cluster can serve.
	kept
	// reinstated keeps endpoints that had been left to a remote cluster, until the node's verdict changes. Otherwise two clusters
	// could withdraw and reinstate theirs in step.
	reinstated
)

func newDeadNodes(s *Source) *deadNodes {
	d := &deadNodes{source: s}
	d.prober = nodeprobe.New(nodeprobe.Config{Nodes: d.targets, Witness: d.isReachedByAPIServer, Log: s.log})
	return d
}

func (d *deadNodes) current() map[string]bool { return ptr.Deref(d.names.Load(), nil) }

// isOnDeadNode reports whether an endpoint is on a dead node.
func (d *deadNodes) isOnDeadNode(e discoveryv1.Endpoint) bool {
	return d.current()[ptr.Deref(e.NodeName, "")]
}

// run probes until ctx ends.
func (d *deadNodes) run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() {
		if err := d.prober.Run(ctx); err != nil {
			d.source.log.Error("nodes are not probed", "error", err)
		}
	})
	running.Go(func() { d.markOwnPods(ctx) })
	for tick := time.Tick(deadNodeRecheck); ; {
		select {
		case <-ctx.Done():
			return
		case <-d.prober.Changed():
		case <-tick:
		}
		d.apply(d.prober.Result())
	}
}

// apply stores a result, and enqueues the services that it may affect.
func (d *deadNodes) apply(r nodeprobe.Result) {
	for state, n := range map[string]int{"alive": r.Probed - len(r.Dead), "dead": len(r.Dead), "unprobed": len(r.Unprobed)} {
		d.source.metrics.nodes.WithLabelValues(state).Set(float64(n))
	}
	queue := d.source.controller.queue
	d.withdrawals.Range(func(service, state any) bool {
		if state == leftToRemote || state == kept {
			queue.Add(cache.NewObjectName(service.(discovery.Key).Split()))
		}
		return true
	})
	before, now := d.current(), map[string]bool{}
	for _, name := range r.Dead {
		now[name] = true
	}
	if maps.Equal(before, now) {
		return
	}
	d.names.Store(&now)
	hasChanged := func(e discoveryv1.Endpoint) bool { return e.NodeName != nil && before[*e.NodeName] != now[*e.NodeName] }
	for _, slice := range filterByType[*discoveryv1.EndpointSlice](d.source.controller.kinds.slices.List()) {
		if namespace, name := export.Owner(slice); name != "" && slices.ContainsFunc(slice.Endpoints, hasChanged) {
			queue.Add(cache.NewObjectName(namespace, name))
			d.source.LookAt(discovery.MakeKey(namespace, name))
		}
	}
}

// targets returns the nodes that have an agent.
func (d *deadNodes) targets() (all []nodeprobe.Node) {
	agents := map[string][]netip.AddrPort{}
	for _, slice := range d.source.ownSlices(agentService) {
		i := slices.IndexFunc(slice.Ports, func(p discoveryv1.EndpointPort) bool {
			return ptr.Deref(p.Protocol, "") == corev1.ProtocolUDP && p.Port != nil
		})
		for _, e := range slice.Endpoints {
			if addr := mirror.EndpointAddr(e); i >= 0 && e.NodeName != nil && d.mayProbe(addr) {
				agents[*e.NodeName] = append(agents[*e.NodeName], netip.AddrPortFrom(addr, uint16(*slice.Ports[i].Port)))
			}
		}
	}
	for name, addrs := range agents {
		if node := d.source.controller.kinds.node(name); node != nil {
			all = append(all, nodeprobe.Node{Name: name, Agents: addrs, Kubelet: d.kubeletOf(node), Ready: isNodeReady(node)})
		}
	}
	return all
}

func (d *deadNodes) mayProbe(addr netip.Addr) bool {
	if addr.IsLoopback() {
		return d.source.cfg.Options.AllowLoopback
	}
	return addr.IsValid() && discovery.Fit(addr)
}

// kubeletOf returns the address of a node's kubelet, or the zero value.
func (d *deadNodes) kubeletOf(node *corev1.Node) netip.AddrPort {
	for _, kind := range []corev1.NodeAddressType{corev1.NodeInternalIP, corev1.NodeExternalIP} {
		for _, at := range node.Status.Addresses {
			addr, _ := netip.ParseAddr(at.Address) // mayProbe refuses the zero value
			if at.Type == kind && d.mayProbe(addr) {
				return netip.AddrPortFrom(addr, uint16(node.Status.DaemonEndpoints.KubeletEndpoint.Port))
			}
		}
	}
	return netip.AddrPort{}
}

func isNodeReady(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

// withdrawEndpoints decides whether a service's endpoints on dead nodes count, and returns the slices to build its record from.
func (d *deadNodes) withdrawEndpoints(service discovery.Key, all []*discoveryv1.EndpointSlice) []*discoveryv1.EndpointSlice {
	before, _ := d.withdrawals.Load(service)
	lost, left := d.countReady(all)
	canServeRemotely := d.source.cfg.CanServeRemotely
	switch {
	case lost == 0:
		d.withdrawals.Delete(service)
	case left > 0:
		d.withdrawals.Store(service, leftToOthers)
	case before != reinstated && canServeRemotely != nil && canServeRemotely(service):
		d.withdrawals.Store(service, leftToRemote)
	case before == leftToRemote || before == reinstated:
		d.withdrawals.Store(service, reinstated)
	default:
		d.withdrawals.Store(service, kept)
	}
	if now, _ := d.withdrawals.Load(service); now != before {
		d.source.LookAt(service)
	}
	return d.applyWithdrawal(service, all)
}

// countReady counts the ready endpoints on dead nodes, and on others. It counts none while no node is dead.
func (d *deadNodes) countReady(all []*discoveryv1.EndpointSlice) (lost, left int) {
	if len(d.current()) == 0 {
		return 0, 0
	}
	for _, slice := range all {
		for _, e := range slice.Endpoints {
			switch {
			case export.IsImportSlice(slice) || !mirror.IsReady(e):
			case !ptr.Deref(e.Conditions.Serving, true): // it is ready only because of publishNotReadyAddresses
			case d.isOnDeadNode(e):
				lost++
			default:
				left++
			}
		}
	}
	return lost, left
}

// applyWithdrawal returns slices in which withdrawn endpoints are as Kubernetes will have them when it notices.
func (d *deadNodes) applyWithdrawal(service discovery.Key, all []*discoveryv1.EndpointSlice) []*discoveryv1.EndpointSlice {
	if state, _ := d.withdrawals.Load(service); state != leftToOthers && state != leftToRemote {
		return all
	}
	out := make([]*discoveryv1.EndpointSlice, len(all))
	for i, slice := range all {
		out[i] = slice.DeepCopy()
		for j, e := range slice.Endpoints {
			if d.isOnDeadNode(e) {
				out[i].Endpoints[j].Conditions.Ready = new(false)
				out[i].Endpoints[j].Conditions.Serving = new(false)
			}
		}
	}
	return out
}

// ServingSlices is Slices with those of a routed Service's backend. Endpoints that are withdrawn because of a dead node are marked as not
// ready.
func (s *Source) ServingSlices(service discovery.Key) []*discoveryv1.EndpointSlice {
	return slices.Concat(s.nodes.applyWithdrawal(service, s.Slices(service)), s.Backend(service).Slices)
}

// NodeHealth says how well the cluster is prepared for a dead node.
type NodeHealth struct {
	// Probed counts the nodes whose death would be noticed before Kubernetes does. Unprobed are others that have an agent.
	Probed   int
	Unprobed []string
	// Dead are the nodes that do not reply, although Kubernetes reports them as ready.
	Dead []string
	// PodError is why Isthmus's Pods on them stay ready, or nil.
	PodError error
	// SharedNodes has the Deployments of Isthmus whose replicas are all on one node, although others are available.
	SharedNodes map[string]string
}

// NodeHealth returns the current state.
func (s *Source) NodeHealth() NodeHealth {
	r := s.nodes.prober.Result()
	return NodeHealth{
		Probed: r.Probed, Unprobed: r.Unprobed, PodError: ptr.Deref(s.nodes.podError.Load(), nil), SharedNodes: s.findSharedNodes(),
		Dead: slices.DeleteFunc(r.Dead, func(name string) bool {
			node := s.controller.kinds.node(name)
			return node == nil || !isNodeReady(node)
		}),
	}
}
