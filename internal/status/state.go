package status

import (
	"net/netip"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/discovery/istio"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/pathhealth"
	"github.com/isthmus-dns/isthmus/discovery/pods"
	"github.com/isthmus-dns/isthmus/discovery/policy"
	"github.com/isthmus-dns/isthmus/failover"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/internal/status/collector"
	"github.com/isthmus-dns/isthmus/internal/status/impact"
	"github.com/isthmus-dns/isthmus/publish/steer"
	"github.com/isthmus-dns/isthmus/routing/answer"
	"github.com/isthmus-dns/isthmus/routing/probe"
	"github.com/isthmus-dns/isthmus/routing/serving"
)

// State is what a watcher knows at one moment.
type State struct {
	Table   *discovery.Table
	Members []api.Member
	Leading bool // it publishes its cluster's part
	Ready   bool // the table can be served to agents
	// HeldBy is the sibling that keeps serving because this watcher cannot reach a relay; "" otherwise.
	HeldBy string
	// Problem is why this watcher was elected and does not publish; nil otherwise.
	Problem error
	// NotSaved is why the state directory cannot be written, with the remedy; nil otherwise.
	NotSaved error
	// Waiting are remote clusters that were known before the table was lost, and have not been seen since.
	Waiting []string
	Config  api.Config
	// Checks are the health check results for remote gateways.
	Checks *probe.Snapshot
	// Tunnels are the metrics addresses of the ready tunnel Pods. Nil without Kubernetes.
	Tunnels []netip.AddrPort
	// Tunnel is what the local tunnel has last reported, and Reports fetches what must be current.
	Tunnel  collector.Snapshot
	Reports *collector.Collector
	// Decider and Viewer are for local clients. Without them, no service is judged.
	Decider *answer.Decider
	Viewer  *discovery.Viewer
	// RevokedClusters are those in Revoked.
	RevokedClusters map[string]bool
	// Pods says whether local clients can be identified, and KeepIdentities for how long after the list's confirmation.
	Pods           pods.State
	KeepIdentities time.Duration
	// TakenPorts are the services without a virtual IP, because another process of this machine listens on that port.
	TakenPorts map[discovery.Key]uint16
	// Agents is how many DNS agents there are: see clusterdns.Census. It is nil until the watcher is ready, and has read its cluster.
	Agents *int
	// DNS, Seeds, Transport and Replica are the findings of the checks of the cluster DNS and the agents, the gossip pool (for the
	// seeds in gossip.join), the transport and the replica.
	DNS, Seeds, Transport, Replica []finding.Finding
	// OverQuota returns the finding of a cluster whose export of a service is left out, or nil. It may be nil.
	OverQuota func(discovery.Key) error
	// Reached reports that remote clusters can connect to the local one, and Unreachable is set if they cannot.
	Reached     bool
	Unreachable *replica.Failure
	// Absent are imported clusters that are connected but missing from the table, and since when.
	Absent map[string]time.Time
	// NoAddress is why the watcher does not know its public address, and NoAddressSince since when.
	NoAddress      error
	NoAddressSince time.Time
	Certificate    *api.Certificate // nil without TLS
	// Revoked lists the revocations, and OwnRevoked says which of them covers this watcher's certificate.
	Revoked    []string
	OwnRevoked error
	// WeakRoots are the trusted CAs that should be replaced because of their keys.
	WeakRoots []trust.WeakRoot
	// Nodes says what is known about dead nodes.
	Nodes kube.NodeHealth
	// APIDownFor returns how long a remote cluster has said that its API server is unreachable, or 0. It may be nil.
	APIDownFor func(cluster string) time.Duration
	// Outdated are the services whose managed objects differ from the desired state.
	Outdated []kube.Outdated
	// Troubles are the problems of local exports by namespace/name, except missing gateways. The key "" has those of
	// the gateway sets.
	Troubles map[string][]finding.Finding
	// Notes are the harmless findings, with the same keys.
	Notes map[string][]finding.Finding
	// Conflicts are remote gateway addresses that are in use in the local cluster, sorted by cluster.
	Conflicts []discovery.Conflict
	// RoutedBy names the object that has the routing rule of a service, "" if watcher.yaml has it or none. It may be nil.
	RoutedBy func(discovery.Key) string
	// RuleUses say how far each routing object applies.
	RuleUses []*istio.Use
	// Routing is that of watcher.yaml, and Site decides which of its rules can have an effect.
	Routing policy.Routing
	Site    policy.Site
	// Gaps finds ports that clients miss in some clusters. It walks over the whole table. Nil finds none.
	Gaps func() []answer.Gap
	// NoVirtualIP is how many services have no virtual IP because of import.maxVirtualIPs.
	NoVirtualIP int
	// VirtualCuts has the services whose virtual IPs lack some ports.
	VirtualCuts map[discovery.Key][]finding.Cut
	// UsableVirtualIPs are those that DNS may return. They need a Decider.
	UsableVirtualIPs map[discovery.Key][]netip.Addr
	// Imports are the Services with isthmus.dev/import, by name.
	Imports []failover.Status
	// NoImports reports that the watcher may not create the ServiceImports that `mcs` asks for.
	NoImports bool
	// VirtualIPs says which clients of this cluster are sent to virtual IPs.
	VirtualIPs discovery.VirtualIPs
	// Hosts is the watcher's own decision for published hosts. It is nil until a zone is listed.
	Hosts *steer.State
	// RequireTunnel is security.requireTunnel.
	RequireTunnel bool
	// NetworkListed reports that import.networks names the clusters that may claim the local cluster's network.
	NetworkListed bool
	// Installed is what the watcher knows of the installation. Reports read the method installation, which completes it.
	Installed serving.Installation
	// Servers returns what the Service of a local service says about them, and their health checks. Nil means that all are Pods.
	Servers func(discovery.Key) (serving.Servers, []probe.Result)
	// Exposes reports that gateways are created for Services that have none, and MayExpose that they could be.
	Exposes, MayExpose bool

	// Heard returns when a cluster was last seen, with a monotonic reading. ok is false if it was not seen since startup.
	Heard func(cluster string) (at time.Time, ok bool)
	// Delays are the propagation delays of each remote cluster's last change.
	Delays map[string]time.Duration
	// Silent returns the time since a remote cluster's last heartbeat, or since it appeared if there was none.
	Silent func(cluster string) time.Duration

	// impact is set by the server.
	impact impact.Report
	// fakeVerdict replaces Checks.Verdict in tests, so that they need not produce each verdict with a prober.
	fakeVerdict func(cluster string) (*pathhealth.ClusterVerdict, pathhealth.Coverage)
}

// installation returns what the local cluster can do.
func (s *State) installation() serving.Installation {
	i := s.Installed
	i.ProbesNodes = s.Nodes.Probed > 1 && len(s.Nodes.Unprobed) == 0 && !isWitnessRefused(s.Nodes)
	i.SharesNode = len(s.Nodes.SharedNodes) > 0
	i.ListsPods = s.Tunnels != nil && !s.Pods.Disabled
	return i
}

// Explain returns a routing decision as [answer.Decider] does, with its errors.
type Explain func(answer.Question) (*answer.Explanation, error)
