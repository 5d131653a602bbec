package route

import (
	"github.com/isthmus-dns/isthmus/discovery"
)

// TranslatedPorts returns the ports of an external service whose endpoints listen on another number, each with that
// number, such as 80 with 8080. Only the tunnel and virtual IPs can translate such a port. For other clients, the
// record has a second port with the endpoints' number. The result is nil for most services.
func TranslatedPorts(s *discovery.Service) (targets map[discovery.Port]uint16) {
	if s.Kind != discovery.KindExternal || s.Pods == nil || len(s.Pods.Groups) == 0 {
		return nil
	}

	targets = map[discovery.Port]uint16{}
	for i, target := range s.Pods.Groups[0].Ports {
		if i < len(s.Ports) && target != s.Ports[i].Port {
			targets[s.Ports[i]] = target
		}
	}
	return targets
}
