package finding

// This file has the codes that only `isthmus status` shows. docs/http-api.md lists them in the same groups.

// Services.
const (
	ServiceUnavailable    Code = "ServiceUnavailable"
	ServiceDormant        Code = "ServiceDormant" // unavailable, but perhaps on purpose
	ServiceFailedOver     Code = "ServiceFailedOver"
	ConnectionsLeftBehind Code = "ConnectionsLeftBehind"
	PortsUnreachable      Code = "PortsUnreachable"
	PortsMissing          Code = "PortsMissing"    // remote clusters have more ports
	IPFamilyMissing       Code = "IPFamilyMissing" // a selected cluster lacks a working IP family
)

// Requests.
const (
	RequestsFail   Code = "RequestsFail"
	TrafficShifted Code = "TrafficShifted"
	ServiceFull    Code = "ServiceFull"
)

// Published hosts.
const (
	HostUnavailable          Code = "HostUnavailable"
	HostFailedOver           Code = "HostFailedOver"
	HostStandbyDown          Code = "HostStandbyDown"
	HostBackendIdle          Code = "HostBackendIdle"
	HostCertificateInvalid   Code = "HostCertificateInvalid"
	HostCertificateUntrusted Code = "HostCertificateUntrusted" // the watcher does not know its CA
	HostCheckShared          Code = "HostCheckShared"          // a cluster has too many hosts
	HostAddressDown          Code = "HostAddressDown"          // its cluster has other addresses
	HostNotAdmitted          Code = "HostNotAdmitted"          // no remote cluster has reached a local address
	HostOverridden           Code = "HostOverridden"           // by a static record
	HostRefused              Code = "HostRefused"              // a remote record, by the local rules
)

// Certificates.
const (
	CertificateExpired  Code = "CertificateExpired"
	CertificateExpiring Code = "CertificateExpiring"
	CertificateRevoked  Code = "CertificateRevoked"
	RevocationsActive   Code = "RevocationsActive"
	WeakRootCA          Code = "WeakRootCA"
)

// Cluster DNS.
const (
	NoAgents              Code = "NoAgents"
	AgentsStale           Code = "AgentsStale" // they reach no watcher
	ClusterDNSUnreachable Code = "ClusterDNSUnreachable"
	NamesNotFound         Code = "NamesNotFound"
	StaleDNSCache         Code = "StaleDNSCache"
	DNSAnswersCached      Code = "DNSAnswersCached"
)

// The workloads of Isthmus. The CLI adds these.
const (
	PodsRefused       Code = "PodsRefused"
	PodsUnschedulable Code = "PodsUnschedulable"
)

// This watcher.
const (
	APIServerUnreachable Code = "APIServerUnreachable"
	AddressPending       Code = "AddressPending"
	NoAddress            Code = "NoAddress" // no public address after five minutes
	InboundBlocked       Code = "InboundBlocked"
	NotReady             Code = "NotReady"
	TableLost            Code = "TableLost"
	ConfigInvalid        Code = "ConfigInvalid"
	NotPublishing        Code = "NotPublishing" // the leader cannot send the cluster's records
	NoPublisher          Code = "NoPublisher"   // no watcher sends them
	StateNotSaved        Code = "StateNotSaved"
)

// Nodes.
const (
	NodeUnreachable    Code = "NodeUnreachable"
	SeveralRegions     Code = "SeveralRegions"
	PodsNotWithdrawn   Code = "PodsNotWithdrawn" // those of Isthmus on an unreachable node
	NodesNotProbed     Code = "NodesNotProbed"
	ReplicasShareNode  Code = "ReplicasShareNode"
	NodeWitnessFailing Code = "NodeWitnessFailing" // the agents' logs cannot be read
)

// Remote clusters.
const (
	SuccessorWaiting           Code = "SuccessorWaiting" // a second cluster waits for the local name
	QuotaExceeded              Code = "QuotaExceeded"    // some of its exports are left out
	ClusterAbsent              Code = "ClusterAbsent"    // connected, but has sent no records
	SeedUnreachable            Code = "SeedUnreachable"
	RemoteAPIServerUnreachable Code = "RemoteAPIServerUnreachable"
)

// Paths.
const (
	TunnelUnreachable    Code = "TunnelUnreachable"
	GatewayUnreachable   Code = "GatewayUnreachable"
	RelayedPathDown      Code = "RelayedPathDown"      // health checks through a relay fail
	EndpointsUnreachable Code = "EndpointsUnreachable" // on a shared network
	PodsStopped          Code = "PodsStopped"          // the shared network is lost, or a new policy shuts the watcher out
	ChecksLimited        Code = "ChecksLimited"        // health checks take turns, or omit ports
	FailoverHeld         Code = "FailoverHeld"         // priorities or a failover delay keep a cluster without heartbeats
	ServiceUnconfirmed   Code = "ServiceUnconfirmed"   // its clusters send no heartbeat, no check gets a reply, and none can take over
)

// Standbys.
const (
	ServersUnreachable Code = "ServersUnreachable" // the tunnel cannot connect to a local export's ready servers; a problem if clients fail
)

// Drains.
const (
	ClusterDrained        Code = "ClusterDrained"
	OnlyInDrainedClusters Code = "OnlyInDrainedClusters"
	DrainNotFollowed      Code = "DrainNotFollowed" // by ordinary names
)

// Addresses.
const (
	AddressConflict Code = "AddressConflict" // a remote gateway's address is in use locally
	SharedAddress   Code = "SharedAddress"   // both clusters use it as a gateway
	NetworkOverlap  Code = "NetworkOverlap"
)

// Importing Services.
const (
	ImportProblem     Code = "ImportProblem"
	ImportWarning     Code = "ImportWarning"
	ServedRemotely    Code = "ServedRemotely"
	NoStandby         Code = "NoStandby"
	ImportUnavailable Code = "ImportUnavailable" // perhaps on purpose
)

// VirtualServices and DestinationRules.
const (
	RuleProblem    Code = "RuleProblem"
	WeightsIgnored Code = "WeightsIgnored"
)

// Managed objects.
const (
	ObjectsOutdated         Code = "ObjectsOutdated"
	ServiceImportsForbidden Code = "ServiceImportsForbidden"
	VirtualIPLimit          Code = "VirtualIPLimit"
	VirtualIPsDisabled      Code = "VirtualIPsDisabled"
)

// Local exports.
const (
	ServersDown       Code = "ServersDown"
	GatewaySetProblem Code = "GatewaySetProblem"
)

// Tunnel.
const (
	TunnelNotReady       Code = "TunnelNotReady"
	TunnelReportsRefused Code = "TunnelReportsRefused" // its Pods refuse this watcher
	TunnelPodUnreachable Code = "TunnelPodUnreachable" // a ready one does not respond
	TunnelTableOutdated  Code = "TunnelTableOutdated"  // a Pod gets no updates
	PortInUse            Code = "PortInUse"
	NoTunnelForClients   Code = "NoTunnelForClients"
	NoRemoteTunnel       Code = "NoRemoteTunnel"
)

// Encryption.
const (
	PlaintextExport     Code = "PlaintextExport"
	PlaintextFailover   Code = "PlaintextFailover"   // a tunnelled name also uses plaintext gateways
	PlaintextExcluded   Code = "PlaintextExcluded"   // such gateways are excluded
	NetworkUnrestricted Code = "NetworkUnrestricted" // any cluster can claim the local network
)

// Client rules.
const (
	AuditMode            Code = "AuditMode"
	UnknownClientCluster Code = "UnknownClientCluster"
	PodIdentityDisabled  Code = "PodIdentityDisabled"
	PodListStale         Code = "PodListStale"
)

// Clients in the last minute.
const (
	ClientIdentityStale   Code = "ClientIdentityStale" // refused because of an outdated list of Pods
	ClientUnidentified    Code = "ClientUnidentified"  // refused for lack of an identity otherwise
	ClientIdentityDelayed Code = "ClientIdentityDelayed"
)
