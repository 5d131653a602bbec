package export

import (
	"fmt"
	"slices"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/isthmus-dns/isthmus/discovery"
)

// report collects the findings for the owner of a Service.
type report struct {
	problems, notes findings // see Result
	skipped         findings // why possible gateways are not used
}

// findings are unique messages. Text from objects is truncated to 80 characters in them.
type findings []string

// maxFindings keeps one Service from filling the log.
const maxFindings = 12

func (f *findings) add(texts ...string) {
	for _, text := range texts {
		if len(*f) < maxFindings && !slices.Contains(*f, text) {
			*f = append(*f, text)
		}
	}
}

// problem adds a finding that needs action: clients are affected, or the configuration is invalid.
func (r *report) problem(format string, args ...any) { r.problems.add(fmt.Sprintf(format, args...)) }

// note adds an informational finding.
func (r *report) note(format string, args ...any) { r.notes.add(fmt.Sprintf(format, args...)) }

// skip adds why a possible gateway is not used. That is a problem only if clients have no other one.
func (r *report) skip(format string, args ...any) { r.skipped.add(fmt.Sprintf(format, args...)) }

// merge adds the findings of another report.
func (r *report) merge(other *report) {
	r.problems.add(other.problems...)
	r.notes.add(other.notes...)
	r.skipped.add(other.skipped...)
}

// Declared reports whether an annotation or a ServiceExport explicitly exports the Service, so that its owner expects a result. `export:
// all` does not count.
func Declared(in *Input, r *Result) bool {
	if in.Export != nil {
		return true
	}
	if in.Service == nil {
		return false
	}
	_, ours := in.Service.Annotations[AnnotationExport]
	ciliums, _ := ciliumAnnotation(in.Service.Annotations, AnnotationCiliumGlobal)
	if r.Service == nil && Intended(r.Reason) {
		return len(r.Problems) > 0 // a misspelt annotation
	}
	return ours || ciliums != ""
}

// Complaints returns the warnings for the owner of a Service: why it is not exported, its problems, and that it is unreachable.
func Complaints(in *Input, r *Result) []string {
	out := slices.Clone(r.Problems)
	switch {
	case r.Reason == ReasonNoService && in.Export != nil:
		out = append(out, "a ServiceExport names it, but there is no such Service")
	case r.Service == nil && !Intended(r.Reason):
		out = slices.Insert(out, 0, "not exported: "+r.Reason)
	case r.Access.Problem != "" && Declared(in, r):
		out = append(out, r.Access.String())
	}
	return out
}

// describeAccess returns how remote clusters reach the Service, or why they can't and the remedy.
func (in *serviceState) describeAccess(out *discovery.Service, found *gatewayResult) discovery.Access {
	if in.Cluster == nil {
		return discovery.Access{}
	}
	access := in.Cluster.AccessTo(out)
	if in.Opts.Folder {
		access.Remedy = strings.TrimPrefix(access.Remedy, discovery.RemedyExpose)
	}
	switch {
	case out.Tunnel && len(out.Ports) == 0 && in.Cluster.Network == "":
		access = discovery.Access{Problem: discovery.NotReached + ", the tunnel needs its ports", Remedy: "add them to the Service"}
	case access.Problem == "":
		if access.Note != "" && found.fallbackReason != "" {
			access.Note += " (" + found.fallbackReason + ")"
		}
		access.Note = strings.Join(slices.DeleteFunc([]string{access.Note, Callers(out)}, func(text string) bool { return text == "" }), "; ")
	case found.invalid:
		access.Remedy = "correct annotation " + AnnotationGateway
	case out.Tunnel: // the cluster has no tunnel
	case found.missing:
		return discovery.Access{} // it will have a gateway in a moment
	case found.pending:
		access.Remedy = "its load balancer, node ports, Ingress or Gateway have no address yet; " +
			"if this persists, check the Events, or enable the nodes' internal addresses (source.nodes in watcher.yaml)"
	case found.unused != "":
		access.Remedy = fmt.Sprintf("add a rule for %s.%s.%s to %s, which is for other host names or paths, or make its host an alias (annotation %s), or set %s: %s",
			out.Name, out.Namespace, in.Opts.zones()[0], found.unused, AnnotationAliases, AnnotationGateway, gatewayIngress)
	}
	return access
}

// Callers summarizes the access restrictions of a service. It returns "" if any client that reaches its gateway may connect.
func Callers(s *discovery.Service) string {
	var out []string
	if s.Tunnel {
		out = append(out, "through the tunnel")
	}
	if len(s.Clients) > 0 {
		out = append(out, "from "+strings.Join(s.Clients, ", ")+" only")
	}
	if s.Audit {
		out = append(out, "(audit mode: not enforced)")
	}
	return strings.Join(out, " ")
}

// NoEndpoint is the problem of a Service without endpoints. It also starts the note about one that may be scaled to zero.
const NoEndpoint = "it has no endpoint"

// diagnoseNoEndpoints explains why a Service has no endpoints. If only its gateways are known, their health checks decide whether it is up.
func (in *serviceState) diagnoseNoEndpoints(out *discovery.Service, r *report) (access discovery.Access) {
	selects := len(in.Service.Spec.Selector) > 0
	switch {
	case in.entry != nil: // reported in serviceentry.go
	case len(in.Slices) == 0 && !selects && len(out.Gateways) > 0 && out.Gateways[0].Kind == discovery.GatewayStatic: // by annotation
		// The local cluster has nothing behind the cluster IP.
		out.Kind, out.ClusterIPs, out.Counts = discovery.KindExternal, nil, []discovery.ZoneCount{{Ready: 1, Total: 1}}
	case in.Opts.Folder && selects && (len(in.Slices) == 0 || len(in.ips) == 0 && out.Kind == discovery.KindClusterIP):
		in.completeFromManifest(out, r)
	case len(out.Counts) > 0 || !Declared(&in.Input, &Result{Service: out}):
	case selects:
		r.note("%s, because no running Pod has the labels %.80s: correct its selector, unless it is scaled to zero on purpose", NoEndpoint, labels.Set(in.Service.Spec.Selector).String())
	case len(in.Slices) == 0:
		access = discovery.Access{Problem: NoEndpoint, Remedy: "without a selector, it needs an EndpointSlice with its addresses and the label " +
			discoveryv1.LabelServiceName + ": " + in.Service.Name + ", or a host in annotation " + AnnotationGateway}
	case !slices.ContainsFunc(in.Slices, func(s *discoveryv1.EndpointSlice) bool { return len(s.Endpoints) > 0 }):
		access = discovery.Access{Problem: NoEndpoint, Remedy: "add addresses to its EndpointSlices, which are empty"}
	}
	return access
}

// completeFromManifest completes the record of a Service from a manifest directory. Manifests in Git have neither cluster IPs nor
// EndpointSlices, because the cluster adds these. If there is no gateway either, it reports what is missing.
func (in *serviceState) completeFromManifest(out *discovery.Service, r *report) {
	switch gateways := len(out.Gateways) > 0 || out.GatewaySet != ""; {
	case len(in.Slices) > 0:
		r.problem("no clusterIP: `kubectl get service -o yaml` prints it")
	case gateways:
		out.Counts = []discovery.ZoneCount{{Ready: 1, Total: 1}}
	case len(in.ips) == 0 && out.Kind == discovery.KindClusterIP:
		r.problem("no clusterIP and no EndpointSlice: `kubectl get service,endpointslice -o yaml` prints them")
	default:
		r.problem("no EndpointSlice, so its name does not resolve: `kubectl get service,endpointslice -o yaml` prints it")
	}
}
