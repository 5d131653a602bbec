// Package nodes applies what internal/pkg/nodeprobe finds. Endpoints on a dead node count as unready in records and virtual IPs. Users'
// objects are not changed: ownpods.go changes only those of Isthmus.
//
// Every watcher probes the nodes, so that a new leader knows the dead ones at once. The package reads Nodes and EndpointSlices through
// its caller, and does not know records.
package nodes

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
	"github.com/isthmus-dns/isthmus/discovery/kube/kubernetes"
	"github.com/isthmus-dns/isthmus/internal/pkg/nodeprobe"
)

// deadNodeRecheck is how soon a remote cluster's loss brings back the last local endpoints, and a failed withdrawal is repeated.
const deadNodeRecheck = time.Second

// Config is what a Tracker needs. Its functions are called concurrently.
type Config struct {
	// Client and Dynamic are needed only by Run.
	Client  kubernetes.Interface
	Dynamic dynamic.Interface
	// Namespace and Identity are the watcher's.
	Namespace, Identity string
	AllowLoopback       bool

	// Node returns nil if there is none.
	Node func(name string) *corev1.Node
	// Slices returns the EndpointSlices of a Service, and AllSlices those of the cluster.
	Slices    func(discovery.Key) []*discoveryv1.EndpointSlice
	AllSlices func() []*discoveryv1.EndpointSlice
	// CanServeRemotely reports whether a remote cluster can serve the local clients of a service. It may be nil.
	CanServeRemotely func(discovery.Key) bool
	// Leads reports whether this replica may write.
	Leads func() bool

	// EnqueueRecord has the record of a service rebuilt, and EnqueueObjects its created objects reconciled.
	EnqueueRecord, EnqueueObjects func(discovery.Key)

	Network nodeprobe.Network // nil for the real one
	Log     *slog.Logger
	Count   *prometheus.GaugeVec // of nodes, by state
}

// Tracker applies what a prober finds. Until it runs, no node is dead.
type Tracker struct {
	config Config
	prober *nodeprobe.Prober
	names  atomic.Pointer[map[string]bool]
	// withdrawals has the services with ready endpoints on dead nodes: discovery.Key → withdrawal. The controller writes it.
	withdrawals sync.Map
	// podError is why Isthmus's Pods on dead nodes were not marked in the last attempt.
	podError atomic.Pointer[error]
	// witnessError is why the witness fails for live nodes.
	witnessError atomic.Pointer[error]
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

// New returns a Tracker that probes nothing before Run.
func New(c Config) *Tracker {
	d := &Tracker{config: c}
	d.prober = nodeprobe.New(nodeprobe.Config{Nodes: d.targets, Witness: d.askAPIServer, Network: c.Network, Log: c.Log})
	return d
}

func (d *Tracker) current() map[string]bool { return ptr.Deref(d.names.Load(), nil) }

// isOnDeadNode reports whether an endpoint is on a dead node.
func (d *Tracker) isOnDeadNode(e discoveryv1.Endpoint) bool {
	return d.current()[ptr.Deref(e.NodeName, "")]
}

// Run probes until ctx ends.
func (d *Tracker) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() {
		if err := d.prober.Run(ctx); err != nil {
			d.config.Log.Error("nodes are not probed", "error", err)
		}
	})
	running.Go(func() { d.markOwnPods(ctx) })
	running.Go(func() { d.testWitness(ctx) })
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
func (d *Tracker) apply(r nodeprobe.Result) {
	for state, n := range map[string]int{"alive": r.Probed - len(r.Dead), "dead": len(r.Dead), "unprobed": len(r.Unprobed)} {
		d.config.Count.WithLabelValues(state).Set(float64(n))
	}
	d.withdrawals.Range(func(service, state any) bool {
		if state == leftToRemote || state == kept {
			d.config.EnqueueRecord(service.(discovery.Key))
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
	for _, slice := range d.config.AllSlices() {
		if namespace, name := export.Owner(slice); name != "" && slices.ContainsFunc(slice.Endpoints, hasChanged) {
			d.config.EnqueueRecord(discovery.MakeKey(namespace, name))
			d.config.EnqueueObjects(discovery.MakeKey(namespace, name))
		}
	}
}

// targets returns the nodes that have an agent.
func (d *Tracker) targets() (all []nodeprobe.Node) {
	agents := map[string][]netip.AddrPort{}
	for _, slice := range d.ownSlices(agentService) {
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
		if node := d.config.Node(name); node != nil {
			all = append(all, nodeprobe.Node{Name: name, Agents: addrs, Kubelet: d.kubeletOf(node), Ready: isNodeReady(node)})
		}
	}
	return all
}

func (d *Tracker) mayProbe(addr netip.Addr) bool {
	if addr.IsLoopback() {
		return d.config.AllowLoopback
	}
	return addr.IsValid() && discovery.Fit(addr)
}

// kubeletOf returns the address of a node's kubelet, or the zero value.
func (d *Tracker) kubeletOf(node *corev1.Node) netip.AddrPort {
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

// WithdrawEndpoints decides whether a service's endpoints on dead nodes count, and returns the slices to build its record from.
func (d *Tracker) WithdrawEndpoints(service discovery.Key, all []*discoveryv1.EndpointSlice) []*discoveryv1.EndpointSlice {
	before, _ := d.withdrawals.Load(service)
	lost, left := d.countReady(all)
	canServeRemotely := d.config.CanServeRemotely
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
		d.config.EnqueueObjects(service)
	}
	return d.ApplyWithdrawal(service, all)
}

// countReady counts the ready endpoints on dead nodes, and on others. It counts none while no node is dead.
func (d *Tracker) countReady(all []*discoveryv1.EndpointSlice) (lost, left int) {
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

// ApplyWithdrawal returns slices in which withdrawn endpoints are as Kubernetes will have them when it notices.
func (d *Tracker) ApplyWithdrawal(service discovery.Key, all []*discoveryv1.EndpointSlice) []*discoveryv1.EndpointSlice {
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

// Health is kube.NodeHealth, which documents the fields.
type Health struct {
	Probed       int
	Unprobed     []string
	Dead         []string
	PodError     error
	SharedNodes  map[string]string
	WitnessError error
}

// Health returns the current state.
func (d *Tracker) Health() Health {
	r := d.prober.Result()
	return Health{
		Probed: r.Probed, Unprobed: r.Unprobed, PodError: ptr.Deref(d.podError.Load(), nil), SharedNodes: d.findSharedNodes(),
		WitnessError: ptr.Deref(d.witnessError.Load(), nil),
		Dead: slices.DeleteFunc(r.Dead, func(name string) bool {
			node := d.config.Node(name)
			return node == nil || !isNodeReady(node)
		}),
	}
}
