package watcher

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

const (
	// conflictsSoon is how long changes are collected. If there is a conflict, 100,000 services take 0.1 s.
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

	var last conflictInputs
	return wake.OnChange(ctx, conflictsSoon, holdersEvery, func() {
		holders, gateways := w.source.Holders(), w.replica.Gateways()
		if holders != nil && w.replica.Ready() && last.update(w.table, w.config.Cluster, holders, gateways) {
			w.recordConflicts(discovery.ConflictsTrusting(w.table, w.config.Cluster, holders, gateways, w.trustsGateways))
		}
	}, w.table.Changed, w.replica.Changed)
}

// conflictInputs is what the last search for conflicts depended on. A search reads all gateways, and among thousands of host names
// some address changes all the time.
type conflictInputs struct {
	layout  uint64 // of the table
	holders map[netip.Addr]string
	hosts   map[string]discovery.GatewayHosts
	isLocal map[netip.Addr]bool // the addresses of the holders and of the local gateways
}

// update records the current inputs, and reports whether they may have other conflicts.
func (in *conflictInputs) update(t *discovery.Table, cluster string, holders map[netip.Addr]string, g *discovery.GatewayStates) bool {
	before := *in
	in.layout = t.Layout()
	in.holders = holders
	in.hosts = cmp.Or(g, &discovery.GatewayStates{}).Hosts

	if in.layout == before.layout && maps.Equal(holders, before.holders) {
		return in.gainsLocalAddress(before.hosts, in.hosts) || in.gainsLocalAddress(in.hosts, before.hosts)
	}

	in.isLocal = localAddresses(t, cluster, holders)
	return true
}

// localAddresses returns all that a remote gateway can conflict with.
func localAddresses(t *discovery.Table, cluster string, holders map[netip.Addr]string) map[netip.Addr]bool {
	var gateways []discovery.Gateway
	for _, shape := range t.Shapes(cluster) {
		gateways = append(gateways, shape.Service.Gateways...)
	}
	if local := discovery.FindCluster(*t.Records(), cluster); local != nil {
		for _, set := range local.GatewaySets {
			gateways = append(gateways, set.Gateways...)
		}
	}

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

// trustsGateways reports whether the gateways of a namespace's services prove that an address is in use here. A tenant could
// name a remote cluster's gateway in an annotation, and so take it out of the answers for all services.
func (w *Watcher) trustsGateways(namespace string) bool {
	c := w.config
	return c.Source.Kubernetes == nil || !c.Security.IsolateNamespaces || namespace == w.virtual.namespace ||
		slices.Contains(c.Security.TrustedNamespaces, namespace)
}

// recordConflicts logs new conflicts and sends the current ones to the agents.
func (w *Watcher) recordConflicts(found []discovery.Conflict) {
	before := withoutShared(*w.conflicts.Swap(&found))
	if now := withoutShared(found); len(now) > len(before) {
		w.log.Warn("remote gateway addresses are in use locally and omitted from DNS answers: see `isthmus status`",
			"addresses", len(now), "first", now[0].At.String(), "here", now[0].Holder, "there", now[0].Cluster)
	}
	w.view.change(func(v *discovery.Viewer) { v.Taken = discovery.FormatTaken(found) })
}

// withoutShared drops the conflicts that are shared load balancers.
func withoutShared(all []discovery.Conflict) []discovery.Conflict {
	return slices.DeleteFunc(slices.Clone(all), func(c discovery.Conflict) bool { return c.Common })
}

const (
	// compareEvery is how often this cluster's addresses are compared with others' if the table changes.
	compareEvery = 10 * time.Second
	// maxOverlaps bounds the clusters that a log line names. Where all have the
	// installer's default Pod network, all overlap.
	maxOverlaps = 10
)

// watchOverlaps reports other clusters that claim this cluster's network although
// they use the same addresses, until ctx ends.
func (w *Watcher) watchOverlaps(ctx context.Context) error {
	clusters := promauto.With(w.metrics).NewGauge(prometheus.GaugeOpts{
		Name: "isthmus_network_overlaps",
		Help: "Remote clusters in the local cluster's network whose address ranges overlap with its own, so that clients may reach wrong Pods.",
	})
	before := 0
	return wake.OnChange(ctx, compareEvery, time.Hour, func() {
		network, others := discovery.Overlapping(w.config.Cluster, *w.table.Records())
		clusters.Set(float64(len(others)))
		switch {
		case len(others) == 0 && before > 0:
			w.log.Info("no other cluster of the network uses this cluster's addresses any more", "network", network)
		case len(others) > before:
			w.log.Warn("clusters of one network use the same addresses, names may resolve to wrong Pods: give them different networks in watcher.yaml, or none",
				"network", network, "clusters", len(others), "others", strings.Join(others[:min(len(others), maxOverlaps)], ", "))
		}
		before = len(others)
	}, w.table.Changed)
}
