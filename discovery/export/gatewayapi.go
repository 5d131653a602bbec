package export

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// These are the kinds of gateway.networking.k8s.io (v1), reduced to the used fields. Unlike the upstream types, one type covers all route
// kinds.

// GatewayGroup is the API group of Gateways and routes.
const GatewayGroup = "gateway.networking.k8s.io"

// Gateway is where traffic enters the cluster. A ListenerSet has the same type: it adds listeners to the Gateway
// that its ParentRef names, and has no addresses.
type Gateway struct {
	metav1.ObjectMeta `json:"metadata"`

	Spec   GatewaySpec   `json:"spec"`
	Status GatewayStatus `json:"status"`
}

// GatewaySpec is the desired state of a Gateway.
type GatewaySpec struct {
	ParentRef ParentRef  `json:"parentRef"` // only of a ListenerSet
	Listeners []Listener `json:"listeners"`
}

// Listener is a port of a Gateway.
type Listener struct {
	Name     string `json:"name"`
	Hostname string `json:"hostname"` // "" matches any, "*." matches one or more labels
	Port     int32  `json:"port"`
	Protocol string `json:"protocol"`

	AllowedRoutes struct {
		Namespaces struct {
			From     string                `json:"from"` // All, Selector, None, or Same, which is the Gateway's own; "" is not known
			Selector *metav1.LabelSelector `json:"selector"`
		} `json:"namespaces"`
		Kinds []RouteKind `json:"kinds"` // none: all that its protocol can have
	} `json:"allowedRoutes"`
}

// allowsRoute reports whether a listener allows routes of a kind from a namespace, and whether that is certain. Of a Namespace's labels
// only its name is known.
func (l *Listener) allowsRoute(kind, from, gateway string) (allows, known bool) {
	if kinds := l.AllowedRoutes.Kinds; len(kinds) > 0 && !slices.Contains(kinds, RouteKind{Kind: kind}) {
		return false, true
	}
	switch allowed := &l.AllowedRoutes.Namespaces; allowed.From {
	case "All":
		return true, true
	case "Same":
		return from == gateway, true
	case "Selector":
		selector, err := metav1.LabelSelectorAsSelector(allowed.Selector)
		if err != nil {
			return false, true
		}
		requirements, _ := selector.Requirements()
		name := labels.Set{corev1.LabelMetadataName: from}
		known = true
		for _, r := range requirements {
			if r.Key() != corev1.LabelMetadataName {
				known = false
			} else if !r.Matches(name) {
				return false, true
			}
		}
		return true, known
	case "None":
		return false, true
	}
	return true, false
}

// GatewayStatus is the observed state of a Gateway.
type GatewayStatus struct {
	Addresses  []GatewayAddress `json:"addresses"`
	Conditions []Condition      `json:"conditions"`
	Listeners  []ListenerStatus `json:"listeners"`
}

// GatewayAddress is an address that a Gateway is reached by.
type GatewayAddress struct {
	Type  string `json:"type"` // IPAddress (also "") or Hostname; others have no meaning outside
	Value string `json:"value"`
}

// ListenerStatus is the observed state of a listener.
type ListenerStatus struct {
	Name           string      `json:"name"`
	AttachedRoutes int32       `json:"attachedRoutes"`
	SupportedKinds []RouteKind `json:"supportedKinds"`
	Conditions     []Condition `json:"conditions"`
}

// RouteKind names a kind of routes.
type RouteKind struct {
	Kind string `json:"kind"`
}

// Condition is metav1.Condition without its times.
type Condition struct {
	Type   string `json:"type"`
	Status string `json:"status"`
	Reason string `json:"reason"`
}

// Route is a route of any kind: all have parents, and rules with backends.
type Route struct {
	// Kind is HTTPRoute, GRPCRoute, TLSRoute, TCPRoute or UDPRoute.
	Kind              string `json:"kind"`
	metav1.ObjectMeta `json:"metadata"`

	Spec   RouteSpec   `json:"spec"`
	Status RouteStatus `json:"status"`
}

// RouteSpec is the desired state of a route.
type RouteSpec struct {
	ParentRefs []ParentRef `json:"parentRefs"`
	Hostnames  []string    `json:"hostnames"`
	Rules      []RouteRule `json:"rules"`
}

// RouteRule forwards matching requests to backends.
type RouteRule struct {
	Matches     []RouteMatch `json:"matches"` // none: all requests
	BackendRefs []BackendRef `json:"backendRefs"`
	Filters     []struct {
		RequestRedirect *struct {
			Hostname string `json:"hostname"` // "": that of the request
		} `json:"requestRedirect"`
	} `json:"filters"`
}

// RouteMatch selects requests.
type RouteMatch struct {
	Path *struct {
		Value string `json:"value"`
	} `json:"path"` // nil: all paths
	Method      any   `json:"method"` // of HTTPRoutes a text, of GRPCRoutes the names of a service and a method
	Headers     []any `json:"headers"`
	QueryParams []any `json:"queryParams"`
}

// matchesAllRequests reports whether the rule matches all requests that clients of a Service send. A match on a whole gRPC service counts.
func (r *RouteRule) matchesAllRequests() bool {
	return len(r.Matches) == 0 || slices.ContainsFunc(r.Matches, func(m RouteMatch) bool {
		method, grpc := m.Method.(map[string]any)
		return (m.Path == nil || matchesAllPaths(m.Path.Value)) && (m.Method == nil || grpc && method["method"] == nil) && len(m.Headers)+len(m.QueryParams) == 0
	})
}

// ParentRef is what a route or a ListenerSet attaches to.
type ParentRef struct {
	Group       *string `json:"group"` // nil: GatewayGroup
	Kind        *string `json:"kind"`  // nil: Gateway
	Namespace   *string `json:"namespace"`
	Name        string  `json:"name"`
	SectionName *string `json:"sectionName"`
	Port        *int32  `json:"port"`
}

// BackendRef is a backend of a rule.
type BackendRef struct {
	Group     *string `json:"group"` // nil: the core group
	Kind      *string `json:"kind"`  // nil: Service
	Namespace *string `json:"namespace"`
	Name      string  `json:"name"`
	Port      *int32  `json:"port"`
	Weight    *int32  `json:"weight"` // nil: 1
}

// RouteStatus is the observed state of a route.
type RouteStatus struct {
	Parents []RouteParentStatus `json:"parents"`
}

// RouteParentStatus is one controller's status for one parent.
type RouteParentStatus struct {
	ParentRef  ParentRef   `json:"parentRef"`
	Conditions []Condition `json:"conditions"`
}

// Object names an object of a namespace.
type Object struct{ Namespace, Name string }

func (o Object) String() string { return o.Namespace + "/" + o.Name }

func (r *Route) String() string { return r.Kind + " " + r.Namespace + "/" + r.Name }

// Parents are the Gateways and ListenerSets that the route names.
func (r *Route) Parents() []Object {
	var out []Object
	for i := range r.Spec.ParentRefs {
		if p := r.Spec.ParentRefs[i].In(r.Namespace); p.Kind != "" {
			out = append(out, p.Object)
		}
	}
	return out
}

// Parent is a Gateway or a ListenerSet.
type Parent struct {
	Kind string
	Object
}

func (p Parent) String() string { return p.Kind + " " + p.Object.String() }

// In returns what a reference of an object in that namespace names. It is empty for other kinds, such as a Service (a mesh).
func (ref *ParentRef) In(namespace string) Parent {
	kind := deref(ref.Kind, "Gateway")
	if deref(ref.Group, GatewayGroup) != GatewayGroup || kind != "Gateway" && kind != "ListenerSet" {
		return Parent{}
	}
	return Parent{kind, Object{deref(ref.Namespace, namespace), ref.Name}}
}

// Backends are the Services that the route names.
func (r *Route) Backends() []Object {
	var out []Object
	for _, rule := range r.Spec.Rules {
		for i := range rule.BackendRefs {
			if at, ok := r.backend(&rule.BackendRefs[i]); ok {
				out = append(out, at)
			}
		}
	}
	return out
}

// backend is the Service that a reference sends traffic to; false when it is of another kind or gets none.
func (r *Route) backend(ref *BackendRef) (Object, bool) {
	isService := deref(ref.Group, "") == "" && deref(ref.Kind, "Service") == "Service"
	return Object{deref(ref.Namespace, r.Namespace), ref.Name}, isService && deref(ref.Weight, 1) != 0
}

// The values of Condition.Status that change behavior. The API server creates Gateways with Unknown, which stays if no controller writes
// it.
const (
	isTrue  = string(metav1.ConditionTrue)
	isFalse = string(metav1.ConditionFalse)
)

// findCondition returns the condition of a type, empty if it is not there.
func findCondition(conditions []Condition, kind string) Condition {
	if i := slices.IndexFunc(conditions, func(c Condition) bool { return c.Type == kind }); i >= 0 {
		return conditions[i]
	}
	return Condition{}
}

// deref returns *p, or fallback if p is nil.
func deref[T any](p *T, fallback T) T {
	if p == nil {
		return fallback
	}
	return *p
}
