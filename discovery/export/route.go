package export

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
)

// listenerProtocols are the listener protocols for each route kind. Implementation-specific protocols count only if the route names the
// listener.
var listenerProtocols = map[string][]string{
	"HTTPRoute": {"HTTP", "HTTPS"},
	"GRPCRoute": {"HTTP", "HTTPS"},
	"TLSRoute":  {"TLS"},
	"TCPRoute":  {"TCP", "TLS"},
	"UDPRoute":  {"UDP"},
}

// gatewayFrontends returns the Gateways whose routes point to the Service. It sorts the routes.
func (in *serviceState) gatewayFrontends(routes []*Route, found *gatewayResult) (out []frontend) {
	slices.SortFunc(routes, func(x, y *Route) int {
		return cmp.Or(strings.Compare(x.Namespace, y.Namespace), strings.Compare(x.Name, y.Name), strings.Compare(x.Kind, y.Kind))
	})
	byGateway := map[Object]*frontend{}
	count, foreign := 0, ""
	for _, route := range routes {
		portIndexes := in.backendPorts(route, found)
		switch {
		case route.DeletionTimestamp != nil || len(portIndexes) == 0:
			continue
		case route.Namespace != in.Service.Namespace && !route.hasCondition("ResolvedRefs", isTrue): // any tenant can name a Service of another namespace
			foreign = cmp.Or(foreign, route.String()+" is in another namespace, and its controller does not allow the reference: add a ReferenceGrant to "+in.Service.Namespace)
			continue
		case !in.usesHost("", route.Spec.Hostnames):
			found.noteUnused(route.String())
			continue
		}
		if count++; count > maxFrontends {
			found.note(tooManyFormat, maxFrontends, "routes")
			break
		}
		if route.Namespace != in.Service.Namespace && !in.Opts.trusts(route.Namespace) {
			in.noteIsolation(&found.report, route.Namespace, route.String()+" is in another namespace")
		}
		for i := range route.Spec.ParentRefs {
			if why := in.attachRoute(route, &route.Spec.ParentRefs[i], portIndexes, byGateway, found); why != "" {
				found.unusable = append(found.unusable, route.String()+": "+why)
			}
		}
	}
	if foreign != "" {
		found.unusable = append(found.unusable, foreign)
	}
	for _, f := range byGateway {
		out = append(out, *f)
	}
	slices.SortFunc(out, func(x, y frontend) int { return strings.Compare(x.name, y.name) })
	return out
}

// backendPorts returns the indexes of the Service's ports that the route sends traffic to.
func (in *serviceState) backendPorts(route *Route, f *gatewayResult) []int {
	found, protocol := map[int]bool{}, discovery.TCP
	if route.Kind == "UDPRoute" {
		protocol = discovery.UDP
	}
	for _, rule := range route.Spec.Rules {
		for _, ref := range rule.BackendRefs {
			at, ok := route.backend(&ref)
			if !ok || at != (Object{in.Service.Namespace, in.Service.Name}) {
				continue
			}
			if !rule.matchesAllRequests() && !in.hasExclusiveHost(route.Spec.Hostnames...) {
				f.noteUnused(route.String())
				continue
			}
			if index := findPort(in.ports, deref(ref.Port, 0), "", protocol); index >= 0 {
				found[index] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// hasCondition reports whether any parent has a condition of that type with that status.
func (r *Route) hasCondition(kind, status string) bool {
	return slices.ContainsFunc(r.Status.Parents, func(p RouteParentStatus) bool { return findCondition(p.Conditions, kind).Status == status })
}

// attachRoute adds the route's ports at one parent to that Gateway's frontend, or returns why it can't.
func (in *serviceState) attachRoute(route *Route, ref *ParentRef, portIndexes []int, frontends map[Object]*frontend, found *gatewayResult) (why string) {
	parent := ref.In(route.Namespace)
	if parent.Kind == "" {
		return ""
	}
	// A mesh resolves references without a ReferenceGrant, so the status for another parent proves nothing.
	if route.Namespace != in.Service.Namespace && !slices.ContainsFunc(route.Status.Parents, func(p RouteParentStatus) bool {
		return p.ParentRef.In(route.Namespace) == parent && findCondition(p.Conditions, "ResolvedRefs").Status == isTrue
	}) {
		return parent.String() + " does not allow it to route to this namespace: add a ReferenceGrant to " + in.Service.Namespace
	}
	listenerOwner := in.findParent(parent)
	at, gw := parent, listenerOwner // the Gateway that has the listeners' addresses
	if listenerOwner != nil && parent.Kind == "ListenerSet" {
		at = listenerOwner.Spec.ParentRef.In(listenerOwner.Namespace)
		gw = in.findParent(at)
	}
	if gw == nil {
		return at.String() + " does not exist"
	}
	f := frontends[at.Object]
	if f == nil {
		f = &frontend{name: at.String(), ports: map[int][]frontendPort{}, gateways: in.Opts.statusGateways(at.String(), discovery.GatewayAPI, gw.Status.Addresses, &found.report)}
	}
	listeners := listenerOwner.attachedListeners(route, ref)
	switch why = cmp.Or(route.rejectionReason(ref), notProgrammedReason(listenerOwner)); {
	case why != "":
	case len(listeners) == 0:
		why = "has no listener that accepts it"
	case len(f.gateways) == 0:
		why = "has no address yet"
	}
	if why != "" {
		found.pending = found.pending || len(f.gateways) > 0 || len(gw.Status.Addresses) == 0 // else its addresses are refused
		return parent.String() + " " + why
	}
	for _, l := range listeners {
		if route.isCreated() && l.Protocol != "HTTP" {
			continue // clients use the same protocol with the Gateway as with the Service
		}
		if !in.usesHost(l.Hostname, route.Spec.Hostnames) {
			found.noteUnused(route.String())
			continue
		}
		for _, index := range portIndexes {
			f.addPort(index, frontendPort{in.Opts.externalPort(gw, l, in.Balancers), l.Protocol == "HTTPS" || l.Protocol == "TLS"})
			frontends[at.Object] = f
		}
	}
	return ""
}

// externalPort returns the port on which clients reach a Gateway's listener. Controllers such as Traefik need their container port in the
// listener, and the load balancer with the Gateway's address maps another port to it. If several load balancers have that address, as in
// k3s, the lowest port wins: the one in front of a Gateway has 80 or 443.
func (o *Options) externalPort(gw *Gateway, l *Listener, balancers func(address string) []*corev1.Service) uint16 {
	found := int32(0)
	for _, address := range gw.Status.Addresses {
		for _, svc := range lookup(balancers, address.Value) {
			if svc.Namespace != gw.Namespace && o.isolates(svc.Namespace) {
				continue // it would draw the Gateway's clients to its own port
			}
			for _, p := range svc.Spec.Ports {
				if p.Port == l.Port {
					return uint16(l.Port)
				}
				if (p.TargetPort.IntVal == l.Port || p.Name == l.Name) && (found == 0 || p.Port < found) {
					found = p.Port
				}
			}
		}
	}
	if found = cmp.Or(found, l.Port); found < 1 || found > 65535 {
		return 0
	}
	return uint16(found)
}

// findParent finds a Gateway or ListenerSet; nil if there is none.
func (in *serviceState) findParent(p Parent) *Gateway {
	find := in.Gateway
	if p.Kind == "ListenerSet" {
		find = in.ListenerSet
	}
	if found := lookup(find, p.Object); found != nil && found.DeletionTimestamp == nil {
		return found
	}
	return nil
}

// rejectionReason returns why no controller has accepted the route at that parent, or "" if one has.
func (r *Route) rejectionReason(ref *ParentRef) string {
	why := "has not accepted it: no controller has reported a status"
	for _, p := range r.Status.Parents {
		if p.ParentRef.In(r.Namespace) != ref.In(r.Namespace) ||
			deref(p.ParentRef.SectionName, "") != deref(ref.SectionName, "") || deref(p.ParentRef.Port, 0) != deref(ref.Port, 0) {
			continue
		}
		accepted := findCondition(p.Conditions, "Accepted")
		if accepted.Status == isTrue {
			return ""
		}
		if accepted.Reason != "" {
			why = fmt.Sprintf("has not accepted it: %.80s", accepted.Reason)
		}
	}
	return why
}

// notProgrammedReason returns why a Gateway takes no traffic, or "" if it does or its controller reports nothing.
func notProgrammedReason(gw *Gateway) string {
	switch programmed := findCondition(gw.Status.Conditions, "Programmed"); {
	case programmed.Status != isFalse:
		return ""
	case programmed.Reason != "":
		return fmt.Sprintf("is not programmed: %.80s", programmed.Reason)
	}
	return "is not programmed"
}

// attachedListeners returns the working listeners that an accepted route is attached to, matched by name, port, protocol, kind, namespace
// and hosts. It prefers certain matches, then listeners with attached routes. That count is only a hint: some controllers leave it at 0.
func (g *Gateway) attachedListeners(route *Route, ref *ParentRef) []*Listener {
	var out, certain, withRoutes []*Listener
	for i := range g.Spec.Listeners {
		l := &g.Spec.Listeners[i]
		matches, known := g.matchListener(l, route, ref)
		if !matches || g.isBroken(l) {
			continue
		}

		out = append(out, l)
		if known {
			certain = append(certain, l)
		}
		if g.listenerStatus(l.Name).AttachedRoutes > 0 {
			withRoutes = append(withRoutes, l)
		}
	}
	for _, fewer := range [][]*Listener{certain, withRoutes} {
		if both := slices.DeleteFunc(slices.Clone(out), func(l *Listener) bool { return !slices.Contains(fewer, l) }); len(both) > 0 {
			out = both
		}
	}
	return out
}

// matchListener reports whether the specs may attach a route to a listener, and whether its namespace is known to be allowed.
func (g *Gateway) matchListener(l *Listener, route *Route, ref *ParentRef) (matches, known bool) {
	section := deref(ref.SectionName, "")
	own := section != "" && strings.Contains(l.Protocol, "/") // a controller's own protocol
	switch {
	case section != "" && section != l.Name, ref.Port != nil && *ref.Port != l.Port:
	case l.Port < 1 || l.Port > 65535:
	case !own && !slices.Contains(listenerProtocols[route.Kind], l.Protocol):
	case hostsIntersect(l.Hostname, route.Spec.Hostnames):
		return l.allowsRoute(route.Kind, route.Namespace, g.Namespace)
	}
	return false, true
}

// listenerStatus returns the status of a listener. Without one, the listener is assumed to have a route.
func (g *Gateway) listenerStatus(name string) ListenerStatus {
	if i := slices.IndexFunc(g.Status.Listeners, func(s ListenerStatus) bool { return s.Name == name }); i >= 0 {
		return g.Status.Listeners[i]
	}
	return ListenerStatus{AttachedRoutes: 1}
}

// hostsIntersect reports whether a listener's host name and those of a route have names in common; "" and none are any.
func hostsIntersect(listener string, hosts []string) bool {
	return listener == "" || len(hosts) == 0 || slices.ContainsFunc(hosts, func(h string) bool { return hostMatches(listener, h) || hostMatches(h, listener) })
}

// hostMatches reports whether a Gateway API host pattern matches a host or another pattern. "*" matches one or more labels.
func hostMatches(pattern, host string) bool {
	rest, wild := strings.CutPrefix(strings.ToLower(pattern), "*")
	return strings.EqualFold(pattern, host) || wild && strings.HasSuffix(strings.ToLower(host), rest)
}
