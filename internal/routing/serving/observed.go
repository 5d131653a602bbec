package serving

import (
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
)

// MoveKind says why a tunnel Pod takes traffic from a cluster that the records call usable.
type MoveKind string

// The kinds of moves. The values are in the tunnel's reports.
const (
	Ejection MoveKind = "ejection" // all traffic, after a run of failures
	Shift    MoveKind = "shift"    // a share of the requests, because another cluster fails fewer
	Overflow MoveKind = "overflow" // the requests beyond its isthmus.dev/max-requests
)

// Move is traffic to a TCP port that one tunnel Pod currently keeps from a cluster.
type Move struct {
	Kind    MoveKind      `json:"kind"`
	Service discovery.Key `json:"service"`
	Subset  string        `json:"subset,omitempty"`
	Port    uint16        `json:"port"`
	From    string        `json:"from"`
	// Obstacle is only set for an ejection.
	Obstacle Obstacle `json:"obstacle,omitempty"`
	// FailureRate is the share of the requests that fail in that cluster. It is zero for a port that is routed per connection.
	FailureRate float64 `json:"failureRate,omitempty"`

	// The other fields are not set for an ejection. To are the other clusters that get requests.
	To    []string  `json:"to,omitempty"`
	Since time.Time `json:"since,omitzero"`
	// Requests are those per second to all clusters, and Overflow those that find the cluster full.
	Requests float64 `json:"requests,omitempty"`
	Overflow float64 `json:"overflow,omitempty"`
}

// BlockedPort is a TCP port of a local export that remote clusters have tried, and whose ready servers accept no connection from
// a tunnel Pod.
type BlockedPort struct {
	Service discovery.Key `json:"service"`
	Port    uint16        `json:"port"`
	// Obstacle is Refusing or Silent. A NetworkPolicy can cause either, depending on the network plugin.
	Obstacle Obstacle `json:"obstacle"`
	// Cluster is the remote one that has tried last.
	Cluster string `json:"cluster"`
	// HasClients reports that clients have lately failed, as opposed to probes.
	HasClients bool `json:"hasClients,omitempty"`
}

// BlockedRemedy is the remedy for a BlockedPort of the local cluster.
const BlockedRemedy = "let the NetworkPolicies of its namespace admit the Pods of isthmus-tunnel, " +
	"and check that its Pods listen on the Service's target port"
