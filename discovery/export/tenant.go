package export

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// This file has the rules that confine a namespace to its own names and Pods.

const (
	// reasonProtected applies whatever the configuration says: the tunnel would treat a remote client as a local one, or connect it
	// to a Service that is not exported to its cluster.
	reasonProtected = "an endpoint would let remote clusters bypass " + AnnotationClients + " or reach what is not exported: remove it"
	reasonIsolated  = "security.isolateNamespaces allows only the Pods that a Service selects as endpoints: " + remedyTrust
	remedyTrust     = "ask the administrator to add the namespace to security.trustedNamespaces in watcher.yaml"

	// sliceController is the value of discoveryv1.LabelManagedBy on the EndpointSlices that Kubernetes derives from a selector.
	sliceController = "endpointslice-controller.k8s.io"
)

// trusts reports whether the objects of a namespace count as the administrator's.
func (o *Options) trusts(namespace string) bool {
	return o.Folder || slices.Contains(o.TrustedNamespaces, namespace)
}

// isolates reports whether a namespace is confined.
func (o *Options) isolates(namespace string) bool { return o.IsolateNamespaces && !o.trusts(namespace) }

// noteIsolation notes what namespace isolation would refuse, in a cluster where it is disabled.
func (in *serviceState) noteIsolation(r *report, namespace, what string) {
	if in.Opts.Protected != nil {
		r.notes.add(finding.New(finding.NamespaceIsolation, "%s; security.isolateNamespaces would refuse that: add %s to security.trustedNamespaces before you enable it", what, namespace))
	}
}

// allowedAliases returns the aliases that the namespace may have. Names outside the zones are refused too: nothing says which
// namespace owns them, and a claim in the local cluster wins over the rightful one in a remote cluster.
func (in *serviceState) allowedAliases(aliases []string, r *report) (allowed []string) {
	namespace := in.Service.Namespace
	for _, host := range aliases {
		switch {
		case in.Opts.trusts(namespace) || in.Opts.namespaceOf(host) == namespace:
		case in.Opts.IsolateNamespaces:
			r.problem("annotation %s: %.80q is not used, security.isolateNamespaces allows only names that end in .%s.%s: rename it, or %s",
				word(AnnotationAliases), host, namespace, in.Opts.zones()[0], remedyTrust)
			continue
		default:
			in.noteIsolation(r, namespace, "an alias is outside the names of its namespace")
		}
		allowed = append(allowed, host)
	}
	return allowed
}

// namespaceOf returns the namespace that a normalized host name belongs to, "" if none. Of nested zones the innermost counts, as in DNS.
func (o *Options) namespaceOf(host string) (namespace string) {
	longest := 0
	for _, zone := range o.allZones() {
		if rest, ok := strings.CutSuffix("."+host, "."+zone); ok && len(zone) > longest {
			namespace, longest = rest[strings.LastIndexByte(rest, '.')+1:], len(zone)
		}
	}
	return namespace
}

// refuseEndpoints returns why the endpoints prevent the export, "" if they don't. Leaving out single endpoints would not help:
// the tunnel connects to the ClusterIP, and kube-proxy uses all of them.
func (in *serviceState) refuseEndpoints(r *report) (reason string) {
	if in.Opts.Folder {
		return ""
	}
	unverified := "" // the first in sort order, so that the order of the slices does not matter
	in.eachAddress(func(text, source string, selected bool) {
		a, err := netip.ParseAddr(text)
		a = a.Unmap()
		if why := in.Opts.protectedReason(a); why != "" {
			r.problem("endpoint %.80q of %s is %s", word(text), source, why)
			reason = reasonProtected
		}
		what := ""
		switch {
		case !selected:
			what = source + " has endpoints that Kubernetes has not derived from a selector"
		case err == nil && in.Opts.NotPod != nil:
			if why := in.Opts.NotPod(a); why != "" {
				what = fmt.Sprintf("endpoint %s of %s is %s", a, source, why)
			}
		}
		if what != "" {
			unverified = min(cmp.Or(unverified, what), what)
		}
	})
	switch {
	case reason != "" || unverified == "" || in.Opts.trusts(in.Service.Namespace):
	case in.Opts.IsolateNamespaces:
		r.problem("%s", unverified)
		reason = reasonIsolated
	default:
		in.noteIsolation(r, in.Service.Namespace, unverified)
	}
	return reason
}

// protectedReason returns why no namespace may have an endpoint at an address, or "" if it may.
func (o *Options) protectedReason(a netip.Addr) string {
	switch {
	case o.Protected == nil:
		return ""
	case !a.IsValid(): // older API servers and kube-proxy accept leading zeros
		return "not an IP address in standard form"
	case !o.mayConnect(a):
		return "a loopback, link-local or metadata address"
	}
	return o.Protected(a)
}

// eachAddress calls f with each address that traffic for the Service can reach, even if it is terminating or marked as a
// remote cluster's. selected reports whether its object claims to be derived from the Service's selector.
func (in *serviceState) eachAddress(f func(text, source string, selected bool)) {
	if in.entry != nil {
		for _, e := range in.entry.endpoints {
			if e.host == "" { // neither the tunnel nor the endpoint checks connect to host names
				f(e.Addr.String(), "ServiceEntry "+in.entry.Name, false)
			}
		}
	}
	all := in.allSlices
	if in.Service.Spec.ClusterIP == corev1.ClusterIPNone { // kube-proxy has no part in it
		all = in.Slices
	}
	for _, slice := range sortedSlices(all) {
		if slice.AddressType == discoveryv1.AddressTypeFQDN {
			continue
		}
		// The controller corrects a slice that has its label, unless a finalizer holds that slice in deletion.
		selected := len(in.Service.Spec.Selector) > 0 && slice.Labels[discoveryv1.LabelManagedBy] == sliceController && slice.DeletionTimestamp == nil
		source := "EndpointSlice " + slice.Name
		for i := range slice.Endpoints {
			e := &slice.Endpoints[i]
			// A Pod that is down gets no connections, and its address may already be reassigned.
			down := !deref(e.Conditions.Ready, true) && !deref(e.Conditions.Serving, true) && !in.Service.Spec.PublishNotReadyAddresses
			switch {
			case len(e.Addresses) == 0:
			case IsImportSlice(slice): // it may still have the address of a tunnel Pod that has gone
				if a, _ := netip.ParseAddr(e.Addresses[0]); !lookup(in.Opts.IsTunnel, a) && !down {
					f(e.Addresses[0], source, true)
				}
			case !selected || !down:
				f(e.Addresses[0], source, selected)
			}
		}
	}
}

// allowedRoutes returns the routes that may decide the Service's gateways. Any namespace can name it as a backend, and put the
// mark of created objects on its own routes.
func (in *serviceState) allowedRoutes() []*Route {
	return slices.DeleteFunc(slices.Clone(in.Routes), func(r *Route) bool {
		return r.Namespace != in.Service.Namespace && (r.isCreated() || in.Opts.isolates(r.Namespace))
	})
}

// competesForHost reports whether a route with one of the Service's host names can take its requests at the Gateway that `expose` names.
// An isolated namespace can't push the Service off that Gateway with a route that is not accepted there.
func (in *serviceState) competesForHost(r *Route) bool {
	if r.Namespace == in.Service.Namespace || !in.Opts.isolates(r.Namespace) {
		return !r.isCreated()
	}
	return slices.ContainsFunc(r.Status.Parents, func(p RouteParentStatus) bool {
		at := p.ParentRef.In(r.Namespace)
		if set := in.findParent(at); at.Kind == "ListenerSet" && set != nil {
			at = set.Spec.ParentRef.In(set.Namespace)
		}
		return at == Parent{"Gateway", in.Opts.Expose.Gateway} && findCondition(p.Conditions, "Accepted").Status == isTrue
	})
}
