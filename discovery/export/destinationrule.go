package export

import (
	"cmp"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// DestinationRule has the fields of Istio's DestinationRule that distribute a host's traffic among localities, or eject outliers.
type DestinationRule struct {
	metav1.ObjectMeta `json:"metadata"`

	Spec struct {
		Host             string            `json:"host"`
		WorkloadSelector *WorkloadSelector `json:"workloadSelector"` // of clients
		TrafficPolicy    struct {
			LoadBalancer struct {
				LocalityLbSetting *LocalityLbSetting `json:"localityLbSetting"`
			} `json:"loadBalancer"`
		} `json:"trafficPolicy"`
	} `json:"spec"`

	outliers *outlierDetection // of the traffic policy. The type of Spec is released, and cannot grow
}

// outlierDetection has Istio's fields that apply to TCP.
type outlierDetection struct {
	Errors           uint32  `json:"consecutiveErrors"` // deprecated
	ServerErrors     *uint32 `json:"consecutive5xxErrors"`
	GatewayErrors    uint32  `json:"consecutiveGatewayErrors"`
	Split            bool    `json:"splitExternalLocalOriginErrors"`
	LocalFailures    *uint32 `json:"consecutiveLocalOriginFailures"`
	BaseEjectionTime string  `json:"baseEjectionTime"`
	MaxEjected       int32   `json:"maxEjectionPercent"`
	MinHealthy       int32   `json:"minHealthPercent"`

	invalid error // a field has another type
}

// UnmarshalJSON implements json.Unmarshaler.
func (r *DestinationRule) UnmarshalJSON(text []byte) error {
	type fields DestinationRule
	var more struct {
		Spec struct {
			TrafficPolicy struct {
				OutlierDetection *outlierDetection `json:"outlierDetection"`
			} `json:"trafficPolicy"`
		} `json:"spec"`
	}
	if err := json.Unmarshal(text, &more); err != nil { // the rest of the rule still applies
		more.Spec.TrafficPolicy.OutlierDetection = &outlierDetection{invalid: err}
	}
	err := json.Unmarshal(text, (*fields)(r))
	r.outliers = more.Spec.TrafficPolicy.OutlierDetection
	return err
}

// hasSettings reports whether the rule has any field that is used.
func (r *DestinationRule) hasSettings() bool {
	return r.Spec.TrafficPolicy.LoadBalancer.LocalityLbSetting != nil || r.outliers != nil
}

// LocalityLbSetting is Istio's. It has one of the three lists.
type LocalityLbSetting struct {
	Enabled    *bool `json:"enabled"` // nil: true
	Distribute []struct {
		From string           `json:"from"`
		To   map[string]int64 `json:"to"`
	} `json:"distribute"`
	Failover []struct {
		From string `json:"from"`
		To   string `json:"to"`
	} `json:"failover"`
	FailoverPriority []string `json:"failoverPriority"`
}

// RoutingRule is the routing that a DestinationRule sets for a service, for clients in the local cluster.
type RoutingRule struct {
	locality.Override
	By string // names the object
}

// match returns the services that the rule applies to, in the form of locality.Override: one, or with "*." all of a namespace. It is empty
// if the rule is not about an Isthmus service name.
func (r *DestinationRule) match(o *Options) (namespace, match string) {
	if !r.hasSettings() {
		return "", ""
	}
	host, all := strings.CutPrefix(r.Spec.Host, "*.")
	if all {
		host = "x." + host
	}
	at, ok := (&Options{Zones: o.allZones()}).parseServiceHost(host)
	switch {
	case !ok:
		return "", ""
	case all:
		return at.Namespace, at.Namespace + "/*"
	}
	return at.Namespace, at.String()
}

// Bound drops the spec of a DestinationRule that is not about an Isthmus service name, which is true of most.
func (r *DestinationRule) Bound(o *Options) {
	if _, match := r.match(o); match == "" {
		r.Spec.Host, r.Spec.WorkloadSelector, r.Spec.TrafficPolicy.LoadBalancer.LocalityLbSetting, r.outliers = "", nil, nil, nil
	}
}

// RoutingRules returns the rules by precedence: those for a single service first, then the older ones. Of several for the same services
// only the first is used. onFindings receives the problems and notes of each DestinationRule.
func RoutingRules(rules []*DestinationRule, o *Options, onFindings func(r *DestinationRule, problems, notes []string)) []RoutingRule {
	rules = slices.SortedFunc(slices.Values(rules), func(x, y *DestinationRule) int {
		return cmp.Or(trueFirst(!strings.HasPrefix(x.Spec.Host, "*"), !strings.HasPrefix(y.Spec.Host, "*")),
			x.CreationTimestamp.Time.Compare(y.CreationTimestamp.Time), strings.Compare(x.Namespace, y.Namespace), strings.Compare(x.Name, y.Name))
	})
	var out []RoutingRule
	for _, r := range rules {
		var owner report
		namespace, match := r.match(o)
		first := slices.IndexFunc(out, func(x RoutingRule) bool { return x.Match == match })
		switch {
		case match == "" || r.DeletionTimestamp != nil || !r.hasSettings():
		case namespace != r.Namespace: // or a tenant could redirect the clients of another
			owner.note("not used: rules for names of namespace %s must be in that namespace", namespace)
		case r.Spec.WorkloadSelector != nil:
			owner.note("not used: it has a workloadSelector, and DNS can't distinguish clients")
		case first >= 0:
			owner.problem("not used: %s is older and for the same host", out[first].By)
		default:
			rule := RoutingRule{locality.Override{Match: match}, "DestinationRule " + r.Namespace + "/" + r.Name}
			r.Spec.TrafficPolicy.LoadBalancer.LocalityLbSetting.convert(&rule.Rules, &owner)
			rule.Outliers = r.outliers.convert(&owner)
			for _, invalid := range (&locality.Routing{Services: []locality.Override{rule.Override}}).Validate() {
				path := strings.SplitN(invalid.Path, ".", 3) // the first two segments locate the rule in watcher.yaml
				owner.problem("not used: %s: %s", path[len(path)-1], invalid.Text)
			}
			if len(owner.problems) == 0 && (rule.Distribute != nil || rule.Failover != nil || rule.Outliers != nil) {
				out = append(out, rule)
			}
		}
		onFindings(r, finding.Texts(owner.problems), finding.Texts(owner.notes))
	}
	return out
}

// convert adds the setting to rules.
func (s *LocalityLbSetting) convert(rules *locality.Rules, owner *report) {
	if s == nil {
		return
	}
	if !deref(s.Enabled, true) { // no locality preference
		rules.Distribute = []locality.Distribute{{From: "*", To: map[string]uint32{"*": 100}}}
		return
	}
	for _, d := range s.Distribute {
		to := map[string]uint32{}
		for where, weight := range d.To {
			to[where] = uint32(min(max(weight, 0), 101)) // Validate rejects 101, like any weight above 100
		}
		rules.Distribute = append(rules.Distribute, locality.Distribute{From: d.From, To: to})
	}
	for _, f := range s.Failover {
		rules.Failover = append(rules.Failover, locality.Failover{From: f.From, To: []string{f.To}})
	}
	if len(s.FailoverPriority) > 0 {
		owner.note("failoverPriority is not used: failover follows zone and region, or the failover list")
	}
}

// Istio's defaults of an outlierDetection.
const istioFailures, istioEjection = 5, 30 * time.Second

// convert returns the tunnel's settings. A failed TCP connection counts for each of Istio's thresholds, so the lowest that is
// enabled applies.
func (o *outlierDetection) convert(owner *report) *locality.Outliers {
	if o == nil {
		return nil
	}
	if wrongType, ok := errors.AsType[*json.UnmarshalTypeError](o.invalid); ok {
		owner.note("outlierDetection is not used: %s is %.40s, want %s", wrongType.Field, wrongType.Value, wrongType.Type.Kind())
		return nil
	}
	serverErrors := deref(o.ServerErrors, cmp.Or(o.Errors, istioFailures))
	thresholds := []uint32{serverErrors, o.GatewayErrors}
	if o.Split {
		thresholds = []uint32{deref(o.LocalFailures, istioFailures)}
	}
	switch {
	case o.Split && deref(o.LocalFailures, 1) == 0:
		owner.note("consecutiveLocalOriginFailures: 0 disables ejection here, while Istio then uses %d", istioFailures)
	case !o.Split && o.ServerErrors == nil && o.Errors > 0:
		owner.note("consecutiveErrors applies here, while Istio ignores it: write consecutive5xxErrors")
	case o.Errors > 0:
		owner.note("consecutiveErrors is not used: remove it")
	case !o.Split && o.LocalFailures != nil:
		owner.note("consecutiveLocalOriginFailures is not used: set splitExternalLocalOriginErrors")
	}
	out := &locality.Outliers{Failures: new(0), Ejection: istioEjection}
	if enabled := slices.DeleteFunc(thresholds, func(n uint32) bool { return n == 0 }); len(enabled) > 0 {
		lowest := slices.Min(enabled)
		out.Failures = new(int(lowest))
		out.Tolerates = tolerated(serverErrors, o.GatewayErrors)
		// Gateway errors are 5xx too, so a higher threshold for them is never reached.
		gatewayErrors := o.GatewayErrors
		if serverErrors != 0 {
			gatewayErrors = min(gatewayErrors, serverErrors)
		}
		if cmp.Or(serverErrors, lowest) != lowest || cmp.Or(gatewayErrors, lowest) != lowest {
			owner.note("its thresholds differ, and %d applies to all failures: give them the same number", lowest)
		}
	}
	if o.BaseEjectionTime != "" {
		d, err := time.ParseDuration(o.BaseEjectionTime)
		if err != nil || d <= 0 {
			owner.note("outlierDetection is not used: baseEjectionTime %.80q is not a duration: write one like 30s", o.BaseEjectionTime)
			return nil
		}
		if out.Ejection = min(d, locality.MaxEjection); d > locality.MaxEjection {
			owner.note("baseEjectionTime is limited to %s", locality.MaxEjection)
		}
	}
	if o.MaxEjected%100 != 0 || o.MinHealthy != 0 {
		owner.note("maxEjectionPercent and minHealthPercent are not used: an ejected cluster is still tried after all others")
	}
	return out
}

// tolerated returns the error responses that count for neither of two thresholds.
func tolerated(serverErrors, gatewayErrors uint32) locality.Tolerated {
	switch {
	case serverErrors > 0:
		return ""
	case gatewayErrors > 0:
		return locality.TolerateServerErrors
	}
	return locality.TolerateResponses
}
