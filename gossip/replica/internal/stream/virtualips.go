package stream

import (
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net/netip"
	"slices"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/wire"
)

// Agents return virtual IPs in DNS answers. If one points to the tunnel, the tunnel also needs its port mappings. The
// addresses and the mappings are kept in discovery.GatewayStates, but have their own message, which lists the changed
// services.
//
// GatewayStates.Virtual is nil until the virtual IPs are known. The first message after that is marked as whole, and replaces
// what an agent has from an earlier watcher.

// maxKey is the length of the longest name of a service, NAME.NAMESPACE.
const maxKey = 2*discovery.MaxLabel + 1

// SetVirtualIPs sends all virtual IPs to agents, and their port mappings to the tunnel.
func (s *Service) SetVirtualIPs(addrs map[discovery.Key][]netip.Addr, ports map[discovery.Key][]discovery.VirtualPort) {
	s.mu.Lock()
	defer s.mu.Unlock()

	before := s.gateways.Load()
	states := ptr.Deref(before, discovery.GatewayStates{Preliminary: true}) // no gateway was checked yet
	states.Virtual = validVirtualIPs(addrs, s.dedupLog)
	states.Ports = validVirtualIPs(ports, s.dedupLog)
	if before.SameAddresses(&states) { // it compares the virtual IPs and their ports, too
		return
	}

	s.gateways.Store(&states)
	s.changed.Notify()
	s.updates.add(virtualIPsMessage(&states, before))
}

// validVirtualIPs leaves out the services that agents do not accept. They skip a name
// that is too long, and refuse the whole message for one service beyond the limit.
func validVirtualIPs[T any](all map[discovery.Key][]T, log *slog.Logger) map[discovery.Key][]T {
	var valid []discovery.Key
	for service := range all {
		if len(service) <= maxKey {
			valid = append(valid, service)
		}
	}
	if len(valid) == len(all) && len(all) <= discovery.MaxVirtualIPs {
		return all
	}

	slices.Sort(valid) // so that the same services are kept each time
	kept := map[discovery.Key][]T{}
	for _, service := range valid[:min(len(valid), discovery.MaxVirtualIPs)] {
		kept[service] = all[service]
	}
	log.Error("virtual IPs not sent to agents: they are invalid or too many", "skipped", len(all)-len(kept))
	return kept
}

// virtualIPsMessage returns the changes of virtual IPs from old, which may be nil, to g. A removed service has no addresses.
func virtualIPsMessage(g, old *discovery.GatewayStates) *wire.StreamMessage {
	w := &wire.VirtualIPs{Whole: old == nil || old.Virtual == nil}
	if w.Whole {
		old = &discovery.GatewayStates{}
	}

	for service := range union(maps.Keys(g.Virtual), maps.Keys(g.Ports), maps.Keys(old.Virtual), maps.Keys(old.Ports)) {
		addrs, ports := g.Virtual[service], g.Ports[service]
		if slices.Equal(addrs, old.Virtual[service]) && slices.Equal(ports, old.Ports[service]) {
			continue
		}

		v := &wire.VirtualIP{Service: string(service), Addresses: encodeAddrs(addrs)}
		for _, p := range ports {
			v.Ports = append(v.Ports, &wire.VirtualPort{Protocol: uint32(p.Protocol), Port: uint32(p.Port), At: uint32(p.At)})
		}
		w.Services = append(w.Services, v)
	}
	return &wire.StreamMessage{Body: &wire.StreamMessage_VirtualIps{VirtualIps: w}}
}

// EncodeVirtualIPs returns all virtual IPs in one message, for an agent's snapshot.
func EncodeVirtualIPs(g *discovery.GatewayStates) *wire.VirtualIPs {
	return virtualIPsMessage(g, nil).GetVirtualIps()
}

// ApplyVirtualIPs returns a copy of an agent's states, which may be nil, with a message applied. Invalid entries are skipped.
func ApplyVirtualIPs(g *discovery.GatewayStates, w *wire.VirtualIPs) (*discovery.GatewayStates, error) {
	next := ptr.Deref(g, discovery.GatewayStates{Preliminary: true})
	addrs, ports := map[discovery.Key][]netip.Addr{}, map[discovery.Key][]discovery.VirtualPort{}
	if !w.GetWhole() {
		maps.Copy(addrs, next.Virtual)
		maps.Copy(ports, next.Ports)
	}

	for _, v := range w.GetServices() {
		if service := discovery.Key(v.GetService()); len(service) <= maxKey {
			setOrDelete(addrs, service, decodeAddrs(v.GetAddresses()))
			setOrDelete(ports, service, decodeVirtualPorts(v.GetPorts()))
		}
	}

	if n := max(len(addrs), len(ports)); n > discovery.MaxVirtualIPs {
		return nil, fmt.Errorf("virtual IPs of %d services: %w", n, part.ErrTooLarge)
	}
	next.Virtual, next.Ports = addrs, ports
	return &next, nil
}

// decodeVirtualPorts skips invalid ports.
func decodeVirtualPorts(encoded []*wire.VirtualPort) (ports []discovery.VirtualPort) {
	for _, p := range encoded {
		if max(p.GetPort(), p.GetAt()) > math.MaxUint16 || p.GetProtocol() > math.MaxUint8 {
			continue
		}
		ports = append(ports, discovery.VirtualPort{
			Protocol: discovery.Protocol(p.GetProtocol()), Port: uint16(p.GetPort()), At: uint16(p.GetAt()),
		})
	}
	return ports
}

// setOrDelete replaces a service's list. An empty list has no entry.
func setOrDelete[T any](all map[discovery.Key][]T, service discovery.Key, list []T) {
	if len(list) == 0 {
		delete(all, service)
	} else {
		all[service] = list
	}
}
