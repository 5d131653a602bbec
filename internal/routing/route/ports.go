package route

import "github.com/isthmus-dns/isthmus/discovery"

// TranslatedPorts returns the ports of an external service that only the tunnel and virtual IPs have, each with the number that its
// endpoints listen on. The record has another port with that number. The result is nil for most services.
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
