package export

import (
	"cmp"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/order"
)

// This file converts Istio DestinationRules into Isthmus's routing rules, which say how local clients choose among the
// clusters of a service. Only rules for Isthmus's names count, such as web.shop.global or *.shop.global. outliers.go
// converts their outlier detection.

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
			OutlierDetection *outlierDetection `json:"outlierDetection"`
		} `json:"trafficPolicy"`
	} `json:"spec"`
}

// LocalityLbSetting is Istio's setting for load balancing by locality. It has one of the three lists.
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
	By string // the rule's origin, such as "DestinationRule shop/web"
}

// RoutingRules converts DestinationRules, and returns the results by precedence: rules for a single service first, then
// older rules. Of several rules for the same services, only the first is used. onFindings receives the problems and notes
// of each DestinationRule.
func RoutingRules(rules []*DestinationRule, o *Options, onFindings func(r *DestinationRule, problems, notes []string)) []RoutingRule {
	var converted []RoutingRule
	for _, rule := range slices.SortedFunc(slices.Values(rules), comparePrecedence) {
		var r report
		match, isRelevant := rule.match(o)
		namespace, _, _ := strings.Cut(match, "/")
		earlier := slices.IndexFunc(converted, func(other RoutingRule) bool { return other.Match == match })

		switch {
		case !isRelevant || rule.DeletionTimestamp != nil: // ignored without a finding
		case namespace != rule.Namespace: // a tenant must not redirect the clients of another tenant's service
			r.note("not used: rules for names of namespace %s must be in that namespace", namespace)
		case rule.Spec.WorkloadSelector != nil:
			r.note("not used: it has a workloadSelector, and DNS can't distinguish clients")
		case earlier >= 0:
			r.problem("not used: %s is older and for the same host", converted[earlier].By)
		default:
			if result, ok := rule.convert(match, &r); ok {
				converted = append(converted, result)
			}
		}
		onFindings(rule, finding.Texts(r.problems), finding.Texts(r.notes))
	}
	return converted
}

// comparePrecedence puts rules for a single service before wildcards, and older rules before newer ones.
func comparePrecedence(x, y *DestinationRule) int {
	return cmp.Or(
		order.TrueFirst(!strings.HasPrefix(x.Spec.Host, "*"), !strings.HasPrefix(y.Spec.Host, "*")),
		x.CreationTimestamp.Time.Compare(y.CreationTimestamp.Time),
		strings.Compare(x.Namespace, y.Namespace),
		strings.Compare(x.Name, y.Name),
	)
}

// match returns the services that the rule applies to, as NAMESPACE/NAME or NAMESPACE/*. isRelevant is false if the
// rule has no setting that is used, or is not about an Isthmus service name.
func (r *DestinationRule) match(o *Options) (match string, isRelevant bool) {
	if policy := r.Spec.TrafficPolicy; policy.LoadBalancer.LocalityLbSetting == nil && policy.OutlierDetection == nil {
		return "", false
	}

	host, isWildcard := strings.CutPrefix(r.Spec.Host, "*.")
	if isWildcard {
		host = "x." + host // any valid name makes the host parse
	}

	withClustersetZone := &Options{Zones: o.allZones()} // a rule may also be for NAME.NAMESPACE.svc.clusterset.local
	service, ok := withClustersetZone.parseServiceHost(host)
	switch {
	case !ok:
		return "", false
	case isWildcard:
		return service.Namespace + "/*", true
	}
	return service.String(), true
}

// convert returns the routing rule for the services in match. ok is false if the rule is invalid or has no effect.
func (r *DestinationRule) convert(match string, found *report) (rule RoutingRule, ok bool) {
	rule = RoutingRule{Override: locality.Override{Match: match}, By: "DestinationRule " + r.Namespace + "/" + r.Name}
	r.Spec.TrafficPolicy.LoadBalancer.LocalityLbSetting.addTo(&rule.Rules, found)
	rule.Outliers = r.Spec.TrafficPolicy.OutlierDetection.convert(found)

	// Validate the rule as if it were in Isthmus's own configuration. Drop the first two segments of an error's path, which
	// would locate the rule there.
	routing := &locality.Routing{Services: []locality.Override{rule.Override}}
	for _, invalid := range routing.Validate() {
		segments := strings.SplitN(invalid.Path, ".", 3)
		found.problem("not used: %s: %s", segments[len(segments)-1], invalid.Text)
	}

	hasEffect := rule.Distribute != nil || rule.Failover != nil || rule.Outliers != nil
	return rule, hasEffect && len(found.problems) == 0
}

// addTo converts the setting, which may be nil, and adds it to rules.
func (s *LocalityLbSetting) addTo(rules *locality.Rules, r *report) {
	if s == nil {
		return
	}
	if !ptr.Deref(s.Enabled, true) { // no locality preference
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
		r.note("failoverPriority is not used: failover follows zone and region, or the failover list")
	}
}
