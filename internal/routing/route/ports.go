package route

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

// TranslatedPorts returns the ports of an external service (an Istio ServiceEntry) whose target port differs from the
// port itself, each with its target port. If clients connect to port 80 and the servers listen on 8080, the result maps
// port 80 to 8080. It is empty for all other services.
//
// Such a port works only through the tunnel or a virtual IP, which forward it to the target port. Clients that get the
// servers' addresses from DNS must connect to the target port themselves.
func TranslatedPorts(s *discovery.Service) map[discovery.Port]uint16 {
	if s.Kind != discovery.KindExternal {
		return nil
	}

	// An external service has no Pods, but its record lists its servers in that field if a port is translated.
	servers := s.Pods
	if servers == nil || len(servers.Groups) == 0 {
		return nil
	}

	// Servers are grouped by the ports on which they listen. Those of an external service all use the same ports.
	targetPorts := servers.Groups[0].Ports // in the order of s.Ports

	translated := map[discovery.Port]uint16{}
	for i, port := range s.Ports {
		if i < len(targetPorts) && targetPorts[i] != port.Port {
			translated[port] = targetPorts[i]
		}
	}
	return translated
}

// closedPorts returns the gateway ports that are down on all of a cluster's addresses.
func (v *View) closedPorts(cluster string, service *discovery.Service, hops []Hop) (ports []uint16) {
	if len(service.Ports) < 2 {
		return nil // the hops' health already says whether a single port is down
	}

	for _, check := range hops[0].Gateway.PortChecks(nil, service) {
		mayBeOpen := func(h Hop) bool {
			_, state := v.findState(cluster, service, checkKey(h.Addr, check))
			return !state.Known || state.Up
		}
		if !slices.ContainsFunc(hops, mayBeOpen) {
			ports = append(ports, check.Port)
		}
	}
	return ports
}
