package publisher

import (
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// closedAddr is a link-local address that RFC 3927 reserves. Tunnels of all releases refuse to connect to it.
var closedAddr = netip.MustParseAddr("169.254.0.0")

// heldRecord returns what is published while the guard holds the loss of a service. wanted is the source's record, nil if it
// has none. The tunnel authorizes connections by the published record, so withdrawn access must show in it at once. The result is
// nil if no record can express that: then the loss is not held.
func heldRecord(published, wanted []byte) []byte {
	was, want := &wire.Service{}, &wire.Service{}
	if proto.Unmarshal(published, was) != nil || proto.Unmarshal(wanted, want) != nil {
		return nil
	}
	held := proto.CloneOf(was)
	if wanted != nil {
		held.Clients, held.ClientRules, held.CheckLocal, held.Audit = want.Clients, want.ClientRules, want.CheckLocal, want.Audit
	}
	held.Subsets = nil
	listsMachines := discovery.Kind(was.Kind) == discovery.KindExternal // its Endpoints, with the targets of translated ports
	if !listsMachines {
		held.Pods = nil // other Pods may get their addresses
	}
	if imports(was) || imports(want) { // so its ClusterIP must not be dialled either
		held.Pods = &wire.ServicePods{}
	}
	removed := func(p *wire.Port) bool {
		return !slices.ContainsFunc(want.Ports, func(o *wire.Port) bool { return o.Port == p.Port && o.Protocol == p.Protocol })
	}
	if was.Tunnel && (!want.Tunnel || slices.ContainsFunc(was.Ports, removed)) {
		closeTunnel(held)
	}
	if proto.Equal(held, was) {
		return published
	}
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(held)
	if err != nil || len(value) > part.MaxRecord {
		return nil
	}
	return value
}

// imports reports whether a service's ClusterIP may route to the tunnel.
func imports(s *wire.Service) bool { return s.Pods != nil && !s.Pods.BesideClusterIp }

// standingOf returns what the budget needs of a held record that the source no longer has. The record does not say whether its Service
// was routed, so any that imports counts as that.
func standingOf(key string, published []byte) record {
	host, service := &wire.Host{}, &wire.Service{}
	switch {
	case hostKind.has(key) && proto.Unmarshal(published, host) == nil:
		return record{since: host.Since}
	case serviceKind.has(key) && proto.Unmarshal(published, service) == nil:
		return record{since: service.ExportedAt, routed: imports(service)}
	}
	return record{}
}

// closeTunnel changes a record so that its name still resolves in all clusters, but the tunnel refuses connections to it. It uses
// only fields that released tunnels obey. A tunnel connects to the first cluster IP, or to the member that a client names. DNS
// ignores the cluster IPs of external and headless services, and answers with their endpoints.
func closeTunnel(s *wire.Service) {
	if discovery.Kind(s.Kind) == discovery.KindClusterIP {
		s.Kind = uint32(discovery.KindExternal)
		if len(s.Endpoints) == 0 {
			for _, addr := range s.ClusterIps {
				s.Endpoints = append(s.Endpoints, &wire.Endpoint{Addr: addr, Ready: true})
			}
		}
	}
	s.ClusterIps = [][]byte{closedAddr.AsSlice()}
	for _, e := range s.Endpoints {
		e.Hostname = ""
	}
}
