package publisher

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/wire"
)

// After a mass deletion, the guard holds the lost services: they stay published, so that their names keep resolving. But
// the tunnel authorizes connections by the published record, so any access that the source has withdrawn must disappear
// from that record at once.

// heldRecord returns the record to publish while the guard holds the loss of a service. desiredValue is the source's
// record, or nil if it has none. The result is nil if no record can express the withdrawn access: then the loss is not
// held.
func heldRecord(publishedValue, desiredValue []byte) []byte {
	published, desired := &wire.Service{}, &wire.Service{}
	if proto.Unmarshal(publishedValue, published) != nil || proto.Unmarshal(desiredValue, desired) != nil {
		return nil
	}

	// The rules for clients follow the source. Stored data: a peer's archive can return a record of the local cluster that has
	// client_rules, which would override them.
	held := proto.CloneOf(published)
	if desiredValue != nil {
		held.Clients = desired.Clients
		held.ClientRules = nil
		held.CheckLocal = desired.CheckLocal
		held.Audit = desired.Audit
	}

	// The Pods are withdrawn, because other Pods may get their addresses. An external service lists machines in that
	// field, and they stay: if a ServiceEntry maps port 80 to 8080, the tunnel finds the target port only there.
	held.Subsets = nil
	if discovery.Kind(published.Kind) != discovery.KindExternal {
		held.Pods = nil
	}

	// If Pods is nil, the tunnel dials the ClusterIP instead. That would be a loop for a Service that imports, because
	// the tunnel may be among its endpoints. An empty list leaves the tunnel nothing to dial.
	if mayRouteToTunnel(published) || mayRouteToTunnel(desired) {
		held.Pods = &wire.ServicePods{}
	}

	if withdrawsTunnelAccess(published, desired) {
		held.Withdrawn = true
		closeTunnel(held)
	}

	if proto.Equal(held, published) {
		return publishedValue
	}
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(held)
	if err != nil || len(value) > part.MaxRecord {
		return nil
	}
	return value
}

// withdrawsTunnelAccess reports whether the source has taken a service, or one of its ports, out of the tunnel. That
// includes a deleted service, for which desired is empty.
func withdrawsTunnelAccess(published, desired *wire.Service) bool {
	if !published.Tunnel {
		return false
	}

	isRemoved := func(old *wire.Port) bool {
		isSame := func(p *wire.Port) bool { return p.Port == old.Port && p.Protocol == old.Protocol }
		return !slices.ContainsFunc(desired.Ports, isSame)
	}
	return !desired.Tunnel || slices.ContainsFunc(published.Ports, isRemoved)
}

// mayRouteToTunnel reports whether a service's ClusterIP may route to the tunnel, instead of its own Pods. The record
// then lists Pods to dial instead of the ClusterIP, not beside it. That includes internalTrafficPolicy: Local, which the
// record does not tell apart.
func mayRouteToTunnel(s *wire.Service) bool { return s.Pods != nil && !s.Pods.BesideClusterIp }

// closeTunnel closes a withdrawn service for the tunnels of 4da71871, which do not read that flag. Its name still resolves in all
// clusters:
//
//   - A tunnel connects to the first cluster IP, so that becomes part.WithdrawnAddr.
//   - A tunnel also connects to an endpoint that a client names, so the endpoints lose their host names.
//   - DNS must not answer with that address. For external and headless services it answers with the endpoints, so a
//     ClusterIP service becomes external. If it lists no endpoints, its real cluster IPs take their place.
func closeTunnel(s *wire.Service) {
	if discovery.Kind(s.Kind) == discovery.KindClusterIP {
		s.Kind = uint32(discovery.KindExternal)
		if len(s.Endpoints) == 0 {
			for _, addr := range s.ClusterIps {
				s.Endpoints = append(s.Endpoints, &wire.Endpoint{Addr: addr, Ready: true})
			}
		}
	}

	s.ClusterIps = [][]byte{part.WithdrawnAddr.AsSlice()}
	for _, e := range s.Endpoints {
		e.Hostname = ""
	}
}
