package kube

import "github.com/prometheus/client_golang/prometheus"

// metrics have no label that grows with the cluster.
type metrics struct {
	synced         prometheus.Gauge
	services       prometheus.Gauge
	problems       prometheus.Gauge
	setProblems    prometheus.Gauge
	updates        prometheus.Counter
	watchErrors    *prometheus.CounterVec
	forbidden      *prometheus.GaugeVec
	conflicts      prometheus.Gauge
	reports        *prometheus.CounterVec
	leader         prometheus.Gauge
	epochConflicts prometheus.Counter
	writes         *prometheus.CounterVec
	nodes          *prometheus.GaugeVec
}

func newMetrics(registerer prometheus.Registerer) (*metrics, error) {
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{Namespace: "isthmus", Subsystem: "kube", Name: name, Help: help})
	}
	counter := func(name, help string) prometheus.CounterOpts {
		return prometheus.CounterOpts{Namespace: "isthmus", Subsystem: "kube", Name: name, Help: help}
	}
	m := &metrics{
		synced:      gauge("synced", "1 after the initial list of all Kubernetes objects has completed."),
		services:    gauge("exported_services", "Services that the local cluster exports."),
		problems:    gauge("problem_services", "Services that are declared exported and have a problem; the log names it."),
		setProblems: gauge("gateway_set_problems", "Problems of gateways in watcher.yaml, such as objects that are missing or have no address, or too many addresses; the log names them."),
		updates:     prometheus.NewCounter(counter("updates_total", "Updates sent to the publisher.")),
		watchErrors: prometheus.NewCounterVec(
			counter("watch_errors_total", "List and watch requests that failed, by resource."), []string{"resource"}),
		forbidden: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Namespace: "isthmus", Subsystem: "kube", Name: "forbidden",
			Help: "1 for a kind that the watcher is not allowed to list: its gateways and services are unknown, and the log names the missing permission.",
		}, []string{"resource"}),
		conflicts: gauge("conflict_services", "Services that remote clusters export with different properties, such as type, ports or session affinity; 0 on standby replicas."),
		reports: prometheus.NewCounterVec(
			counter("reports_total", "Conditions and Events written about Services, by result (ok, error)."), []string{"result"}),
		leader:         gauge("leader", "1 while this replica holds the Lease and publishes."),
		epochConflicts: prometheus.NewCounter(counter("epoch_conflicts_total", "Attempts to store an epoch that conflicted with another writer.")),
		writes: prometheus.NewCounterVec(
			counter("writes_total", "Objects created, updated and deleted for services, by result (ok, error, or conflict if the object had just changed)."), []string{"result"}),
		nodes: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Namespace: "isthmus", Subsystem: "kube", Name: "nodes",
			Help: "Nodes with an agent, by state: alive, dead, or unprobed if the watcher cannot reach both its agent and its kubelet's port.",
		}, []string{"state"}),
	}
	if registerer == nil {
		return m, nil
	}
	for _, c := range []prometheus.Collector{m.synced, m.services, m.problems, m.setProblems, m.updates, m.watchErrors, m.forbidden, m.conflicts, m.reports, m.leader, m.epochConflicts, m.writes, m.nodes} {
		if err := registerer.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}
