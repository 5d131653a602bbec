package discovery

import (
	"net/netip"

	"github.com/isthmus-dns/isthmus/internal/model/access"
)

// The tunnel is an optional proxy that carries connections between clusters over mutual TLS. This file has what the
// tunnel of the exporting cluster reads in a record: which clients may connect, and which servers it dials for them.

// AcceptsTunnel reports whether remote clusters may connect to the service through the tunnel.
func (s *Service) AcceptsTunnel() bool { return s.Tunnel || s.Switching }

// Policy returns who may connect to this export of the given cluster.
func (s *Service) Policy(cluster string) access.Policy {
	return access.Policy{Cluster: cluster, Rules: s.Clients, CheckLocal: s.CheckLocal, Audit: s.Audit}
}

// Pods are the serving endpoints of a service, for the tunnel of the exporting cluster to dial. A record has them if:
//
//   - the Service imports remote endpoints, so that its ClusterIP may route back to the tunnel,
//   - it is routed per request, so that its servers must be told apart, or
//   - it is external, and a port has another number at its endpoints.
type Pods struct {
	Groups []PodGroup
	// BesideClusterIP reports that the Service does not import, so its ClusterIP still serves if the list is outdated.
	BesideClusterIP bool
	// BackendIP is the same fallback for a routed Service, whose own ClusterIP always routes to the tunnel. It is the
	// ClusterIP of the backend Service, which selects the Pods. It may be invalid.
	BackendIP netip.Addr
}

// PodGroup has Pods with the same port numbers. During a rollout, a named port can have several.
type PodGroup struct {
	Ports []uint16 // for each of Service.Ports; 0 if the Pods lack that port
	Addrs []netip.Addr
}

// At returns the addresses of the Pods for the port with that index in Service.Ports.
func (p *Pods) At(port int) (all []netip.AddrPort) {
	for _, g := range p.Groups {
		if port < len(g.Ports) && g.Ports[port] != 0 {
			for _, a := range g.Addrs {
				all = append(all, netip.AddrPortFrom(a, g.Ports[port]))
			}
		}
	}
	return all
}
