// Package export builds the record of a Service that remote clusters see.
//
// The input is the Service and its related Kubernetes objects, or an Istio ServiceEntry. The output is the record, findings for the owner,
// and the objects that `expose` has to create. The package does not know where objects come from, what time it is, or who reads the record.
// Equal input gives an equal record, so the two watchers of a cluster agree.
//
// Start at [Build]. A new annotation is an entry of `annotations`, and a new source of gateways is one of `gatewaySources`.
//
// Objects are read, never kept or changed. Their content is untrusted: an invalid value becomes a Problem, never a panic.
package export

import (
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export/internal/size"
	"github.com/isthmus-dns/isthmus/internal/pkg/rollout"
)

// Options are the cluster's export settings.
type Options struct {
	// All exports every Service (`export: all`) except default/kubernetes,
	// ExternalName Services, and those that opt out with isthmus.dev/export: "false".
	All bool
	// NodeAddresses is which addresses of nodes are gateways: AddressesExternal, AddressesInternal, or "" for external ones where a
	// node has any, else internal ones.
	NodeAddresses string
	// SharesNetwork reports that the cluster names a network. Clusters on that network reach its Pods, so ClusterIP services whose Pods
	// listen on the Service's ports also carry their endpoints.
	SharesNetwork bool
	// PodCIDRs and ServiceCIDRs are refused as gateway addresses: they are unreachable from outside the cluster's network.
	PodCIDRs, ServiceCIDRs []netip.Prefix
	// Zones are where hosts of Ingresses, routes and ServiceEntries are names of
	// services, lower case and without dots around them; none is [DefaultZone].
	Zones []string
	// AllowLoopback admits 127.0.0.0/8 and ::1, for demonstrations and tests whose clusters all live on one machine.
	AllowLoopback bool
	// Expose is what is created for Services without a gateway.
	Expose Expose
	// Folder reports that the objects come from a manifest directory, where no controller adds cluster IPs, EndpointSlices or gateways.
	Folder bool
	// RequireTunnel exports every service through the tunnel, unless isthmus.dev/gateway names another gateway.
	RequireTunnel bool
	// IsolateNamespaces confines each namespace but TrustedNamespaces to its own names and Pods.
	IsolateNamespaces bool
	TrustedNamespaces []string
	// DefaultClients is who may use a Service without AnnotationClients: ClientsAll or "", ClientsNamespace or ClientsNone.
	DefaultClients string
	// AuditClients is whose rules are only logged: ClientsNone or "", ClientsDefault or ClientsAll.
	AuditClients string
	// CheckLocalClients also applies lists of clusters to the local clients that come through the tunnel.
	CheckLocalClients bool
	// Protected describes an address that no endpoint may have, such as "a Pod of the tunnel", and returns "" for others. If it is nil, the
	// cluster's addresses are unknown: none is protected, and no note says what IsolateNamespaces would refuse.
	Protected func(netip.Addr) string
	// NotPod returns why an address can't be that of a Pod with its own network, else "". It may be nil.
	NotPod func(netip.Addr) string
	// IsTunnel reports whether a Pod of the local tunnel has an address. It may be nil.
	IsTunnel func(netip.Addr) bool
}

// The values of Options.NodeAddresses, those of corev1.NodeAddressType.
const (
	AddressesExternal = "External"
	AddressesInternal = "Internal"
)

// Export is a ServiceExport of any version, reduced to what matters here.
type Export struct {
	Namespace, Name     string
	CreatedAt           time.Time
	Labels, Annotations map[string]string // those that it exports
	Metadata            metav1.ObjectMeta // its own; only labels and annotations are read
}

// Input is the input of Build.
type Input struct {
	Service *corev1.Service
	Slices  []*discoveryv1.EndpointSlice   // of that Service, in any order
	Export  *Export                        // nil: none
	Nodes   func(name string) *corev1.Node // nil result: unknown node; nil func: no nodes known

	// BackendIP is the ClusterIP of a routed Service's backend, whose slices are among Slices. It may be invalid.
	BackendIP netip.Addr

	// Unschedulable counts the Pods that a Service selects and that fit on no node. They are in no slice, and count as unready
	// endpoints. Nil: none are known.
	Unschedulable func(*corev1.Service) int

	// Ingresses and Routes are those that may point to the Service, in any order. Unrelated ones are ignored. Ingresses must have been
	// truncated by BoundIngress.
	Ingresses []*networkingv1.Ingress
	Routes    []*Route
	// Gateway and ListenerSet find the parents of routes, nil if there is none; a nil func knows none.
	Gateway, ListenerSet func(Object) *Gateway

	// Balancers returns the load balancers with an address. Their target ports are numbers. Nil: none are known.
	Balancers func(address string) []*corev1.Service

	// Second is the Service that was created for this one because of Opts.Expose, with the name [CreatedName]; nil: none.
	Second *corev1.Service
	// CommonFamily is the IP family that the cluster shares with the others, if its Services get another one by default.
	CommonFamily corev1.IPFamily
	// RoutesFor returns the routes for a host name. Nil: none are known.
	RoutesFor func(host string) []*Route
	// NodeNames returns those of all nodes. Nil: none are known.
	NodeNames func() []string
	// Rollout returns the nodes to publish for a Service's node ports: see [rollout.Nodes.Next]. Nil: the chosen ones.
	Rollout func(service Object, chosen []string, isServing map[string]bool) rollout.Nodes

	// Down reports whether an endpoint has failed its health check. It is called for each endpoint that is to be checked. Nil: health
	// checks are disabled.
	Down func(discovery.EndpointCheck) bool

	// Subsets are those of the Service's DestinationRules. PodLabels returns the labels of an endpoint's Pod. Nil: none are known.
	Subsets   []SubsetSelector
	PodLabels func(netip.Addr) map[string]string

	// Cluster is the local cluster's record, from which Result.Access is derived; nil: Access stays empty.
	Cluster *discovery.Cluster

	// Hold is called for a Service with Result.Awaits. It may put back the gateways that the Service had
	// before its objects lost their addresses. Nil: they are not held.
	Hold func(*discovery.Service)
	// Published returns the record that the cluster has published for a service, or nil. An invalid AnnotationMaxRequests keeps its
	// value. Nil: none is known.
	Published func(discovery.Key) *discovery.Service

	Opts Options
}

// lookup calls one of the functions of an input. A nil function finds nothing.
func lookup[K, V any](find func(K) V, key K) (found V) {
	if find != nil {
		found = find(key)
	}
	return found
}

// Result is the output of Build.
type Result struct {
	// Service is the record; nil means "not exported" and Reason says why.
	Service *discovery.Service
	// Reason is one of the Reason constants; "" when Service is set.
	Reason string
	// Awaits reports that an object should give the Service gateways, but its status has no address
	// at the moment. Otherwise, missing gateways were removed on purpose.
	Awaits bool
	// Access is how clients in remote clusters reach the Service.
	Access discovery.Access
	// Problems need action: clients are affected, or the configuration is invalid. Notes are informational. Both are a few short messages
	// in a fixed order.
	Problems, Notes []string
	// Members are all endpoints of a headless Service if they don't fit into its record; else nil.
	Members []discovery.Endpoint
	// Create has the objects that Opts.Expose wants for the Service.
	Create []Created

	report report // Problems and Notes, typed
}

// serviceState has the objects of a Service and the values parsed from them. It is complete before gateway sources get it, and they don't
// change it.
type serviceState struct {
	Input
	entry     *entryBuilder                // the ServiceEntry that the Service is made of; nil: it is in the cluster
	misplaced map[string]bool              // annotations that are misspelt or in the wrong place
	keyword   string                       // of AnnotationGateway; "": none
	allSlices []*discoveryv1.EndpointSlice // Slices, and those that are marked as a remote cluster's
	kind      discovery.Kind
	ips       []netip.Addr // the Service's own
	hosts     []string     // host names that remote clients use for the Service
	endpoints []endpoint
	ports     []port
}

// Build returns the record of a Service, or why it is not exported.
func Build(in Input) Result {
	if in.Service == nil {
		return Result{Reason: ReasonNoService}
	}
	if createdFor(in.Service) != "" {
		return Result{Reason: ReasonCreated}
	}
	if s := in.Second; s != nil && (s.DeletionTimestamp != nil || createdFor(s) != in.Service.Namespace+"/"+in.Service.Name) {
		in.Second = nil
	}
	f := &serviceState{Input: in, allSlices: slices.DeleteFunc(slices.Clone(in.Slices), func(s *discoveryv1.EndpointSlice) bool { return s == nil })}
	f.Slices, f.Routes = localSlices(in.Service, in.Slices), f.allowedRoutes()
	return build(f, &report{})
}

// build parses an exported Service, finds its gateways, and reports what is missing.
func build(in *serviceState, r *report) Result {
	in.misplaced, in.keyword = in.misplacedKeys(r), parseKeyword(in.Service.Annotations[AnnotationGateway])
	if reason := in.notExportedReason(r); reason != "" {
		return r.addTo(Result{Reason: reason})
	}
	if reason := in.refuseEndpoints(r); reason != "" { // before any of them is checked
		return report{problems: r.problems}.addTo(Result{Reason: reason})
	}
	out := in.readService(r)
	found := in.findGateways()
	found.writeRecord(out, in.ports)
	r.merge(&found.report)
	if found.refused != "" {
		return report{problems: r.problems}.addTo(Result{Reason: found.refused})
	}
	if found.hasPath() {
		warnUnenforced(out, r)
	}
	unserved := in.diagnoseNoEndpoints(out, r)
	awaits := found.pending || found.missing
	if awaits && in.Hold != nil {
		in.Hold(out)
		out.Tunnel = out.Tunnel && len(out.Gateways) == 0
	}
	if reason := fitRecord(out, r); reason != "" {
		return r.addTo(Result{Reason: reason})
	}
	in.addSubsets(out, r)
	in.translatePorts(out, r)
	access := in.describeAccess(out, &found)
	if len(out.Gateways) > 0 || out.GatewaySet != "" || out.Tunnel || in.Cluster != nil && access.Problem == "" {
		r.notes.add(r.skipped...) // clients have another path
	} else {
		r.problems.add(r.skipped...)
	}
	if unserved.Problem != "" && in.Cluster != nil {
		access = unserved
	}
	return r.addTo(Result{Service: out, Awaits: awaits, Access: access, Create: found.create, Members: overflowMembers(out, in.endpoints)})
}

// readService completes the serviceState and returns the record, still without gateways and ports.
func (in *serviceState) readService(r *report) *discovery.Service {
	svc := in.Service
	if svc.Namespace == "dns" && svc.Name == "ns" {
		r.problem("ns.dns is the zone's own name server, so this name never resolves to the Service: rename the Service, or give it an alias (annotation %s)", word(AnnotationAliases))
	}
	in.kind = kindOf(&svc.Spec)
	out := &discovery.Service{
		Namespace:      svc.Namespace,
		Name:           svc.Name,
		Kind:           in.kind,
		ClientAffinity: svc.Spec.SessionAffinity == corev1.ServiceAffinityClientIP,
		OwnPods:        in.kind == discovery.KindHeadless && len(svc.Spec.Selector) > 0 && !in.Opts.Folder,
	}
	at := svc.CreationTimestamp.Time // Kubernetes does not record when an annotation was added
	if in.Export != nil && !in.Export.CreatedAt.IsZero() {
		at = in.Export.CreatedAt
	}
	if !at.IsZero() {
		out.ExportedAt = at.Unix()
	}
	for _, a := range annotations {
		if text, set := svc.Annotations[a.name]; set && a.read != nil {
			a.read(text, out, r)
		}
	}
	in.applyClientSettings(out, r)
	out.Aliases = in.allowedAliases(out.Aliases, r)
	out.Imported = in.importedFields(r)
	in.hosts = in.hostNames(out.Aliases)
	in.ips = in.clusterIPs(in.kind, r)
	out.ClusterIPs = in.ips
	endpoints, terminating := in.readEndpoints(r)
	in.applyHealthChecks(endpoints, r)
	in.endpoints = endpoints
	out.Counts = countZones(endpoints, lookup(in.Unschedulable, svc), terminating)
	if in.kind != discovery.KindClusterIP || in.Opts.SharesNetwork && in.portsMatchTargets() {
		out.Endpoints = size.EndpointsWithin(endpointsWithIP(endpoints, in.kind), size.MaxEndpoints)
		// In a directory, all endpoints are written by hand, and only the kind tells external ones apart.
		arePods := len(svc.Spec.Selector) > 0 || slices.ContainsFunc(in.Slices, listsPods)
		out.ManualEndpoints = in.Opts.SharesNetwork && !arePods && !in.Opts.Folder
	}
	in.ports = in.readPorts(in.kind, r)
	out.Pods = in.readPods(out.PerRequest)
	out.Check = in.readServerCheck(r)
	if out.PerRequest && !slices.ContainsFunc(in.ports, port.IsHTTP) {
		r.problem("annotation %s has no effect: give a port the name or appProtocol http, h2c or grpc", word(AnnotationBalance))
	}
	in.readMaxRequests(out, r)
	return out
}

// kindOf classifies a Service. Every Service from an API server has a cluster IP or "None". A manifest may have neither: without a selector
// it describes machines outside Kubernetes, which clients reach directly.
func kindOf(spec *corev1.ServiceSpec) discovery.Kind {
	switch {
	case spec.ClusterIP == corev1.ClusterIPNone:
		return discovery.KindHeadless
	case spec.ClusterIP == "" && len(spec.ClusterIPs) == 0 && len(spec.Selector) == 0 && (spec.Type == "" || spec.Type == corev1.ServiceTypeClusterIP):
		return discovery.KindExternal
	}
	return discovery.KindClusterIP
}
