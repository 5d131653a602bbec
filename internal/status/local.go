package status

import (
	"errors"
	"maps"
	"net/url"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/kube/nodes"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

func (f *findings) checkCertificateExpired() {
	if c := f.Certificate; c != nil && time.Now().After(c.NotAfter) {
		f.add(finding.CertificateExpired, f.Cluster, "remote clusters refuse it: "+finding.RemedyRenew,
			"this watcher's certificate expired on %s", c.NotAfter.Format(time.DateOnly))
	}
}

func (f *findings) checkCertificateRenewal() {
	if c := f.Certificate; c != nil && time.Now().After(c.RenewBy) && !time.Now().After(c.NotAfter) {
		f.add(finding.CertificateExpiring, f.Cluster, finding.RemedyRenew, "this watcher's certificate expires on %s",
			c.NotAfter.Format(time.DateOnly))
	}
}

func (f *findings) checkRootKeys() {
	for _, root := range f.state.WeakRoots {
		f.note(finding.WeakRootCA, f.Cluster, "plan a rotation to P-384: see docs/certificates.md#rotate-the-root-ca",
			"the root CA %q has a key of type %s, which still works but is no longer recommended", root.Subject, root.Kind)
	}
}

// addressGracePeriod is how long a cloud may take to provision a load balancer or replace an API server, with a margin.
const addressGracePeriod = 5 * time.Minute

// checkAddress reports why the watcher does not know its public address.
func (f *findings) checkAddress() {
	err := f.state.NoAddress
	soon := f.Ready && time.Since(f.state.NoAddressSince) < addressGracePeriod
	var request *url.Error
	switch {
	case err == nil:
	case errors.As(err, &request): // omit the URL: its address means nothing to the user
		add := f.add
		if soon { // an upgrade of the control plane takes minutes
			add = f.note
		}
		add(finding.APIServerUnreachable, f.Cluster,
			"check that it is up, and that network policies and firewalls allow egress from the watchers to its port (443 or 6443). "+
				"Names still resolve, but local changes do not reach remote clusters", "the API server is unreachable: %w", request.Err)
	case soon:
		f.note(finding.AddressPending, f.Cluster, "wait a few minutes for the load balancer. The local cluster works meanwhile",
			"remote clusters can't reach this watcher yet: %w", err)
	default:
		f.add(finding.NoAddress, f.Cluster,
			"check `kubectl -n isthmus describe service isthmus-gossip`. Without load balancers, run `isthmus connect` again, "+
				"change the Service's type to NodePort, or set gossip.advertise in watcher.yaml",
			"remote clusters can't reach this watcher: %w", err)
	}
}

// checkReachable reports that the local cluster accepts no connections, although it is not configured as private.
func (f *findings) checkReachable() {
	if u := f.state.Unreachable; u != nil && f.state.NoAddress == nil {
		add := f.note // a cluster that only imports works well enough
		if slices.ContainsFunc(f.Clusters, func(c api.Cluster) bool { return c.Name == f.Cluster && c.Services > 0 }) {
			add = f.add
		}
		add(finding.InboundBlocked, f.Cluster, "open that port to remote clusters. If this cluster cannot accept connections, "+
			f.state.installation().MakePrivate(f.Cluster)+": see docs/private-clusters.md",
			"remote clusters can't connect to %s, so its exports are unreachable: %s reports that %s", f.Cluster, u.Cluster, u.Text)
	}
}

// checkPublishing reports why this watcher does not publish, or has an incomplete table.
func (f *findings) checkPublishing() {
	switch {
	case errors.Is(f.state.Problem, replica.ErrRetired):
		remedy := "run `isthmus retire " + f.Cluster + " --undo` with the context of another cluster, " +
			"or `isthmus failover disable --all-routed` here"
		f.add(finding.NotPublishing, f.Cluster, remedy, "%s was retired, so only its own Pods serve its routed Services", f.Cluster)
	case f.NameTaken:
		target := "this cluster's context"
		if !f.state.Installed.HasKubernetes() {
			target = "-c and this watcher's configuration file"
		}
		remedy := "to give the name to this cluster, run `isthmus retire " + f.Cluster + "` with " + target + ". " +
			`See "Replace a cluster" in docs/replace-and-restore.md`
		f.add(finding.NotPublishing, f.Cluster, remedy, "nothing is published: %s", f.Problem)
	case f.Problem != "":
		f.add(finding.NotPublishing, f.Cluster,
			"fix this error. Until then, remote clusters serve the last known records of "+f.Cluster, "nothing is published: %s",
			f.Problem)
	}
	if len(f.Waiting) > 0 {
		f.add(finding.TableLost, f.Cluster,
			f.reconnectRemedy()+"; if none of them exists any more, see docs/troubleshooting.md#isthmusincomplete",
			"the table was lost and no remote cluster is reachable, so names of %s get SERVFAIL from agents without a snapshot, "+
				"and old answers from the others", finding.JoinFirst(f.Waiting))
	}
	if !f.Ready && !slices.ContainsFunc(f.all, func(found finding.Finding) bool { return found.Severity == finding.Problem }) {
		f.add(finding.NotReady, f.Cluster, "if this lasts longer than a minute, check the watcher's log",
			"this watcher is not ready, its table is not synced yet")
	}
}

// reconnectRemedy returns what a watcher needs that reaches no remote cluster.
func (f *findings) reconnectRemedy() string {
	for _, failure := range slices.Concat(withCode(f.state.Transport, finding.HandshakeFailed), f.state.Seeds) {
		if remedy := trust.HandshakeRemedy(failure.Cause); remedy != "" {
			return remedy
		}
	}

	if len(f.localRelays()) > 0 {
		return "restore the path to a relay and check the certificates"
	}
	return "open TCP port 7946 to one of them and check the certificates"
}

// checkStateSaved reports that the state directory cannot be written. If that stops publishing, checkPublishing has the error.
func (f *findings) checkStateSaved() {
	if f.state.NotSaved == nil || f.Problem != "" {
		return
	}
	f.add(finding.StateNotSaved, f.Cluster,
		"fix this error. Until then, a restart loses new revocations and retirements unless a remote cluster is reachable",
		"the watcher's state is not saved: %w", f.state.NotSaved)
}

func (f *findings) checkConfig() {
	if len(f.Config.Errors) > 0 {
		f.add(finding.ConfigInvalid, f.Cluster, "fix it now: the watcher would fail at its next restart",
			"watcher.yaml is invalid and was not applied")
	}
	if network, others := discovery.Overlapping(f.Cluster, *f.state.Table.Records()); len(others) > 0 {
		f.add(finding.NetworkOverlap, f.Cluster, "give them different networks in watcher.yaml, or none: clients may reach wrong Pods",
			"%s uses the same addresses in network %s as %s", f.Cluster, network, finding.JoinFirst(others))
	}
}

// checkDeadNodes reports the nodes whose death Kubernetes has not noticed yet.
func (f *findings) checkDeadNodes() {
	nodes := f.state.Nodes
	if len(nodes.Dead) == 0 {
		return
	}
	f.add(finding.NodeUnreachable, f.Cluster,
		"check `kubectl get nodes`. ClusterIPs and ordinary names keep their endpoints there until Kubernetes notices, "+
			"after about 50 s",
		"nodes do not reply, so their exported endpoints count as unready where others can serve: %s", finding.JoinFirst(nodes.Dead))
	if nodes.PodError != nil {
		f.add(finding.PodsNotWithdrawn, f.Cluster,
			"if the watcher lacks the permission, rerun `isthmus connect`, upgrade the chart, or apply deploy/base/rbac.yaml",
			"the Pods of Isthmus on those nodes keep their share of new connections: %w", nodes.PodError)
	}
}

// checkNodeReadiness notes what would make the loss of a node last longer.
func (f *findings) checkNodeReadiness() {
	nodes := f.state.Nodes
	for _, deployment := range slices.Sorted(maps.Keys(nodes.SharedNodes)) {
		f.note(finding.ReplicasShareNode, f.Cluster, "spread them with `kubectl -n isthmus rollout restart deployment "+deployment+"`",
			"all replicas of %s run on the node %s, so its loss would stop failovers for more than a minute",
			deployment, nodes.SharedNodes[deployment])
	}
	if isWitnessRefused(nodes) {
		f.note(finding.NodeWitnessFailing, f.Cluster,
			"if the watcher lacks the permission for pods/log, rerun `isthmus connect`, upgrade the chart, "+
				"or apply deploy/base/rbac.yaml. Otherwise, make `kubectl -n isthmus logs daemonset/isthmus-agent -c agent` work",
			"only Kubernetes would notice a dead node, after about 50 s, because the API server cannot confirm it: %w", nodes.WitnessError)
	} else if nodes.WitnessError != nil {
		f.note(finding.NodeWitnessFailing, f.Cluster,
			"let the API server reach the kubelets on TCP port 10250, or set source.probeNodes to false",
			"a broken network between nodes would count as a dead node, because the API server does not reach a live one: %w",
			nodes.WitnessError)
	}
	if len(nodes.Unprobed) > 0 {
		f.note(finding.NodesNotProbed, f.Cluster,
			"let the watchers reach the agents on UDP port 53 and the kubelets on TCP port 10250, or set source.probeNodes to false",
			"only Kubernetes would notice the death of these nodes, after about 50 s: %s", finding.JoinFirst(nodes.Unprobed))
	}
}

// isWitnessRefused reports whether no node can be found dead, because the API server does not try to reach it.
func isWitnessRefused(health kube.NodeHealth) bool {
	return health.WitnessError != nil && !errors.Is(health.WitnessError, nodes.ErrUnreached)
}
