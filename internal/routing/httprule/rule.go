// Package httprule has the rules that route single HTTP requests: matches, weighted destinations, timeouts and retries.
//
// Package istio makes them from VirtualServices, and watchers send them to their tunnels. The package does no I/O, and does not
// know which clusters are up.
package httprule

import (
	"net/http"
	"slices"
	"strings"
	"time"
)

// Host has the rules for one name of a service. The first that matches applies.
type Host struct {
	Service string // NAME.NAMESPACE
	Alias   string `json:",omitempty"` // the only host name that the rules are for
	By      string // the object that has them
	Rules   []Rule
}

// Rule routes the requests that match. The zero value leaves all to the usual routing.
type Rule struct {
	Name    string
	Matches []Match       `json:",omitempty"` // any of them; none: all requests
	Route   []Destination `json:",omitempty"`
	Timeout time.Duration `json:",omitempty"` // until the end of the response
	Retries Retries       `json:",omitzero"`
}

// Match has conditions that must all hold.
type Match []Condition

// The fields of a Condition that are no headers, named as in HTTP/2.
const (
	FieldPath   = ":path" // without the query
	FieldMethod = ":method"
	FieldTarget = ":target" // the path with the query
)

// FieldHost is the header Host, or :authority.
const FieldHost = "Host"

// Condition requires that a field is present and matches a pattern.
type Condition struct {
	Field   string
	Pattern *Pattern
}

// Destination gets a share of a rule's requests. With weight 0 it is a standby: package istio omits those that are none.
type Destination struct {
	Service string `json:"service,omitempty"` // "": the requested one
	// Cluster and Region limit it to some clusters. The usual routing chooses among those.
	Cluster string `json:"cluster,omitempty"`
	Region  string `json:"region,omitempty"`
	// Local prefers the local cluster: remote ones get requests only while no destination of the route can serve.
	Local bool `json:"local,omitempty"`
	// Subset limits it to the Pods that each cluster publishes under that name, unless AllPods says that it is made of whole clusters.
	Subset  string `json:"subset,omitempty"`
	AllPods bool   `json:"allPods,omitempty"`
	Port    uint16 `json:"port,omitempty"` // 0: the requested one
	Weight  uint32 `json:"weight,omitempty"`
}

// Selects reports whether Cluster and Region allow a cluster.
func (d Destination) Selects(cluster, region string) bool {
	hasCluster := d.Cluster == "" || d.Cluster == cluster
	hasRegion := d.Region == "" || d.Region == region
	return hasCluster && hasRegion
}

// Retries says when a request is repeated although a server may have processed it.
type Retries struct {
	Attempts      int           // after the first one
	PerTryTimeout time.Duration `json:",omitempty"` // until the response's header
	NoResponse    bool          `json:",omitempty"` // after a reset or PerTryTimeout
	ServerErrors  bool          `json:",omitempty"` // any 5xx
	Statuses      []int         `json:",omitempty"`
	GRPCCodes     []string      `json:",omitempty"`
}

// Covers reports whether a response asks for a retry.
func (r *Retries) Covers(res *http.Response) bool {
	isServerError := r.ServerErrors && res.StatusCode >= http.StatusInternalServerError
	return isServerError || slices.Contains(r.Statuses, res.StatusCode) || slices.Contains(r.GRPCCodes, res.Header.Get("Grpc-Status"))
}

func (m Match) matches(r *http.Request, steps *int) bool {
	for _, c := range m {
		values := r.Header[c.Field]
		switch c.Field {
		case FieldPath:
			values = []string{r.URL.EscapedPath()}
		case FieldMethod:
			values = []string{r.Method}
		case FieldTarget:
			values = []string{r.URL.RequestURI()}
		case FieldHost:
			values = []string{r.Host}
		}
		if len(values) == 0 || c.Pattern == nil || !c.Pattern.matches(strings.Join(values, ","), steps) {
			return false
		}
	}
	return true
}

var usualRouting = []Destination{{Weight: 1}}

// Destinations returns the rule's destinations, at least one.
func (r *Rule) Destinations() []Destination {
	if len(r.Route) == 0 {
		return usualRouting
	}
	return r.Route
}

// Set has the rules of all services. It is immutable, and may be nil.
type Set map[string][]Host

// HasRules reports whether any name of a service has a rule.
func (s Set) HasRules(service string) bool {
	return slices.ContainsFunc(s[service], func(h Host) bool { return len(h.Rules) > 0 })
}

var noRule Rule

// TooCostly is the result of Find if the request is too long for the regular expressions. Refuse it: any rule might be the right one.
var TooCostly = &Rule{Name: "none: the request is too long for the regular expressions"}

// Find returns the rule for a request to a service, and the object that has it. If there is none, that is the zero Rule and "".
func (s Set) Find(service string, r *http.Request) (_ *Rule, by string) {
	hosts, steps := s[service], maxSteps
	name, _, _ := strings.Cut(r.Host, ":")
	for _, alias := range [...]string{strings.TrimSuffix(name, "."), ""} {
		i := slices.IndexFunc(hosts, func(h Host) bool { return strings.EqualFold(h.Alias, alias) })
		for j := 0; i >= 0 && j < len(hosts[i].Rules); j++ {
			rule := &hosts[i].Rules[j]
			applies := len(rule.Matches) == 0 || slices.ContainsFunc(rule.Matches, func(m Match) bool { return m.matches(r, &steps) })
			if steps < 0 {
				return TooCostly, hosts[i].By
			}
			if applies {
				return rule, hosts[i].By
			}
		}
	}
	return &noRule, ""
}
