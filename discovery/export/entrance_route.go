package export

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"k8s.io/utils/ptr"
)

// This file converts an HTTPRoute into an entrance (see entrance.go). For each host, it finds the addresses and ports of the
// route's Gateways, and an admission: whether the Gateways have admitted the host, have refused it, or have yet to decide.
//
// Isthmus's name servers answer with a Gateway's address only while its health check passes, and that check accepts a
// 404. So one rule explains most of this file: the check must fail whenever the visitors' requests do.
//
//   - A listener that would answer without the route must never be checked, because its 404 would pass.
//   - A broken listener, such as one that has lost its certificate, must still be checked, so that the check fails.

// routeParents are the Gateways and ListenerSets in a route's parentRefs.
type routeParents struct {
	existing   []attachment
	hasDeleted bool // a further parent was just deleted, and the route's status has yet to follow
	// problem describes the last parent that is missing, has not accepted the route, or is not programmed. The route's
	// owner sees it only if a host gets no address.
	problem string
}

// attachment is an existing parent of a route, with the route's listeners there.
type attachment struct {
	resolvedParent
	status      routeStatus
	forRoute    []*Listener // working or broken; the working ones serve the route if the parent accepts it
	notForRoute []*Listener // working, and the specs rule out the route, so they answer without it
}

// routeStatus is what the status of a route says about one of its parents.
type routeStatus uint8

const (
	routeAccepted routeStatus = iota
	routePending              // the status is missing, unknown or pending: the controller has yet to decide
	routeRejected             // the status explicitly says "not accepted"
)

// routeEntrance converts an HTTPRoute.
func (b *hostBuilder) routeEntrance(route *Route) entrance {
	parents := b.readParents(route)
	backends := routeBackends(route)

	hosts := slices.Clone(route.Spec.Hostnames)
	if len(hosts) == 0 {
		hosts = b.inheritedHosts(parents.existing)
	}
	slices.Sort(hosts)

	routeFor := func(host string) *hostRoute {
		covers := func(pattern string) bool { return hostMatches(pattern, host) }
		isForOtherHosts := len(route.Spec.Hostnames) > 0 && !slices.ContainsFunc(route.Spec.Hostnames, covers)
		if isForOtherHosts {
			return nil
		}

		out := b.hostRouteAt(&parents, host)
		out.backends = backends
		out.needsOtherRoute = route.needsOtherRoute(host)
		return out
	}
	return entrance{kind: route.Kind, hosts: slices.Compact(hosts), routeFor: routeFor}
}

// routeBackends returns the distinct Service ports that a route forwards to.
func routeBackends(route *Route) (backends []hostBackend) {
	for _, rule := range route.Spec.Rules {
		for _, ref := range rule.BackendRefs {
			if service, ok := route.backend(&ref); ok {
				backends = append(backends, hostBackend{Object: service, port: ptr.Deref(ref.Port, 0)})
			}
		}
	}
	return distinctBackends(backends)
}

// readParents looks up the parents of a route.
func (b *hostBuilder) readParents(route *Route) (parents routeParents) {
	finder := parentFinder{gateway: b.Gateway, listenerSet: b.ListenerSet}
	for i := range route.Spec.ParentRefs {
		ref := &route.Spec.ParentRefs[i]
		parent := ref.In(route.Namespace)
		if parent.Kind == "" { // neither a Gateway nor a ListenerSet
			continue
		}

		const format = "%.160s %s: check the route's parentRefs and its status"
		resolved, missing := finder.resolve(parent)
		if missing != "" {
			parents.problem = fmt.Sprintf(format, missing, "does not exist")
			if route.statusAt(ref) == routeAccepted { // so the parent has existed; one that never existed is not awaited
				parents.hasDeleted = true
			}
			continue
		}

		owner := resolved.listenerOwner
		parents.existing = append(parents.existing, attachment{
			resolvedParent: resolved,
			status:         route.statusAt(ref),
			forRoute:       owner.listenersForRoute(route, ref),
			notForRoute:    owner.listenersNotForRoute(route, ref),
		})
		if why := cmp.Or(route.notAcceptedReason(ref), notProgrammedReason(owner)); why != "" {
			parents.problem = fmt.Sprintf(format, parent, why)
		}
	}
	return parents
}

// statusAt returns what the status of a route says about one of its parents.
func (r *Route) statusAt(ref *ParentRef) routeStatus {
	if r.notAcceptedReason(ref) == "" {
		return routeAccepted
	}

	for _, status := range r.Status.Parents {
		accepted := findCondition(status.Conditions, "Accepted")
		isRejection := accepted.Status == isFalse && accepted.Reason != "Pending"
		if r.isSameRef(&status.ParentRef, ref) && isRejection {
			return routeRejected
		}
	}
	return routePending
}

// inheritedHosts returns the hosts of a route without host names, which inherits those of its listeners. A route without any
// listener keeps its last hosts, so that another namespace cannot take them while a Gateway is recreated.
func (b *hostBuilder) inheritedHosts(parents []attachment) (hosts []string) {
	hasListener := false
	for _, a := range parents {
		for _, l := range a.forRoute {
			hasListener = true
			if l.Hostname != "" {
				hosts = append(hosts, l.Hostname)
			}
		}
	}

	if !hasListener {
		for _, h := range b.LastHosts {
			hosts = append(hosts, h.Name)
		}
	}
	return hosts
}

// hostRouteAt returns the addresses, ports and admission that the parents of a route give a host.
func (b *hostBuilder) hostRouteAt(parents *routeParents, host string) *hostRoute {
	out := &hostRoute{problem: parents.problem}
	hasLostHTTPS := gatewaysWithLostHTTPS(parents.existing, host)
	isAdmitted, isAwaited, isRefused := false, parents.hasDeleted, false // by at least one parent

	for _, a := range parents.existing {
		// Each parent gives its ports, whatever its status, so that the health check stays on a broken listener.
		checkable, _ := a.listenersForHost(host)
		for _, l := range checkable {
			port := frontendPort{port: b.Opts.externalPort(a.gateway, l, b.Balancers), tls: isHTTPS(l)}
			out.ports = append(out.ports, hostPort{port, a.gateway.Status.Addresses})
		}

		switch {
		case a.status == routePending:
			isAwaited = true
		case a.status == routeRejected:
			isRefused = true
		case len(checkable) == 0: // the parent has accepted the route, but has no say about this host
		case hasLostHTTPS[a.gateway]: // a plain check would pass, while visitors with HTTPS miss the route
			isRefused = true
		case notProgrammedReason(a.listenerOwner) != "": // the parent admits the host, but gives it no address
			isAdmitted = true
		default:
			isAdmitted = true
			out.addresses = append(out.addresses, a.gateway.Status.Addresses...)
		}
	}

	out.admission = combineAdmissions(isAdmitted, isAwaited, isRefused)
	return out
}

// combineAdmissions returns the admission of a host, given whether any parent admits it, is awaited, or refuses it.
func combineAdmissions(isAdmitted, isAwaited, isRefused bool) admission {
	switch {
	case isAdmitted:
		return hostAdmitted
	case isAwaited && !isRefused: // an awaited host keeps its last addresses, which must not be those of a refusing Gateway
		return hostAwaited
	}
	return hostRefused // also if no parent serves the host
}

// listenersForRoute returns the working listeners that a route is attached to, and the broken ones that match it. They are
// in the spec's order, because the first gives the health check its port, which must not change when the listener breaks.
func (g *Gateway) listenersForRoute(route *Route, ref *ParentRef) []*Listener {
	working := g.attachedListeners(route, ref)
	matching := g.matchingListeners(g.listeners(), route, ref)
	return slices.DeleteFunc(g.listeners(), func(l *Listener) bool {
		if g.isBroken(l) {
			return !slices.Contains(matching, l)
		}
		return !slices.Contains(working, l)
	})
}

// listenersNotForRoute returns the working listeners that are neither a certain nor a possible match for a route.
func (g *Gateway) listenersNotForRoute(route *Route, ref *ParentRef) []*Listener {
	return slices.DeleteFunc(g.listeners(), func(l *Listener) bool {
		return g.isBroken(l) || g.matchListener(l, route, ref) != noMatch
	})
}

// listenersForHost returns the parent's listeners that may be checked for a host, broken or not, and those that are taken over.
// A broken listener is taken over if one without the route answers on its port. For example, the listener for
// shop.example.com has lost its certificate, and the listener for *.example.com answers.
func (a *attachment) listenersForHost(host string) (checkable, takenOver []*Listener) {
	coversHost := func(l *Listener) bool { return hostsIntersect(l.Hostname, []string{host}) }
	for _, l := range a.forRoute {
		isBroken := a.listenerOwner.isBroken(l)
		answersInstead := func(other *Listener) bool { return other.Port == l.Port && coversHost(other) }
		answersWithoutRoute := !isBroken && a.status == routeRejected
		switch {
		case !coversHost(l) || answersWithoutRoute:
			continue
		case isBroken && slices.ContainsFunc(a.notForRoute, answersInstead):
			takenOver = append(takenOver, l)
		default:
			checkable = append(checkable, l)
		}
	}
	return checkable, takenOver
}

// gatewaysWithLostHTTPS reports for each Gateway whether a host has HTTPS listeners there, but all of them are taken over.
func gatewaysWithLostHTTPS(parents []attachment, host string) map[*Gateway]bool {
	hasTakenOver, hasCheckable := map[*Gateway]bool{}, map[*Gateway]bool{} // several parents can share a Gateway
	for _, a := range parents {
		checkable, takenOver := a.listenersForHost(host)
		hasTakenOver[a.gateway] = hasTakenOver[a.gateway] || slices.ContainsFunc(takenOver, isHTTPS)
		hasCheckable[a.gateway] = hasCheckable[a.gateway] || slices.ContainsFunc(checkable, isHTTPS)
	}
	maps.DeleteFunc(hasTakenOver, func(g *Gateway, _ bool) bool { return hasCheckable[g] })
	return hasTakenOver
}

func isHTTPS(l *Listener) bool { return l.Protocol == "HTTPS" }

// needsOtherRoute reports whether a route can't serve a host alone. Such a route has no backends of any kind, and either
// redirects visitors to the same host, as from HTTP to HTTPS, or matches only some requests. A route that redirects all
// requests to another host is complete.
func (r *Route) needsOtherRoute(host string) bool {
	redirectsToHost := false
	matchesAll := len(r.Spec.Rules) == 0
	for _, rule := range r.Spec.Rules {
		if len(rule.BackendRefs) > 0 {
			return false
		}

		matchesAll = matchesAll || rule.matchesAllRequests()
		for _, filter := range rule.Filters {
			redirect := filter.RequestRedirect
			if redirect != nil && (redirect.Hostname == "" || redirect.Hostname == host) { // "" keeps the request's host
				redirectsToHost = true
			}
		}
	}
	return redirectsToHost || !matchesAll
}
