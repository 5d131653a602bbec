package discovery

import "net/netip"

// VirtualIPs selects which clients get a service's virtual IP: a local Service that forwards to remote gateways.
type VirtualIPs uint8

// The values of `import.virtualIPs`. The numbers are part of the wire format.
const (
	VirtualIPsNeeded VirtualIPs = 0 // clients that are sent to remote clusters, if gateways there have other ports
	VirtualIPsAlways VirtualIPs = 1 // all clients
	VirtualIPsNever  VirtualIPs = 2
)

// MaxVirtualIPs limits the virtual IPs of a cluster. Even with the longest names, that many fit into the message
// that carries them to agents.
const MaxVirtualIPs = 5_000

// MaxVirtualPorts limits the ports of virtual IPs that route to the local tunnel. They are sent in the same message.
const MaxVirtualPorts = 16_000

// VirtualPort is a port of a virtual IP that routes to the local tunnel.
type VirtualPort struct {
	Protocol Protocol
	Port     uint16 // the port of the virtual IP, which is also that of the service
	At       uint16 // the port of the tunnel to which it forwards
}

// VirtualIPs returns a service's virtual IPs, one for each family of addresses.
func (g *GatewayStates) VirtualIPs(service Key) []netip.Addr {
	if g == nil {
		return nil
	}
	return g.Virtual[service]
}
