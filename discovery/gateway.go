package discovery

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// GatewayKind is where a gateway's address comes from.
type GatewayKind uint8

// The kinds; the numbers are those of the wire.
const (
	GatewayStatic       GatewayKind = 1 // written in watcher.yaml or an annotation
	GatewayLoadBalancer GatewayKind = 2
	GatewayNodePort     GatewayKind = 3
	GatewayIngress      GatewayKind = 4
	GatewayAPI          GatewayKind = 5 // gateway.networking.k8s.io
	GatewayTunnel       GatewayKind = 6 // for the tunnels of other clusters only
)

var gatewayKindNames = map[GatewayKind]string{
	GatewayStatic: "static", GatewayLoadBalancer: "loadbalancer", GatewayNodePort: "nodeport",
	GatewayIngress: "ingress", GatewayAPI: "gateway", GatewayTunnel: "tunnel",
}

// String is the kind's name in _why and in the API.
func (k GatewayKind) String() string { return cmp.Or(gatewayKindNames[k], "unknown") }

// Check is how other clusters test whether a gateway is up.
type Check uint8

// The checks; the numbers are those of the wire.
const (
	CheckTCP  Check = 1
	CheckTLS  Check = 2
	CheckHTTP Check = 3
	CheckNone Check = 4
)

var checkNames = map[Check]string{0: "tcp", CheckTCP: "tcp", CheckTLS: "tls", CheckHTTP: "http", CheckNone: "none"}

// String is the check's name in records, metrics and the API.
func (c Check) String() string { return cmp.Or(checkNames[c], "unknown") }

// Gateway is an address in front of a cluster that clients elsewhere can
// reach: either IP addresses or a host name that the viewer resolves.
type Gateway struct {
	Addresses []netip.Addr
	Hostname  string // without the trailing dot; only when Addresses is empty
	Port      uint16 // for ports that set none of their own; 0 = the service's port
	Kind      GatewayKind
	Zone      string
	Weight    uint32 // relative to the other gateways; 0 means 1
	Check     Check  // 0 means CheckTCP
	// IsLeaving marks the old node of a rollout. Clients get it only while no other gateway is as healthy.
	IsLeaving bool
}

// CheckPort is the port at which a gateway is checked in its own way on behalf of a
// service: where a client finds the first TCP port that it serves and that is not
// for metrics, else its own. 0 means that there is nothing to connect to. s is nil
// for a gateway on its own.
func (g *Gateway) CheckPort(s *Service) uint16 {
	if s == nil {
		return g.Port
	}
	metrics := -1
	for i := range s.Ports {
		switch p := &s.Ports[i]; {
		case !p.checkable():
		case !p.Metrics():
			return g.PortFor(p)
		case metrics < 0:
			metrics = i
		}
	}
	if metrics >= 0 {
		return g.PortFor(&s.Ports[metrics])
	}
	return g.Port
}

// MaxPortChecks limits the ports of a service that are checked at one gateway.
const MaxPortChecks = 8

// PortCheck is a port of a gateway that is checked on behalf of a service.
type PortCheck struct {
	Port  uint16 // 0 stands for the whole address
	Check Check
	// Main reports that it is probably the port of clients who look up only an address: a web
	// port, or any if there is none.
	Main bool
}

// PortChecks returns the ports at which a gateway is checked for a service, reusing the memory of checks: CheckPort,
// and the service's other TCP ports. Those get only a TCP check, because they may use a different protocol than the
// first.
func (g *Gateway) PortChecks(checks []PortCheck, s *Service) []PortCheck {
	checks = append(checks[:0], PortCheck{Port: g.CheckPort(s), Check: g.Check, Main: true})
	if s == nil || len(s.Ports) < 2 {
		return checks
	}
	other, web := CheckTCP, slices.ContainsFunc(s.Ports, func(p Port) bool { return p.isWeb() })
	if g.Check == CheckNone {
		other = CheckNone
	}
	checks[0].Main = false
	for _, tcp := range []bool{true, false} {
		for i := range s.Ports {
			p := &s.Ports[i]
			if p.NoGateway || p.Metrics() || p.checkable() != tcp {
				continue
			}
			port := g.PortFor(p)
			has := func(c PortCheck) bool { return c.Port == port }
			if !tcp && !slices.ContainsFunc(checks, has) {
				port = 0 // UDP doesn't answer
			}
			at := slices.IndexFunc(checks, has)
			if at < 0 && len(checks) == MaxPortChecks {
				continue
			}
			if at < 0 {
				at, checks = len(checks), append(checks, PortCheck{Port: port, Check: other})
			}
			checks[at].Main = checks[at].Main || !web || p.isWeb()
		}
	}
	if !slices.ContainsFunc(checks, func(c PortCheck) bool { return c.Main }) {
		checks[0].Main = true
	}
	return checks
}

// PortFor is where a client finds a port of a service at the gateway.
func (g *Gateway) PortFor(p *Port) uint16 { return cmp.Or(p.Gateway, g.Port, p.Port) }

// checkable reports whether a gateway can be checked at a port: only TCP answers.
func (p *Port) checkable() bool { return p.Protocol == TCP && !p.NoGateway }

// isWeb reports whether browsers and most other clients use the port.
func (p *Port) isWeb() bool {
	return p.checkable() && (p.Port == 80 || p.Port == 443 || p.Name == "http" || p.Name == "https")
}

// Metrics reports whether the port is only for monitoring, which scrapes each Pod directly. Many firewalls block it
// for remote clusters.
func (p *Port) Metrics() bool { return strings.Contains(p.Name, "metrics") }

// DefaultGatewaySet is the set of services that name none.
const DefaultGatewaySet = "default"

// GatewaySet is a named list of gateways. Services refer to a set by name, so
// that many services don't repeat addresses.
type GatewaySet struct {
	Name     string
	Gateways []Gateway
}

// NotReached starts the problem of a service that no remote cluster can reach.
const NotReached = "other clusters can't reach it"

// RemedyExpose is how the remedy for a missing gateway begins. It needs an API server.
const RemedyExpose = "let Kubernetes make one (expose in watcher.yaml), or "

// RemedyTunnel says how a cluster gets a tunnel.
//
// Deprecated: it does not hold after `isthmus connect --no-tunnel`. Read [Access.Remedy].
const RemedyTunnel = "repeat `isthmus connect`, which installs one. Without Kubernetes, write `tunnel` into watcher.yaml"

// Access is how clients in other clusters reach a service. The zero value means
// that they reach it at the Service's own port.
type Access struct {
	// Problem says why no client in another cluster reaches the service, and Remedy
	// what to do about it. Both are empty if they reach it.
	Problem, Remedy string
	Code            finding.Code // of the problem
	// Note says how they reach it, if the owner may want to know.
	Note string
}

// String is the problem with its remedy, "" if there is none.
func (a Access) String() string {
	if a.Problem == "" {
		return ""
	}
	return a.Problem + ": " + a.Remedy
}

// AccessTo returns how clients in other clusters reach a service of this one. Logs,
// Events, conditions and the API all show this text. It depends on what the cluster
// publishes, and not on whether gateways answer.
func (c *Cluster) AccessTo(s *Service) Access {
	gateways := c.GatewaysFor(s)
	if c.Network != "" && (len(s.Endpoints) > 0 || len(gateways) == 0 && s.Total() == 0) {
		return Access{} // clusters on the network reach its endpoints, or will when there are any
	}
	if s.Tunnel && len(gateways) == 0 {
		return Access{Code: finding.NoTunnel, Problem: NotReached + ", the cluster has no tunnel", Remedy: finding.RemedyTunnel}
	}
	if len(gateways) == 0 {
		return Access{Code: finding.NoGateway, Problem: NotReached + ", it has no gateway", Remedy: RemedyExpose + s.GatewayRemedy()}
	}
	first := slices.IndexFunc(s.Ports, func(p Port) bool { return !p.NoGateway })
	if s.Tunnel || first < 0 {
		return Access{}
	}
	p := &s.Ports[first]
	if slices.ContainsFunc(gateways, func(g Gateway) bool { return g.PortFor(p) == p.Port }) {
		return Access{}
	}
	return Access{Note: fmt.Sprintf("its gateways listen on port %d instead of %d", gateways[0].PortFor(p), p.Port)}
}

// GatewayRemedy says how the owner of a service gives it a gateway.
func (s *Service) GatewayRemedy() string {
	return fmt.Sprintf("add %s, annotation isthmus.dev/gateway, or gateway set %q in watcher.yaml", s.exposureOptions(), s.gatewaySetName())
}

// exposureOptions lists the objects that can expose the service to remote clusters. A headless Service cannot be a
// LoadBalancer, and an Ingress handles only HTTP.
func (s *Service) exposureOptions() string {
	headless := s.Kind == KindHeadless
	switch tcp := len(s.Ports) == 0 || slices.ContainsFunc(s.Ports, func(p Port) bool { return p.Protocol == TCP }); {
	case headless && tcp:
		return "an Ingress or Gateway"
	case headless:
		return "a Gateway"
	case !tcp:
		return "a load balancer or Gateway"
	}
	return "a load balancer, an Ingress or Gateway"
}
