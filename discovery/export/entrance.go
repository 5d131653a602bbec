package export

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
)

// entrance is an object through which visitors enter the cluster.
type entrance struct {
	kind       string
	speaksHTTP bool
	isCanary   bool
	hosts      []string // that it names
	// route returns how it serves a host, or nil if it does not.
	route func(host string) *hostRoute
}

// hostRoute is the path of a host's visitors.
type hostRoute struct {
	addresses []GatewayAddress
	problem   string // why there is no address, with the remedy; it may be empty
	ports     []hostPort
	backends  []hostBackend
	admission admission
	// onlyRedirects reports a route without backends that needs another route for the host, as the usual redirect to HTTPS does.
	onlyRedirects bool
}

// hostPort is a port that the spec has for a host, whether it works or not.
type hostPort struct {
	frontendPort
	addresses []GatewayAddress // of its Gateway or load balancer
}

// hostBackend is a port of a Service. Without a number and a name, it is any port.
type hostBackend struct {
	Object
	port     int32
	portName string
}

// admission is whether an object may get the visitors of a host.
type admission uint8

const (
	hostAdmitted admission = iota
	hostAwaited            // no Gateway has decided about the route's present spec
	hostRefused            // by its Gateways, whose 404 would pass the check, or by the zone
)

// awsAction is the port name by which AWS's controller marks a backend that is no Service.
const awsAction = "use-annotation"

func (b *hostBuilder) readEntrance() (_ entrance, ok bool) {
	switch object := b.Object.(type) {
	case *networkingv1.Ingress:
		return ingressEntrance(object), true
	case *Route:
		if object.Kind == "HTTPRoute" {
			return b.routeEntrance(object), true
		}
	case *corev1.Service:
		if object.Spec.Type == corev1.ServiceTypeLoadBalancer {
			return serviceEntrance(object), true
		}
	}
	b.problem("annotation %s has no effect here: annotate an Ingress, an HTTPRoute or a Service of type LoadBalancer", word(AnnotationPublish))
	return entrance{}, false
}

func serviceEntrance(svc *corev1.Service) entrance {
	route := &hostRoute{}
	for _, at := range svc.Status.LoadBalancer.Ingress {
		if at.IP != "" || at.Hostname != "" {
			route.addresses = append(route.addresses, statusAddress(at.IP, at.Hostname))
		}
	}

	self := Object{svc.Namespace, svc.Name}
	for _, p := range svc.Spec.Ports {
		route.backends = append(route.backends, hostBackend{self, p.Port, p.Name})
		if isTCP(&p) {
			route.ports = append(route.ports, hostPort{frontendPort{port: uint16(p.Port)}, route.addresses})
		}
	}
	if len(route.backends) == 0 {
		route.backends = []hostBackend{{Object: self}}
	}
	return entrance{kind: "Service", route: func(string) *hostRoute { return route }}
}

func isTCP(p *corev1.ServicePort) bool {
	return cmp.Or(p.Protocol, corev1.ProtocolTCP) == corev1.ProtocolTCP
}

func ingressEntrance(ing *networkingv1.Ingress) entrance {
	backends := map[string][]hostBackend{} // by the host of their rule
	hasPaths := map[string]bool{}
	for _, rule := range ing.Spec.Rules {
		backends[rule.Host] = nil
		hasPaths[rule.Host] = hasPaths[rule.Host] || rule.HTTP != nil && len(rule.HTTP.Paths) > 0
	}
	eachBackend(ing, func(backend *networkingv1.IngressServiceBackend, host, _ string) {
		if backend.Port.Name != awsAction {
			service := Object{ing.Namespace, backend.Name}
			backends[host] = append(backends[host], hostBackend{service, backend.Port.Number, backend.Port.Name})
		}
	})

	e := entrance{kind: "Ingress", speaksHTTP: true, isCanary: hasCanaryMark(ing.Annotations)}
	for host, all := range backends {
		backends[host] = distinctBackends(all)
		if host != "" {
			e.hosts = append(e.hosts, host)
		}
	}
	slices.Sort(e.hosts)
	e.route = func(host string) *hostRoute {
		_, domain, _ := strings.Cut(host, ".")
		rules := []string{host, "*." + domain, ""} // by precedence
		i := slices.IndexFunc(rules, func(rule string) bool {
			_, exists := backends[rule]
			return exists
		})
		if i < 0 {
			return nil
		}

		route := &hostRoute{addresses: ingressAddresses(ing), backends: backends[rules[i]]}
		if !hasPaths[rules[i]] {
			route.backends = backends[""]
		}
		for _, p := range declaredPorts(ing, host) {
			route.ports = append(route.ports, hostPort{p, route.addresses})
		}
		return route
	}
	return e
}

// declaredPorts returns the ports at which an Ingress is meant to serve a host. Unlike in ingressPorts, one with an error counts, or
// the check would move to a port that still works.
func declaredPorts(ing *networkingv1.Ingress, host string) []frontendPort {
	var plain, secure uint16
	for _, at := range ing.Status.LoadBalancer.Ingress {
		for _, s := range at.Ports {
			if s.Port == portHTTPS {
				secure = portHTTPS
			} else if s.Port > 0 && s.Port <= 65535 {
				plain = cmp.Or(plain, uint16(s.Port))
			}
		}
	}

	if plain == 0 && secure == 0 {
		plain = portHTTP
	}
	if plain == portHTTP && hasTLS(ing, host) { // beside another port, nothing says which one has TLS
		secure = portHTTPS
	}
	return []frontendPort{{plain, false}, {secure, true}}
}

func distinctBackends(all []hostBackend) []hostBackend {
	slices.SortFunc(all, func(x, y hostBackend) int {
		return cmp.Or(cmp.Compare(x.Namespace, y.Namespace), cmp.Compare(x.Name, y.Name),
			cmp.Compare(x.port, y.port), cmp.Compare(x.portName, y.portName))
	})
	return slices.Compact(all)
}

// attachment is a parent of a route.
type attachment struct {
	gateway, owner *Gateway    // owner has the listeners, and may be a ListenerSet. Both are nil if one is gone
	listeners      []*Listener // that the spec attaches the route to
	foreign        []*Listener // that work, and to which it certainly does not
	admission      admission
}

func (b *hostBuilder) routeEntrance(route *Route) entrance {
	attached, problem := b.attachments(route)
	e := entrance{kind: route.Kind, speaksHTTP: true, hosts: slices.Clone(route.Spec.Hostnames)}
	if len(e.hosts) == 0 {
		e.hosts = b.inheritedHosts(attached)
	}
	slices.Sort(e.hosts)
	e.hosts = slices.Compact(e.hosts)

	var backends []hostBackend
	for _, rule := range route.Spec.Rules {
		for _, ref := range rule.BackendRefs {
			if at, ok := route.backend(&ref); ok {
				backends = append(backends, hostBackend{Object: at, port: deref(ref.Port, 0)})
			}
		}
	}
	backends = distinctBackends(backends)

	e.route = func(host string) *hostRoute {
		covers := func(pattern string) bool { return hostMatches(pattern, host) }
		if len(route.Spec.Hostnames) > 0 && !slices.ContainsFunc(route.Spec.Hostnames, covers) {
			return nil
		}

		out := b.routeThrough(attached, host)
		out.backends = backends
		out.problem = problem
		out.onlyRedirects = route.onlyRedirectsTo(host)
		return out
	}
	return e
}

// inheritedHosts returns the hosts of a route's listeners. Without any listener it keeps its last ones, or another namespace could take
// them while a Gateway is recreated.
func (b *hostBuilder) inheritedHosts(attached []attachment) (hosts []string) {
	hasListener := false
	for _, a := range attached {
		for _, l := range a.listeners {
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

// onlyRedirectsTo reports whether a route has no backends of any kind, and leaves a host to another route: it redirects its visitors to
// that same host, or replies only to some requests.
func (r *Route) onlyRedirectsTo(host string) (redirects bool) {
	repliesToAll := len(r.Spec.Rules) == 0
	for _, rule := range r.Spec.Rules {
		if len(rule.BackendRefs) > 0 {
			return false
		}
		repliesToAll = repliesToAll || rule.matchesAllRequests()
		for _, filter := range rule.Filters {
			to := filter.RequestRedirect
			redirects = redirects || to != nil && cmp.Or(to.Hostname, host) == host
		}
	}
	return redirects || !repliesToAll
}

// routeThrough returns the addresses, ports and admission that the parents of a route give a host. It leaves out each port at which a
// listener without the route would reply, because its 404 would pass the check.
func (b *hostBuilder) routeThrough(attached []attachment, host string) *hostRoute {
	out := &hostRoute{}
	has := map[admission]bool{}
	var admitting []attachment
	wantsTLS, hasTLS := map[*Gateway]bool{}, map[*Gateway]bool{}
	for _, a := range attached {
		if a.admission != hostAdmitted {
			has[a.admission] = true
		}
		for _, l := range a.listeners {
			refuses := a.admission == hostRefused && !a.owner.isBroken(l)
			if refuses || !hostsIntersect(l.Hostname, []string{host}) {
				continue
			}
			isTLS := l.Protocol == "HTTPS"
			wantsTLS[a.gateway] = wantsTLS[a.gateway] || isTLS
			if a.isSupplanted(l, host) {
				continue
			}

			hasTLS[a.gateway] = hasTLS[a.gateway] || isTLS
			port := frontendPort{b.Opts.externalPort(a.gateway, l, b.Balancers), isTLS}
			out.ports = append(out.ports, hostPort{port, a.gateway.Status.Addresses})
			if a.admission == hostAdmitted {
				admitting = append(admitting, a)
			}
		}
	}

	for _, a := range admitting {
		if wantsTLS[a.gateway] && !hasTLS[a.gateway] { // plain HTTP is no substitute
			has[hostRefused] = true
			continue
		}
		has[hostAdmitted] = true
		if notProgrammedReason(a.owner) == "" {
			out.addresses = append(out.addresses, a.gateway.Status.Addresses...)
		}
	}

	switch {
	case has[hostAdmitted]:
	case has[hostAwaited] && !has[hostRefused]: // the last addresses may be those of the Gateway that refuses
		out.admission = hostAwaited
	default:
		out.admission = hostRefused
	}
	return out
}

// attachments returns the parents of a route, and why one gives it no address.
func (b *hostBuilder) attachments(route *Route) (all []attachment, problem string) {
	parents := &serviceState{Input: Input{Gateway: b.Gateway, ListenerSet: b.ListenerSet}}
	for i := range route.Spec.ParentRefs {
		ref := &route.Spec.ParentRefs[i]
		parent := ref.In(route.Namespace)
		if parent.Kind == "" {
			continue
		}
		owner := parents.findParent(parent)
		gateway := owner
		if owner != nil && parent.Kind == "ListenerSet" {
			gateway = parents.findParent(owner.Spec.ParentRef.In(owner.Namespace))
		}

		why := "does not exist"
		switch status := route.admissionAt(ref); {
		case gateway != nil:
			why = cmp.Or(route.rejectionReason(ref), notProgrammedReason(owner))
			all = append(all, attachment{gateway, owner, owner.declaredListeners(route, ref), owner.foreignListeners(route, ref), status})
		case status == hostAdmitted: // the status has yet to follow. For a parent that never existed, none will come
			all = append(all, attachment{admission: hostAwaited})
		}
		if why != "" {
			problem = fmt.Sprintf("%.160s %s: check the route's parentRefs and its status", parent, why)
		}
	}
	return all, problem
}

// admissionAt returns what the status of a route says about one of its parents.
func (r *Route) admissionAt(ref *ParentRef) admission {
	if r.rejectionReason(ref) == "" {
		return hostAdmitted
	}

	for _, p := range r.Status.Parents {
		isSameParent := p.ParentRef.In(r.Namespace) == ref.In(r.Namespace) &&
			deref(p.ParentRef.SectionName, "") == deref(ref.SectionName, "") && deref(p.ParentRef.Port, 0) == deref(ref.Port, 0)
		accepted := findCondition(p.Conditions, "Accepted")
		if isSameParent && accepted.Status == isFalse && accepted.Reason != "Pending" {
			return hostRefused
		}
	}
	return hostAwaited
}

// declaredListeners is attachedListeners with the broken ones, such as one that has lost its certificate.
func (g *Gateway) declaredListeners(route *Route, ref *ParentRef) []*Listener {
	withoutStatus := &Gateway{ObjectMeta: g.ObjectMeta, Spec: g.Spec}
	broken := slices.DeleteFunc(withoutStatus.attachedListeners(route, ref), func(l *Listener) bool { return !g.isBroken(l) })

	// The first listener gives the check its port, which must not depend on their health.
	all := append(g.attachedListeners(route, ref), broken...)
	position := func(l *Listener) int {
		return slices.IndexFunc(g.Spec.Listeners, func(o Listener) bool { return o.Name == l.Name })
	}
	slices.SortStableFunc(all, func(x, y *Listener) int { return cmp.Compare(position(x), position(y)) })
	return all
}

// foreignListeners returns the working listeners to which a reference certainly does not attach a route.
func (g *Gateway) foreignListeners(route *Route, ref *ParentRef) (all []*Listener) {
	for i := range g.Spec.Listeners {
		l := &g.Spec.Listeners[i]
		if matches, _ := g.matchListener(l, route, ref); !matches && !g.isBroken(l) {
			all = append(all, l)
		}
	}
	return all
}

func (g *Gateway) isBroken(l *Listener) bool {
	return findCondition(g.listenerStatus(l.Name).Conditions, "Programmed").Status == isFalse
}

// isSupplanted reports whether a listener is broken, and a foreign one takes the requests for a host at its port.
func (a *attachment) isSupplanted(l *Listener, host string) bool {
	return a.owner.isBroken(l) && slices.ContainsFunc(a.foreign, func(other *Listener) bool {
		return other.Port == l.Port && hostsIntersect(other.Hostname, []string{host})
	})
}
