package status

import (
	"maps"
	"slices"

	"github.com/isthmus-dns/isthmus/internal/finding"
)

// checkDeadNodes reports the nodes whose death Kubernetes has not noticed yet.
func (f *findings) checkDeadNodes() {
	nodes := f.state.Nodes
	if len(nodes.Dead) == 0 {
		return
	}
	f.add("NodeUnreachable", f.Cluster, "check `kubectl get nodes`. ClusterIPs and ordinary names keep their endpoints there until Kubernetes notices, after about 50 s",
		"nodes do not reply, so their exported endpoints count as unready where others can serve: %s", finding.JoinFirst(nodes.Dead))
	if nodes.PodError != nil {
		f.add("PodsNotWithdrawn", f.Cluster, "if the watcher lacks the permission, rerun `isthmus connect`, upgrade the chart, or apply deploy/base/rbac.yaml",
			"the Pods of Isthmus on those nodes keep their share of new connections: %w", nodes.PodError)
	}
}

// checkNodeReadiness notes what would make the loss of a node last longer.
func (f *findings) checkNodeReadiness() {
	nodes := f.state.Nodes
	for _, deployment := range slices.Sorted(maps.Keys(nodes.SharedNodes)) {
		f.note("ReplicasShareNode", f.Cluster, "spread them with `kubectl -n isthmus rollout restart deployment "+deployment+"`",
			"all replicas of %s run on the node %s, so its loss would stop failovers for more than a minute", deployment, nodes.SharedNodes[deployment])
	}
	if len(nodes.Unprobed) > 0 {
		f.note("NodesNotProbed", f.Cluster, "let the watchers reach the agents on UDP port 53 and the kubelets on TCP port 10250, or set source.probeNodes to false",
			"only Kubernetes would notice the death of these nodes, after about 50 s: %s", finding.JoinFirst(nodes.Unprobed))
	}
}
