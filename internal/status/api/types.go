// Package api has the JSON types of the watcher's HTTP API, and the client that the CLI uses to query it.
package api

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/internal/status/impact"
	"github.com/isthmus-dns/isthmus/routing/answer"
	"github.com/isthmus-dns/isthmus/routing/serving"
	"github.com/isthmus-dns/isthmus/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/tunnel/report"
)

// MaxLimit is the largest page that a client may request.
const MaxLimit = 10_000

// About is what does not change while a watcher runs.
type About struct {
	Version    string    `json:"version"`
	Clusterset string    `json:"clusterset"`
	Cluster    string    `json:"cluster"`
	Watcher    string    `json:"watcher"` // its member name
	Started    time.Time `json:"started"`
	// Zone is the first DNS zone that the watcher knows of.
	Zone string `json:"-"`
	// Names are the watcher's host names.
	Names []string `json:"-"`
}

// Member is a watcher in the pool.
type Member struct {
	Name    string `json:"name"` // "<watcher>.<cluster>"
	Cluster string `json:"cluster"`
	Address string `json:"address"` // host:port; empty between a private cluster and its relay
	Self    bool   `json:"self,omitempty"`
}

// Status is the response of /api/v1/status.
type Status struct {
	About
	Leading bool `json:"leading"`
	Ready   bool `json:"ready"`
	// HeldBy is the sibling that keeps serving because this watcher cannot reach a relay.
	HeldBy string `json:"heldBy,omitempty"`
	// Problem is why the watcher does not publish although it should.
	Problem string `json:"problem,omitempty"`
	// NameTaken is set if that is because another cluster has the name.
	NameTaken bool `json:"nameTaken,omitempty"`
	// Waiting are clusters that were known before the table was lost and have not been seen since. Unknown names get
	// SERVFAIL meanwhile.
	Waiting  []string  `json:"waiting,omitempty"`
	Config   Config    `json:"config"`
	Clusters []Cluster `json:"clusters"` // by name
	Members  []Member  `json:"members"`  // by name
	// Certificate is absent without TLS.
	Certificate *Certificate `json:"certificate,omitempty"`
	// Revoked lists the revocations: "CLUSTER issuedBefore=TIME" or "CLUSTER serial=HEX".
	Revoked []string `json:"revoked,omitempty"`
	// Reachable reports whether remote clusters can connect to this one; absent while that is not known, and in a private cluster.
	Reachable *bool `json:"reachable,omitempty"`
	// DNS is absent while the watcher is not ready.
	DNS *DNS `json:"dns,omitempty"`
	// Problems are sorted by severity; empty if the clusterset is healthy.
	Problems []Problem `json:"problems"`
	// Notes are informational and need no action now.
	Notes []Problem `json:"notes,omitempty"`
	// Unavailable are the services that no cluster can serve, and FailedOver those that are not served where they would be. Both are limited.
	Unavailable     []impact.Service `json:"unavailable,omitempty"`
	MoreUnavailable int              `json:"moreUnavailable,omitempty"`
	FailedOver      []impact.Service `json:"failedOver,omitempty"`
	// LeftBehind are the open connections to remote clusters that get no new ones. It is limited too.
	LeftBehind []LeftBehind `json:"leftBehind,omitempty"`
	// Hosts is the number of published hosts.
	Hosts int `json:"hosts,omitempty"`
	// Summary is the most severe problem, or else the number of clusters and those that are not up.
	Summary string `json:"summary"`
}

// DNS says whether lookups work for local clients.
type DNS struct {
	// Agents are the ready Pods of the agents' DaemonSet. Without one, they are this watcher's subscribers, except tunnels.
	Agents int `json:"agents"`
	// Served are the names of services that some cluster serves, and Unserved the others.
	Served   int `json:"served"`
	Unserved int `json:"unserved"`
}

// SummarizeProblems returns the first problem and the number of other causes, or "" if there is none.
func (s *Status) SummarizeProblems() string {
	causes := 0
	for _, p := range s.Problems {
		if !p.Consequence {
			causes++
		}
	}

	switch causes {
	case 0:
		return ""
	case 1:
		return s.Problems[0].Text
	case 2:
		return s.Problems[0].Text + ", and 1 more problem"
	}
	return fmt.Sprintf("%s, and %d more problems", s.Problems[0].Text, causes-1)
}

// LeftBehind counts the connections to a service that have stayed in a cluster after a failback or a drain.
type LeftBehind struct {
	Service     string `json:"service"`
	Cluster     string `json:"cluster"`
	Connections uint64 `json:"connections"`
}

// RemedyLeftBehind says how to move such connections.
const RemedyLeftBehind = "restart their clients, or set closeAfter for the service under routing.services in watcher.yaml. " +
	"Until then, the clients of a stateful service use two copies of it"

// Silent returns the time since a cluster's last heartbeat, or since startup if there was none.
func (s *Status) Silent(c *Cluster) time.Duration {
	if c.AgeSeconds == nil {
		return time.Since(s.Started)
	}
	return time.Duration(*c.AgeSeconds) * time.Second
}

// Problem is something that is wrong, and what to do about it.
type Problem struct {
	// Code is stable, unlike the texts.
	Code finding.Code `json:"code,omitempty"`
	// Cluster is the affected cluster.
	Cluster string `json:"cluster"`
	Text    string `json:"text"`
	Remedy  string `json:"remedy"`
	// Consequence reports that this problem follows from the nearest one above it without the flag, whose remedy it repeats.
	Consequence bool `json:"consequence,omitempty"`
}

// Certificate says until when a certificate is valid.
type Certificate struct {
	NotAfter time.Time `json:"notAfter"`
	// RenewBy is when it is overdue for renewal.
	RenewBy time.Time `json:"renewBy"`
}

// Config describes the active configuration.
type Config struct {
	// Loaded is when it was read.
	Loaded time.Time `json:"loaded"`
	// Errors are those of the current file, with file and line. If there are any, an older version is active.
	Errors []string `json:"errors,omitempty"`
	// Restart are changed fields that take effect with a restart.
	Restart []string `json:"restart,omitempty"`
	// Routing and Health are human-readable summaries.
	Routing string `json:"routing"`
	Health  string `json:"health"`
}

// Cluster is a cluster of the table.
type Cluster struct {
	Name     string `json:"name"`
	UID      string `json:"uid"`
	Instance string `json:"instance,omitempty"` // tells apart clusters that declare the same uid
	Network  string `json:"network,omitempty"`
	Locality string `json:"locality,omitempty"`
	// Version is that of the watcher that publishes. Stored data: the records of early builds have none.
	Version string `json:"version,omitempty"`
	// Features are what the cluster supports.
	Features []string `json:"features,omitempty"`
	// Via are the relays of a private cluster, and Relay reports that it is one.
	Via   []string `json:"via,omitempty"`
	Relay bool     `json:"relay,omitempty"`
	// Path is the relay through which the local tunnel reaches it now, with the round-trip time of both legs.
	Path *Path `json:"path,omitempty"`
	// Drained reports that its traffic is routed to other clusters where possible.
	Drained bool `json:"drained,omitempty"`
	// CloseAt is when the connections that were open before are closed, if it is drained with --close-after.
	CloseAt time.Time `json:"closeAt,omitzero"`
	Epoch   uint64    `json:"epoch"`
	Seq     uint64    `json:"seq"`
	// AgeSeconds is the time since the cluster was last seen; absent if it was not seen since startup.
	AgeSeconds *int64 `json:"ageSeconds,omitempty"`
	// DelaySeconds is the time from publishing the cluster's last change until it was in the table; absent if none has
	// come since this watcher started.
	DelaySeconds float64 `json:"delaySeconds,omitempty"`
	Services     int     `json:"services"`
	Gateways     int     `json:"gateways"` // in its sets, and up to 1,024 of its services; not the tunnel
	// Checked has the health of these gateways. It is absent for the local cluster and for one without gateways.
	Checked *Checked `json:"checked,omitempty"`
	// State is one of the constants below, and Reason says why it is not up.
	State  string `json:"state,omitempty"`
	Reason string `json:"reason,omitempty"`
}

// The states of a cluster, as the local one sees it.
const (
	Local       = "local"
	Up          = "up"
	Unconfirmed = "unconfirmed" // its Pods get traffic, although the watcher cannot reach them
	Degraded    = "degraded"    // some of its paths fail
	Unreachable = "unreachable" // all of them fail, or it sends no heartbeats
)

// Path is a working path through a relay.
type Path struct {
	Relay      string  `json:"relay"`
	RTTSeconds float64 `json:"rttSeconds,omitempty"`
}

// Checked counts the gateways of a cluster by health.
type Checked struct {
	Up      int `json:"up"`
	Down    int `json:"down"`
	Unknown int `json:"unknown"` // clients are sent to them, too
	// RTTSeconds is the round-trip time to the nearest one that is up; absent if none was
	// measured.
	RTTSeconds float64 `json:"rttSeconds,omitempty"`
}

// Checks is the response of /api/v1/gateways.
type Checks struct {
	Gateways []Check      `json:"gateways"` // by cluster, host name, address and port
	Verdicts []VerdictRow `json:"verdicts,omitempty"`
}

// VerdictRow is the health of a whole path to a remote cluster, where the checks of single gateways do not show it.
type VerdictRow struct {
	Cluster string `json:"cluster"`
	// Path is a kind of gateway with an IP family, such as loadbalancer/IPv4, or endpoints, or unchecked for all that have no check.
	Path string `json:"path"`
	// Namespace is set if the verdict applies only to that one, or with "-" only to gateway sets.
	Namespace string `json:"namespace,omitempty"`
	Status    string `json:"status"` // up, down or unknown
	Evidence  string `json:"evidence"`
}

// Check is the health of one address of a remote gateway.
type Check struct {
	Cluster string         `json:"cluster"`
	Host    string         `json:"host,omitempty"` // the name that resolved to the address
	Address netip.AddrPort `json:"address"`        // empty with Via
	Via     string         `json:"via,omitempty"`  // the relay, which may be the cluster itself
	Check   string         `json:"check"`          // tcp, tls or http
	Status  string         `json:"status"`         // up, down or unknown
	// Since is when this watcher learned the status; absent while unknown.
	Since      *time.Time `json:"since,omitempty"`
	RTTSeconds float64    `json:"rttSeconds,omitempty"`
	// Error says why the last check failed, or why a healthy address is not used.
	Error string `json:"error,omitempty"`
}

// Services is the response of /api/v1/services: one page, sorted by namespace and name.
type Services struct {
	Services []Service `json:"services"`
	// Next continues after this page, as the parameter "after"; empty on the
	// last one.
	Next string `json:"next,omitempty"`
}

// Service is a name with the clusters that export it.
type Service struct {
	Namespace string     `json:"namespace"`
	Name      string     `json:"name"`
	Clusters  []Exported `json:"clusters"` // by name
	// More is how many further clusters have it, if the client has limited them.
	More int `json:"more,omitempty"`
}

// Exported is a service in one cluster.
type Exported struct {
	Cluster    string       `json:"cluster"`
	Kind       string       `json:"kind"` // clusterip, headless or external
	Ready      uint32       `json:"ready"`
	Total      uint32       `json:"total"`
	Weight     uint32       `json:"weight"`
	Drained    bool         `json:"drained,omitempty"` // the service here, or the whole cluster
	ClusterIPs []netip.Addr `json:"clusterIPs,omitempty"`
	Ports      []Port       `json:"ports,omitempty"`
	Gateways   []Gateway    `json:"gateways,omitempty"`
	Via        []string     `json:"via,omitempty"` // the relays of a private cluster, whose tunnel has no address
	Aliases    []string     `json:"aliases,omitempty"`
	Clients    []string     `json:"clients,omitempty"` // the rules for who may use it; absent: all
	Audit      bool         `json:"audit,omitempty"`   // the rules are not enforced
	// Encrypted reports whether Isthmus encrypts the path between clusters; absent if there is no path.
	Encrypted *bool `json:"encrypted,omitempty"`
	// Problem is why remote clients cannot reach the service, with the remedy; absent if they can.
	Problem string `json:"problem,omitempty"`
	// Obstacle is set if it fails for local clients, although it has ready endpoints and a path.
	Obstacle serving.Obstacle `json:"obstacle,omitempty"`
}

// Port is a service port; Gateway is its port at the gateway, 0 if the
// gateway or the service's own port decides. NoGateway means that the service's
// gateways do not forward it.
type Port struct {
	Name      string `json:"name,omitempty"`
	Protocol  string `json:"protocol"`
	Port      uint16 `json:"port"`
	Gateway   uint16 `json:"gateway,omitempty"`
	NoGateway bool   `json:"noGateway,omitempty"`
}

// Gateway is an address at which remote clusters reach a service.
type Gateway struct {
	Addresses []netip.Addr `json:"addresses,omitempty"`
	Hostname  string       `json:"hostname,omitempty"`
	Port      uint16       `json:"port,omitempty"`
	Kind      string       `json:"kind"`
}

// Calls is the response of /api/v1/calls: the connections through the cluster's tunnel.
type Calls struct {
	// NoTunnel reports that the cluster has no tunnel, or no ready Pod of it. Nothing is counted then.
	NoTunnel bool `json:"noTunnel,omitempty"`
	// Since is the start of the tunnel's newest process, if it is known. Earlier connections may be missing.
	Since time.Time `json:"since,omitzero"`

	Calls []report.Traffic `json:"calls"` // most connections first
	More  int              `json:"more,omitempty"`
	// Unasked are the tunnel Pods that did not respond or refused the watcher, with the error. Their connections are not counted.
	Unasked map[string]string `json:"unasked,omitempty"`
	// Clients are the access decisions by service and client, and MoreClients how many rows the limit has cut off.
	Clients     []accesslog.UsageRow `json:"clients,omitempty"`
	MoreClients int                  `json:"moreClients,omitempty"`
	// Suggested has for each local service the value of isthmus.dev/clients that allows the clients that were admitted.
	Suggested map[string][]string `json:"suggested,omitempty"`
}

// Topology is the response of /api/v1/topology: the clusters, and the traffic through the local tunnel. It does not scan the
// table, so it can be polled.
type Topology struct {
	Clusterset string `json:"clusterset"`
	Cluster    string `json:"cluster"`
	Zone       string `json:"zone"`
	Clusters   []Node `json:"clusters"`
	// Total, Open, History, Busiest and Clients are limited to the requested service and cluster.
	Total       report.Rates         `json:"total"`
	Open        uint64               `json:"open"`
	History     []report.Rates       `json:"history"` // oldest first
	StepSeconds float64              `json:"stepSeconds"`
	Busiest     []ServiceRates       `json:"busiest,omitempty"`
	Clients     []accesslog.UsageRow `json:"clients,omitempty"` // the most recent ones
	Unasked     map[string]string    `json:"unasked,omitempty"` // as in Calls
	// ClientsHidden reports that Clients is empty because only port-forwards may read it.
	ClientsHidden bool `json:"clientsHidden,omitempty"`
	// Imports are the local Services that import the requested service, or else those that their own Pods do not serve or that
	// have no standby.
	Imports []answer.Import `json:"imports,omitempty"`
}

// Node is a cluster as the local one sees it. Its traffic is limited to the requested service.
type Node struct {
	Name     string `json:"name"`
	Locality string `json:"locality,omitempty"`
	Version  string `json:"version,omitempty"`
	Services int    `json:"services"`
	State    string `json:"state"`            // such as Up or Degraded
	Reason   string `json:"reason,omitempty"` // why it is not up
	Drained  bool   `json:"drained,omitempty"`
	Private  bool   `json:"private,omitempty"`
	Relay    bool   `json:"relay,omitempty"`
	// Encrypted reports that both clusters have a tunnel, and Via is its relay. Plaintext reports that the tunnel has forwarded
	// connections to one of its gateways, or that some of its exports bypass the tunnel.
	Encrypted  bool    `json:"encrypted,omitempty"`
	Via        string  `json:"via,omitempty"`
	Plaintext  bool    `json:"plaintext,omitempty"`
	RTTSeconds float64 `json:"rttSeconds,omitempty"`
	// Out is the traffic of local clients to it, and In that of its clients to local services.
	Out     report.Rates `json:"out,omitzero"`
	In      report.Rates `json:"in,omitzero"`
	Open    uint64       `json:"open,omitempty"`
	Ejected []string     `json:"ejected,omitempty"` // services
}

// ServiceRates is the traffic of one service.
type ServiceRates struct {
	Service string `json:"service"`
	report.Rates
	History []float64 `json:"history"` // of the connections
}
