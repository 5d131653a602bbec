package export

import (
	"cmp"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

// frontend forwards external traffic to the Service and has its own addresses: an Ingress, or a Gateway with its attached routes.
type frontend struct {
	name     string // "Ingress shop/web"
	gateways []discovery.Gateway
	// ports are the frontend's ports that forward to each Service port, by its index.
	ports map[int][]frontendPort
}

type frontendPort struct {
	port uint16
	tls  bool
}

// fromFrontends uses the Ingresses and Gateways that route to the Service.
func fromFrontends(in *serviceState, _ bool) (f gatewayResult) {
	ingresses := in.ingressFrontends(&f)
	gateways := in.gatewayFrontends(slices.DeleteFunc(slices.Clone(in.Routes), (*Route).isCreated), &f)
	f.useFrontends(in.ports, append(ingresses, gateways...))
	return f
}

const tooManyFormat = "only the first %d %s that point to it are considered"

// useFrontends turns frontends into gateways. All gateways of a record share one port mapping, so the frontend that serves the most ports
// defines it, and others are used only if they match.
func (f *gatewayResult) useFrontends(ports []port, frontends []frontend) {
	if len(frontends) == 0 {
		f.reportUnusable()
	}
	most, name := 0, ""
	for i := range frontends {
		if n := len(frontends[i].ports); n > most {
			f.ports, most, name = frontends[i].selectPorts(ports), n, frontends[i].name
		}
	}
	for i := range frontends {
		if slices.Equal(frontends[i].selectPorts(ports), f.ports) {
			f.gateways = append(f.gateways, frontends[i].gateways...)
		} else {
			f.note("%s is not used: its ports differ from those of %s", frontends[i].name, name)
		}
	}
}

// selectPorts picks a frontend port for each Service port. It prefers the same number, because a client that resolves an address connects
// to that port; then the same use of TLS; then the lowest number.
func (f *frontend) selectPorts(ports []port) []uint16 {
	out := make([]uint16, len(ports)) // 0: not routed
	for i, candidates := range f.ports {
		secure := ports[i].usesTLS()
		out[i] = slices.MinFunc(candidates, func(x, y frontendPort) int {
			return cmp.Or(
				trueFirst(x.port == ports[i].number, y.port == ports[i].number),
				trueFirst(x.tls == secure, y.tls == secure),
				cmp.Compare(x.port, y.port),
			)
		}).port
	}
	return out
}

func (f *frontend) addPort(index int, o frontendPort) {
	if !slices.Contains(f.ports[index], o) {
		f.ports[index] = append(f.ports[index], o)
	}
}

// allZones returns the zones of the options, and the service zone of KEP-1645.
func (o *Options) allZones() []string { return append(slices.Clone(o.zones()), "svc.clusterset.local") }

// hostNames returns the names that remote clients use for the Service. "*." covers the per-cluster and per-endpoint names.
func (in *serviceState) hostNames(aliases []string) []string {
	var out []string
	for _, zone := range in.Opts.allZones() {
		name := in.Service.Name + "." + in.Service.Namespace + "." + zone
		out = append(out, name, "*."+name)
	}
	return append(out, aliases...)
}

// acceptsAnyHost reports whether the annotation enables rules for all hosts.
func (in *serviceState) acceptsAnyHost() bool { return in.keyword == gatewayIngress }

// usesHost reports whether clients of the Service use a host name that both a listener and one of a
// route's hosts cover. A listener without a host name and a route without hosts cover all.
func (in *serviceState) usesHost(listener string, hosts []string) bool {
	return in.acceptsAnyHost() || slices.ContainsFunc(in.hosts, func(name string) bool {
		return hostsIntersect(listener, []string{name}) && hostsIntersect(name, hosts)
	})
}

// hasExclusiveHost reports whether any of a rule's hosts belongs only to this Service. A wildcard covers other Services too, and a single
// path may route to any of them.
func (in *serviceState) hasExclusiveHost(hosts ...string) bool {
	return in.acceptsAnyHost() || slices.ContainsFunc(hosts, func(host string) bool { return !SharedHost(host) && in.usesHost(host, nil) })
}

// SharedHost reports whether a rule's host matches more than one name. Only then do the rule's paths matter.
func SharedHost(host string) bool { return host == "" || host[0] == '*' }

// noteUnused remembers an Ingress or route that points to the Service, but for other hosts or paths. The remedy names it if the Service has
// no gateway. Of several, the first by name is kept.
func (f *gatewayResult) noteUnused(name string) { f.unused = min(cmp.Or(f.unused, name), name) }

// findPort returns the index of the Service port with that protocol and that number or name, or -1. TCP and UDP may have the same number.
func findPort(ports []port, number int32, name string, protocol discovery.Protocol) int {
	return slices.IndexFunc(ports, func(p port) bool {
		return p.Protocol == protocol && (int32(p.number) == number || number == 0 && name != "" && p.name == name)
	})
}

// statusAddress converts a load balancer address. It prefers the IP address to the host name, which needs a DNS lookup.
func statusAddress(ip, host string) GatewayAddress {
	if ip == "" {
		return GatewayAddress{Type: "Hostname", Value: host}
	}
	return GatewayAddress{Value: ip}
}

// statusGateways makes gateways of the addresses in a status.
func (o *Options) statusGateways(name string, kind discovery.GatewayKind, all []GatewayAddress, r *report) []discovery.Gateway {
	var out []discovery.Gateway
	for _, a := range all {
		var t target
		var err error
		switch a.Type {
		case "", "IPAddress":
			t.addr, err = o.parseGatewayAddr(a.Value)
		case "Hostname":
			t.host, err = o.parseGatewayHost(a.Value)
		default:
			continue
		}
		if err != nil {
			r.skip("%s: %v", name, err)
			continue
		}
		out = append(out, t.gateway(kind))
	}
	return out
}
