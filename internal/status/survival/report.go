// Package survival answers whether a name would survive the loss of the cluster that serves it: `isthmus failover check`.
//
// A [Plan] has the rankings of package serving for each port and route of a name, now and after that loss. Its caller has the tunnel
// run the plan's probes, and the plan then judges their results, and those of the watcher's health checks. Forecasts and remedies
// follow the [installation.Installation]. The package does no I/O.
package survival

import (
	"slices"

	"github.com/isthmus-dns/isthmus/routing/serving"
)

// Result is the outcome of a check. The values are in the API.
type Result string

// The results, from the best to the worst.
const (
	OK        Result = "ok"
	Warning   Result = "warning"   // it would survive, but something deserves attention
	NotTested Result = "notTested" // nothing is known against it, and nothing has shown that it works
	Fails     Result = "fails"
)

// Worst returns the worse of two results.
func Worst(a, b Result) Result {
	order := []Result{OK, Warning, NotTested, Fails}
	return order[max(slices.Index(order, a), slices.Index(order, b))]
}

// Page is the response of /api/v1/failover.
type Page struct {
	Cluster string `json:"cluster"` // whose clients the names were checked for
	Names   []Name `json:"names"`
	// Services counts those on this page, and Remaining those after it. A service has up to two names.
	Services  int `json:"services"`
	Remaining int `json:"remaining"`
	// Next continues after this page, as the parameter "after"; empty on the last one.
	Next string `json:"next,omitempty"`
	// Routed confirms the parameter "routed".
	Routed bool `json:"routed,omitempty"`
}

// Name is the result for one name.
type Name struct {
	Name string `json:"name"` // NAME.NAMESPACE.svc for an ordinary name, and otherwise NAME.NAMESPACE.ZONE
	// Service is NAME.NAMESPACE, and Import reports that the name is that Service's ordinary one.
	Service string `json:"service"`
	Import  bool   `json:"import,omitempty"`
	Result  Result `json:"result"`
	// Lost are the clusters whose loss was assumed.
	Lost     []string `json:"lost,omitempty"`
	ServedBy []string `json:"servedBy,omitempty"`
	// Standby are the clusters that could take over all its ports and routes. If no single one could, but each port and route has
	// one, it has all of these. With weights, they may be in ServedBy too.
	Standby []string `json:"standby,omitempty"`
	// Clients are those that the client rules were checked for.
	Clients  []string  `json:"clients,omitempty"`
	Findings []Finding `json:"findings,omitempty"`
	Backends []Backend `json:"backends,omitempty"`
	// KeptBy says why a drain of the lost clusters would leave traffic there. It is absent if all would move.
	KeptBy Keeper `json:"keptBy,omitempty"`
	// Faults is absent unless one name was asked for.
	Faults []Fault `json:"faults,omitempty"`
}

// Keeper is what keeps traffic in a drained cluster.
type Keeper string

// The keepers.
const (
	KeptByOwnPods       Keeper = "ownPods"       // an ordinary name stays on its ready Pods
	KeptByRule          Keeper = "rule"          // a VirtualService names only that cluster
	KeptByNoAlternative Keeper = "noAlternative" // no other cluster can serve
	// KeptUnlessHidden is KeptByNoAlternative for a service whose other exports isthmus.dev/clients may hide from the watcher.
	KeptUnlessHidden Keeper = "unlessHidden"
)

// CodeLocalRules is the code of the warning that routing a Service would apply its client rules to local clients.
const CodeLocalRules = "localRules"

// Finding is a reason why a name is not OK.
type Finding struct {
	Result Result `json:"result"`
	// Code is stable: an obstacle such as "denied", or "noStandby", "notServed", "capacity", "importProblem", "notTested",
	// "gatewayPort", "gatewayAddress", "podsStopped", "unnoticed", or one of the preflight.
	Code    string `json:"code"`
	Cluster string `json:"cluster,omitempty"`
	Text    string `json:"text"`
	Remedy  string `json:"remedy,omitempty"`
}

// Backend is the result for one port of a service in one cluster.
type Backend struct {
	Service string `json:"service"`
	Subset  string `json:"subset,omitempty"`
	Cluster string `json:"cluster"`
	Port    string `json:"port,omitempty"` // such as 80/tcp
	Ready   uint32 `json:"ready"`
	// Serves reports that it gets traffic now.
	Serves   bool             `json:"serves"`
	Result   Result           `json:"result"`
	Obstacle serving.Obstacle `json:"obstacle,omitempty"`
	Text     string           `json:"text"`
}

// Fault says whether a name survives one kind of fault in the cluster that serves it.
type Fault struct {
	Code     string `json:"code"` // stable
	Fault    string `json:"fault"`
	Survives bool   `json:"survives"`
	// Unknown reports that this watcher cannot tell. Survives is false then.
	Unknown bool `json:"unknown,omitempty"`
	// Note has the remedy for a "no" or an "unknown", and the limits of a "yes".
	Note string `json:"note,omitempty"`
}
