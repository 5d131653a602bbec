// Package report has what a tunnel process tells its watchers, the client that fetches it from a Pod, and
// the sums and rates that watchers make of it.
//
// It does not know how the tunnel finds these facts, or what follows from them. Package tunnel serves them, and
// internal/status/collector reads them. Keep the routes and fields: watchers and Pods of another version use them during an upgrade.
package report

import (
	"regexp"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/routing/outlier"
	"github.com/isthmus-dns/isthmus/routing/serving"
	"github.com/isthmus-dns/isthmus/tunnel/accesslog"
)

// Route is the path of a report on a tunnel Pod's HTTP port, with the type of its rows.
type Route[Row any] string

// The routes.
const (
	Calls        Route[Traffic]             = "/calls"
	Clients      Route[accesslog.UsageRow]  = "/clients"
	IdentityGaps Route[IdentityGap]         = "/identity-gaps"
	Faults       Route[Fault]               = "/faults"
	Results      Route[Result]              = "/results"
	Moves        Route[serving.Move]        = "/moves"
	BlockedPorts Route[serving.BlockedPort] = "/blocked-ports"
)

// Fault is a TCP port of a service whose servers fail, although the table calls them ready, or else a cluster that the tunnel
// cannot connect to.
type Fault struct {
	Service string `json:"service"`
	Subset  string `json:"subset,omitempty"`
	Port    uint16 `json:"port"`
	Cluster string `json:"cluster,omitempty"` // "": all
	Refuses bool   `json:"refuses,omitempty"` // as opposed to replying with errors, or not at all
	// ByTunnel reports that the refusals are those of that cluster's tunnel, which has not tried its servers.
	ByTunnel bool `json:"byTunnel,omitempty"`
	// Disconnected reports that no link to the cluster has worked for a while. Such a fault has no Service.
	Disconnected bool `json:"disconnected,omitempty"`
}

// Result is what the requests to a port of a service have lately got from one cluster, through one tunnel Pod.
type Result struct {
	Service string `json:"service"`
	Subset  string `json:"subset,omitempty"`
	Port    uint16 `json:"port"`
	Cluster string `json:"cluster"` // "" for requests that no cluster could take
	outlier.Result
}

// IsPlausible reports whether a result's names can be printed, its numbers summed, and its times compared.
func (r *Result) IsPlausible() bool {
	const maxRate = 1e9
	isName := reportedName.MatchString
	isRate := func(n float64) bool { return n >= 0 && n <= maxRate }
	isShare := func(n float64) bool { return n >= 0 && n <= 1.001 } // with rounding errors

	hasNames := r.Service != "" && isName(r.Service) && isName(r.Subset) && isName(r.Cluster)
	hasRates := isRate(r.Requests) && isRate(r.Errors) && isRate(r.Overflow) && isRate(r.Shed)
	hasShares := isShare(r.FailureRate) && isShare(r.Shifted) && isShare(r.Returning)
	return hasNames && hasRates && hasShares && !r.At.IsZero()
}

// reportedName matches printable ASCII of at most the length of a DNS name.
var reportedName = regexp.MustCompile(`^[!-~]{0,253}$`)

// IdentityGap says that clients of a cluster have lately waited for their identity, or were refused for lack of one.
type IdentityGap struct {
	Cluster string `json:"cluster"` // of the clients
	Cause   string `json:"cause"`   // as in access.Client.Unidentified
	Refused bool   `json:"refused,omitempty"`
	Service string `json:"service"` // of the last connection
	// Starting is NAMESPACE/NAME of the starting Pod that has caused the last wait, if any. Only the clients' cluster knows it.
	Starting string `json:"starting,omitempty"`
}

const (
	// MaxProbes bounds one call.
	MaxProbes = 2000
	// ProbesTimeout bounds its duration, which must fit into the write timeouts of two HTTP servers.
	ProbesTimeout = 22 * time.Second
)

// Probe asks whether a cluster's servers accept connections on a TCP port.
type Probe struct {
	Service discovery.Key `json:"service"`
	Subset  string        `json:"subset,omitempty"`
	Cluster string        `json:"cluster"`
	Port    uint16        `json:"port"`
}

// ProbeResult is the answer to a Probe.
type ProbeResult struct {
	Probe
	Tested   bool             `json:"tested"`
	Obstacle serving.Obstacle `json:"obstacle,omitempty"`
	// Checked reports that the Service's health check has run too.
	Checked bool `json:"checked,omitempty"`
	// Detail says more about the obstacle, or why it was not tested.
	Detail string `json:"detail,omitempty"`
}
