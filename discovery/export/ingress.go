package export

import (
	"maps"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"github.com/isthmus-dns/isthmus/discovery"
)

// The ports of an Ingress: the API has no field for them.
const (
	portHTTP  = 80
	portHTTPS = 443
)

const (
	// maxPaths and maxTLSHosts limit how much of an Ingress is processed. Its only other limit is the object size of 1.5 MiB, and it must
	// not delay all other Services. The Gateway API's CRDs have their own limits.
	maxPaths    = 4096
	maxTLSHosts = 4096
	// maxFrontends is how many Ingresses, and how many routes, are considered per Service. Services with more usually have one per
	// customer, all behind the same Gateways.
	maxFrontends = 256
)

// truncate returns the first items of a list. It copies them, so that the memory of the others is freed.
func truncate[T any](list []T, limit int) []T {
	if len(list) <= limit {
		return list
	}
	return append([]T(nil), list[:limit]...)
}

// BoundIngress removes the rules of an Ingress that are beyond the limits.
func BoundIngress(ing *networkingv1.Ingress) {
	paths, hosts := maxPaths, maxTLSHosts
	for i := range ing.Spec.Rules {
		if http := ing.Spec.Rules[i].HTTP; http != nil {
			http.Paths = truncate(http.Paths, paths)
			paths -= len(http.Paths)
		}
	}
	ing.Spec.Rules = truncate(ing.Spec.Rules, maxPaths)
	for i := range ing.Spec.TLS {
		ing.Spec.TLS[i].Hosts = truncate(ing.Spec.TLS[i].Hosts, hosts)
		hosts -= len(ing.Spec.TLS[i].Hosts)
	}
	ing.Spec.TLS = truncate(ing.Spec.TLS, maxTLSHosts)
}

// ingressFrontends returns the Ingresses that route to the Service.
func (in *serviceState) ingressFrontends(found *gatewayResult) (out []frontend) {
	sorted := slices.SortedFunc(slices.Values(in.Ingresses), func(x, y *networkingv1.Ingress) int { return strings.Compare(x.Name, y.Name) })
	count := 0
	for _, ing := range sorted {
		if ing.Namespace != in.Service.Namespace || ing.DeletionTimestamp != nil {
			continue
		}
		f := frontend{name: "Ingress " + ing.Namespace + "/" + ing.Name, ports: map[int][]frontendPort{}}
		if !in.addIngressPorts(&f, ing, found) {
			continue
		}
		if count++; count > maxFrontends {
			found.note(tooManyFormat, maxFrontends, "Ingresses")
			break
		}
		addresses := ingressAddresses(ing)
		if f.gateways = in.Opts.statusGateways(f.name, discovery.GatewayIngress, addresses, &found.report); len(f.gateways) > 0 {
			out = append(out, f)
		} else if len(addresses) == 0 { // else they are refused: ingress-nginx behind a NodePort writes its ClusterIP
			found.unusable = append(found.unusable, f.name+": no address yet")
			found.pending = true
		}
	}
	return out
}

func ingressAddresses(ing *networkingv1.Ingress) []GatewayAddress {
	var out []GatewayAddress
	for _, p := range ing.Status.LoadBalancer.Ingress {
		broken := len(p.Ports) > 0 && !slices.ContainsFunc(p.Ports, func(s networkingv1.IngressPortStatus) bool { return s.Error == nil })
		if (p.IP != "" || p.Hostname != "") && !broken {
			out = append(out, statusAddress(p.IP, p.Hostname))
		}
	}
	return out
}

// addIngressPorts adds the Service ports that the rules route to, and reports whether there are any. It ignores rules for unrelated hosts,
// and rules for single paths under a host that several Services share.
func (in *serviceState) addIngressPorts(f *frontend, ing *networkingv1.Ingress, found *gatewayResult) bool {
	byHost := map[string][]frontendPort{}
	eachBackend(ing, func(backend *networkingv1.IngressServiceBackend, host, path string) {
		index := findPort(in.ports, backend.Port.Number, backend.Port.Name, discovery.TCP)
		if backend.Name != in.Service.Name || index < 0 {
			return
		}
		candidates, known := byHost[host]
		if !known && in.usesIngressHost(host) {
			candidates = ingressPorts(ing, host)
		}
		byHost[host] = candidates
		if len(candidates) == 0 || !matchesAllPaths(path) && !in.hasExclusiveHost(host) {
			found.noteUnused(f.name)
			return
		}
		for _, o := range candidates {
			f.addPort(index, o)
		}
	})
	return len(f.ports) > 0
}

// usesIngressHost reports whether clients of the Service use the host of a rule; "" matches any. Unlike in the Gateway API, "*" matches
// exactly one label.
func (in *serviceState) usesIngressHost(host string) bool {
	return in.acceptsAnyHost() || host == "" || slices.ContainsFunc(in.hosts, func(name string) bool {
		return hostMatches(name, host) || hostMatches(host, name) && strings.Count(host, ".") == strings.Count(name, ".")
	})
}

// eachBackend calls f for each Service backend of an Ingress, with the host and the path of the rule.
func eachBackend(ing *networkingv1.Ingress, f func(backend *networkingv1.IngressServiceBackend, host, path string)) {
	if d := ing.Spec.DefaultBackend; d != nil && d.Service != nil {
		f(d.Service, "", "")
	}
	for _, rule := range ing.Spec.Rules {
		if rule.HTTP == nil {
			continue
		}
		for _, p := range rule.HTTP.Paths {
			if p.Backend.Service != nil {
				f(p.Backend.Service, rule.Host, p.Path)
			}
		}
	}
}

// matchesAllPaths reports whether a path matches all requests. Some controllers need "/*" for that.
func matchesAllPaths(path string) bool { return path == "" || path == "/" || path == "/*" }

// ingressPorts are the ports at which a host is served: those that the status
// names, else HTTP's, and that of HTTPS where TLS covers the host.
func ingressPorts(ing *networkingv1.Ingress, host string) []frontendPort {
	var out []frontendPort
	for _, p := range ing.Status.LoadBalancer.Ingress {
		for _, s := range p.Ports {
			if s.Error == nil && s.Port > 0 && s.Port <= 65535 {
				out = append(out, frontendPort{uint16(s.Port), s.Port == portHTTPS})
			}
		}
	}
	if len(out) > 0 {
		return out
	}
	out = append(out, frontendPort{portHTTP, false})
	if hasTLS(ing, host) {
		out = append(out, frontendPort{portHTTPS, true})
	}
	return out
}

// hasTLS reports whether the spec of an Ingress has TLS for a host; "" matches any.
func hasTLS(ing *networkingv1.Ingress, host string) bool {
	return slices.ContainsFunc(ing.Spec.TLS, func(t networkingv1.IngressTLS) bool {
		return len(t.Hosts) == 0 || host == "" || slices.ContainsFunc(t.Hosts, func(h string) bool { return hostMatches(h, host) })
	})
}

// IngressBackends returns the names of the Services that an Ingress routes to. They are in its namespace.
func IngressBackends(ing *networkingv1.Ingress) []string {
	names := map[string]bool{}
	eachBackend(ing, func(backend *networkingv1.IngressServiceBackend, _, _ string) { names[backend.Name] = true })
	return slices.Sorted(maps.Keys(names))
}
