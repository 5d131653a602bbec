package discovery

import (
	"cmp"
	"net/netip"
)

// Gateway is an address in front of a cluster that clients elsewhere can
// reach: either IP addresses or a host name that the clients' cluster resolves.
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

// PortFor returns the gateway's port that forwards to a port of a service.
func (g *Gateway) PortFor(p *Port) uint16 { return cmp.Or(p.Gateway, g.Port, p.Port) }

// allPorts is the port number that stands for a whole address.
const allPorts = 0

// GatewaySet is a named list of gateways. Services refer to a set by name, so
// that many services don't repeat addresses.
type GatewaySet struct {
	Name     string
	Gateways []Gateway
}

// DefaultGatewaySet is the set of services that name none.
const DefaultGatewaySet = "default"

// gatewaySetName is the name of the gateway set that serves the service unless it has
// gateways of its own.
func (s *Service) gatewaySetName() string { return cmp.Or(s.GatewaySet, DefaultGatewaySet) }

// GatewayKind is where a gateway's address comes from.
type GatewayKind uint8

// The kinds of gateways. The numbers are part of the wire format.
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

// String returns the kind's name in the TXT records of _why queries, and in the API.
func (k GatewayKind) String() string { return cmp.Or(gatewayKindNames[k], "unknown") }
