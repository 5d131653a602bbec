package watcher

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Separate networks may use the same private addresses. A conflict is the address of a remote gateway that a local
// node, load balancer or gateway has too, so that local clients would reach this holder instead.

const (
	// conflictsSoon is how long changes are collected. If there is a conflict, a search of 100,000 services takes 0.1 s.
	conflictsSoon = 100 * time.Millisecond
	// holdersEvery is how often the addresses of nodes and load balancers are read if nothing else changes. 5,000 nodes
	// take a millisecond.
	holdersEvery = time.Second
)

// findConflicts tracks remote gateway addresses that are in use locally, until ctx ends. Agents omit them from answers.
func (w *Watcher) findConflicts(ctx context.Context) error {
	w.metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "isthmus_address_conflicts",
		Help: "Remote gateway addresses that are already in use in the local cluster, and therefore omitted from DNS answers.",
	}, func() float64 { return float64(len(withoutShared(*w.conflicts.Load()))) }))

	var inputs conflictInputs
	return wake.OnChange(ctx, conflictsSoon, holdersEvery, func() {
		holders := w.source.Holders()
		gateways := w.replica.Gateways()
		if holders == nil || !w.replica.Ready() {
			return // the local or the remote addresses are not known yet
		}

		needsSearch := inputs.update(w.table, w.config.Cluster, holders, gateways)
		if needsSearch {
			w.recordConflicts(discovery.ConflictsTrusting(w.table, w.config.Cluster, holders, gateways, w.trustsGateways))
		}
	}, w.table.Changed, w.replica.Changed)
}

// trustsGateways reports whether the gateways of a namespace's services prove that an address is in use here. A tenant could
// name a remote cluster's gateway in an annotation, and so take it out of the answers for all services.
func (w *Watcher) trustsGateways(namespace string) bool {
	c := w.config
	hasTenants := c.Source.Kubernetes != nil && c.Security.IsolateNamespaces
	return !hasTenants || namespace == w.virtual.namespace || slices.Contains(c.Security.TrustedNamespaces, namespace)
}

// recordConflicts logs new conflicts and sends the current ones to the agents.
func (w *Watcher) recordConflicts(found []discovery.Conflict) {
	before := withoutShared(*w.conflicts.Swap(&found))
	if after := withoutShared(found); len(after) > len(before) {
		w.log.Warn("remote gateway addresses are in use locally and omitted from DNS answers: see `isthmus status`",
			"addresses", len(after), "first", after[0].At.String(), "here", after[0].Holder, "there", after[0].Cluster)
	}

	w.view.change(func(v *discovery.Viewer) { v.Taken = discovery.FormatTaken(found) })
}

// withoutShared drops the harmless conflicts: if both clusters list an address for the same service, they share a load
// balancer, and the address stays in the answers.
func withoutShared(all []discovery.Conflict) []discovery.Conflict {
	return slices.DeleteFunc(slices.Clone(all), func(c discovery.Conflict) bool { return c.Common })
}

// conflictInputs is what the last search for conflicts depended on. It avoids needless searches: each reads all
// gateways, and among thousands of gateway host names some address changes all the time.
type conflictInputs struct {
	layout  uint64 // Table.Layout, which ignores mere changes of endpoint counts
	holders map[netip.Addr]string
	hosts   map[string]discovery.GatewayHosts // by cluster: what the gateways' host names resolve to
	isLocal map[netip.Addr]bool               // the addresses of the holders and of the local gateways
}

// update records the current inputs, and reports whether the conflicts may have changed.
func (in *conflictInputs) update(t *discovery.Table, cluster string, holders map[netip.Addr]string, g *discovery.GatewayStates) bool {
	before := *in
	in.layout = t.Layout()
	in.holders = holders
	in.hosts = cmp.Or(g, &discovery.GatewayStates{}).Hosts

	if in.layout == before.layout && maps.Equal(holders, before.holders) {
		// Only host names can have changed. They matter if one gains a local address or, in reverse, loses one.
		return in.gainsLocalAddress(before.hosts, in.hosts) || in.gainsLocalAddress(in.hosts, before.hosts)
	}

	in.isLocal = localAddresses(t, cluster, holders)
	return true
}

// localAddresses returns the addresses that a remote gateway can conflict with.
func localAddresses(t *discovery.Table, cluster string, holders map[netip.Addr]string) map[netip.Addr]bool {
	var gateways []discovery.Gateway
	for _, shape := range t.Shapes(cluster) { // a shape stands for services with equal ports, gateways and settings
		gateways = append(gateways, shape.Service.Gateways...)
	}
	if local := discovery.FindCluster(*t.Records(), cluster); local != nil {
		for _, set := range local.GatewaySets {
			gateways = append(gateways, set.Gateways...)
		}
	}

	// Destination unwraps an IPv4 address that is embedded in an IPv6 one.
	all := map[netip.Addr]bool{}
	for addr := range holders {
		all[discovery.Destination(addr)] = true
	}
	for _, gateway := range gateways {
		for _, addr := range gateway.Addresses {
			all[discovery.Destination(addr)] = true
		}
	}
	return all
}

// gainsLocalAddress reports whether a host name resolves to a local address that it did not have before.
func (in *conflictInputs) gainsLocalAddress(before, after map[string]discovery.GatewayHosts) bool {
	for cluster, hosts := range after {
		if hosts.Equal(before[cluster]) {
			continue
		}
		for name, addrs := range hosts {
			for _, addr := range addrs {
				if in.isLocal[discovery.Destination(addr)] && !slices.Contains(before[cluster][name], addr) {
					return true
				}
			}
		}
	}
	return false
}
