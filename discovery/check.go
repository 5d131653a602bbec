package discovery

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// This file says which health checks a record calls for. Their results are in gatewaystates.go.

// Check is how other clusters test whether a gateway is up.
type Check uint8

// The kinds of checks. The numbers are part of the wire format.
const (
	CheckTCP  Check = 1
	CheckTLS  Check = 2
	CheckHTTP Check = 3
	CheckNone Check = 4
)

var checkNames = map[Check]string{0: "tcp", CheckTCP: "tcp", CheckTLS: "tls", CheckHTTP: "http", CheckNone: "none"}

// String is the check's name in records, metrics and the API.
func (c Check) String() string { return cmp.Or(checkNames[c], "unknown") }

// CheckPort returns the gateway's port at which g.Check is run for a service: the one that forwards to the service's
// first TCP port, preferably not one for metrics. Without such a port, or if s is nil, it is g.Port. 0 means that
// there is nothing to connect to.
func (g *Gateway) CheckPort(s *Service) uint16 {
	if s == nil {
		return g.Port
	}

	var metricsPort *Port
	for i := range s.Ports {
		p := &s.Ports[i]
		if !p.checkable() {
			continue
		}
		if !p.Metrics() {
			return g.PortFor(p)
		}
		if metricsPort == nil {
			metricsPort = p
		}
	}

	if metricsPort != nil {
		return g.PortFor(metricsPort)
	}
	return g.Port
}

// MaxPortChecks limits the ports of a service that are checked at one gateway.
const MaxPortChecks = 8

// PortCheck is a port of a gateway that is checked on behalf of a service.
type PortCheck struct {
	Port  uint16 // 0 stands for the whole address
	Check Check
	// Main reports that clients which look up only an address probably use this port. That holds for the web ports,
	// or for all if the service has none.
	Main bool
}

// PortChecks returns the ports at which a gateway is checked for a service, reusing the memory of checks: CheckPort,
// and the service's other TCP ports. Those get only a TCP check, because they may use a different protocol than the
// first.
func (g *Gateway) PortChecks(checks []PortCheck, s *Service) []PortCheck {
	checks = append(checks[:0], PortCheck{Port: g.CheckPort(s), Check: g.Check})
	if s != nil && len(s.Ports) > 1 {
		checks = g.appendPortChecks(checks, s.Ports)
	}

	if !slices.ContainsFunc(checks, func(c PortCheck) bool { return c.Main }) {
		checks[0].Main = true
	}
	return checks
}

// appendPortChecks adds a check for each port that has none yet, up to MaxPortChecks, and marks the main ones.
func (g *Gateway) appendPortChecks(checks []PortCheck, ports []Port) []PortCheck {
	check := CheckTCP
	if g.Check == CheckNone {
		check = CheckNone
	}
	hasWebPort := slices.ContainsFunc(ports, func(p Port) bool { return p.isWeb() })

	// Only TCP ports can be checked, so the first pass adds those. In the second, each other port shares the check of
	// a TCP port with the same number, or else takes the state of the whole address (allPorts).
	for _, isTCP := range []bool{true, false} {
		for i := range ports {
			p := &ports[i]
			if p.NoGateway || p.Metrics() || p.checkable() != isTCP {
				continue
			}

			port := g.PortFor(p)
			if !isTCP && indexOfCheck(checks, port) < 0 {
				port = allPorts
			}

			isMain := !hasWebPort || p.isWeb()
			if at := indexOfCheck(checks, port); at >= 0 {
				checks[at].Main = checks[at].Main || isMain
			} else if len(checks) < MaxPortChecks {
				checks = append(checks, PortCheck{Port: port, Check: check, Main: isMain})
			}
		}
	}
	return checks
}

func indexOfCheck(checks []PortCheck, port uint16) int {
	return slices.IndexFunc(checks, func(c PortCheck) bool { return c.Port == port })
}

// checkable reports whether a gateway can be checked at a port: only TCP answers.
func (p *Port) checkable() bool { return p.Protocol == TCP && !p.NoGateway }

// isWeb reports whether browsers and most other clients use the port.
func (p *Port) isWeb() bool {
	looksLikeWeb := p.Port == 80 || p.Port == 443 || p.Name == "http" || p.Name == "https"
	return p.checkable() && looksLikeWeb
}

// Metrics reports whether the port is only for monitoring, which scrapes each Pod directly. Many firewalls block it
// for remote clusters.
func (p *Port) Metrics() bool { return strings.Contains(p.Name, "metrics") }

// EndpointCheck says how an endpoint is checked that no kubelet checks: a machine
// outside Kubernetes, behind a Service without a selector. Only the local cluster knows
// it. Others see how many endpoints are ready.
type EndpointCheck struct {
	Endpoint netip.AddrPort
	Check    Check  // CheckTCP, CheckTLS or CheckHTTP
	Secure   bool   // HTTP inside TLS
	Path     string // the HTTP request path with its query; "" means "/"
}

// ServerCheck is the health check of a TCP port that `isthmus failover check` asks for. Only the exporting cluster uses
// it.
type ServerCheck struct {
	Port   uint16 // of the service
	Check  Check  // CheckTCP, CheckTLS or CheckHTTP
	Secure bool   // HTTP inside TLS
	Path   string // as in EndpointCheck
}

// maxCheckPath is the longest path of a ServerCheck.
const maxCheckPath = 1024

func (c *ServerCheck) validate() error {
	if c == nil {
		return nil
	}
	if c.Check < CheckTCP || c.Check > CheckHTTP || len(c.Path) > maxCheckPath {
		return fmt.Errorf("health check of port %d has an unknown type, or a path of more than %d bytes", c.Port, maxCheckPath)
	}
	return nil
}
