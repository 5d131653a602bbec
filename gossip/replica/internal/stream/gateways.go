package stream

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/immutable"
)

const (
	// maxHosts is from how many host names of a cluster on an agent drops the oldest. A watcher resolves 1,024 for each
	// cluster.
	maxHosts = 2048
	// messageOverhead is more than the fields around the gateways of a cluster take.
	messageOverhead = 64
	// maxKey is the length of the longest name of a service, NAME.NAMESPACE.
	maxKey = 2*discovery.MaxLabel + 1
)

// SetGateways sends gateway states to agents.
func (s *Service) SetGateways(g *discovery.GatewayStates, preliminary bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	states := &discovery.GatewayStates{Clusters: g.Clusters, Hosts: g.Hosts, Verdicts: g.Verdicts, Preliminary: preliminary}
	before := s.gateways.Load()
	if before != nil {
		states.Virtual, states.Ports = before.Virtual, before.Ports
	}
	if before.Equal(states) {
		return
	}
	s.gateways.Store(states)
	s.changed.Notify()
	if before == nil || preliminary || before.Preliminary {
		before = nil // an agent may have ignored the last ones
	}
	for m := range gatewaysSince(states, before) {
		s.updates.add(gatewaysMessage(m))
	}
}

// Gateways returns the states last sent to agents.
func (s *Service) Gateways() *discovery.GatewayStates { return s.gateways.Load() }

// SetVirtualIPs sends all virtual IPs to agents, and their port mappings to the tunnel.
func (s *Service) SetVirtualIPs(all map[discovery.Key][]netip.Addr, ports map[discovery.Key][]discovery.VirtualPort) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.gateways.Load()
	states := ptr.Deref(before, discovery.GatewayStates{Preliminary: true})
	states.Virtual, states.Ports = validVirtualIPs(s, all), validVirtualIPs(s, ports)
	if before.SameAddresses(&states) {
		return
	}
	s.gateways.Store(&states)
	s.changed.Notify()
	s.updates.add(virtualIPsMessage(&states, before))
}

// validVirtualIPs leaves out the virtual IPs for which released agents would refuse the whole message.
func validVirtualIPs[T any](s *Service, all map[discovery.Key][]T) map[discovery.Key][]T {
	var valid []discovery.Key
	for service := range all {
		if len(service) <= maxKey {
			valid = append(valid, service)
		}
	}
	if len(valid) == len(all) && len(all) <= discovery.MaxVirtualIPs {
		return all
	}
	slices.Sort(valid)
	kept := map[discovery.Key][]T{}
	for _, service := range valid[:min(len(valid), discovery.MaxVirtualIPs)] {
		kept[service] = all[service]
	}
	s.dedupLog.Error("virtual IPs not sent to agents: they are invalid or too many", "skipped", len(all)-len(kept))
	return kept
}

// AnyUp reports whether a gateway or an endpoint of a cluster is up.
func AnyUp(g *discovery.GatewayStates, cluster string) bool {
	if g != nil {
		if verdict := g.Verdicts[cluster]; verdict != nil && verdict.Endpoints == pathhealth.Up {
			return true
		}
		for _, state := range g.Clusters[cluster] {
			if state.Up {
				return true
			}
		}
	}
	return false
}

// OnlyAddresses drops all states, and returns nil if nothing is left. Even preliminary states are better then.
func OnlyAddresses(g *discovery.GatewayStates) *discovery.GatewayStates {
	if g == nil || len(g.Hosts) == 0 && g.Virtual == nil {
		return nil
	}
	return &discovery.GatewayStates{Hosts: g.Hosts, Virtual: g.Virtual, Ports: g.Ports, Preliminary: true}
}

// EncodeGateways returns all that is known in one message, for the disk.
func EncodeGateways(g *discovery.GatewayStates) *wire.GatewayStates {
	all := &wire.GatewayStates{Whole: true, Preliminary: g.Preliminary, HasVerdicts: g.Verdicts != nil}
	for m := range gatewaysSince(g, nil) {
		all.Clusters = append(all.Clusters, m.Clusters...)
	}
	return all
}

// gatewaysSince returns messages with the clusters that differ from an older version, with all if that is nil. There
// are several if one would be larger than rpc.MaxMessage. One cluster's gateways take up to 950 KB.
func gatewaysSince(g, old *discovery.GatewayStates) iter.Seq[*wire.GatewayStates] {
	return func(yield func(*wire.GatewayStates) bool) {
		m, size := &wire.GatewayStates{Whole: old == nil, Preliminary: g.Preliminary, HasVerdicts: g.Verdicts != nil}, 0
		old := cmp.Or(old, &discovery.GatewayStates{})
		clusters := union(maps.Keys(g.Clusters), maps.Keys(g.Hosts), maps.Keys(g.Verdicts),
			maps.Keys(old.Clusters), maps.Keys(old.Hosts), maps.Keys(old.Verdicts))
		for cluster := range clusters {
			isSame := immutable.Equal(g.Clusters[cluster], old.Clusters[cluster]) && g.Hosts[cluster].Equal(old.Hosts[cluster])
			if isSame && g.Verdicts[cluster].Equal(old.Verdicts[cluster]) {
				continue
			}

			c := encodeGatewaysOf(cluster, g.Clusters[cluster], g.Hosts[cluster])
			c.Verdict = encodeVerdict(g.Verdicts[cluster], rpc.MaxMessage-messageOverhead-proto.Size(c))
			size += proto.Size(c)
			if size > rpc.MaxMessage/2 && len(m.Clusters) > 0 {
				if !yield(m) {
					return
				}
				m = &wire.GatewayStates{Preliminary: g.Preliminary, HasVerdicts: g.Verdicts != nil}
				size = proto.Size(c)
			}
			m.Clusters = append(m.Clusters, c)
		}
		yield(m)
	}
}

// union returns the set of all keys.
func union[K comparable](all ...iter.Seq[K]) map[K]bool {
	set := map[K]bool{}
	for _, keys := range all {
		for key := range keys {
			set[key] = true
		}
	}
	return set
}

func encodeGatewaysOf(cluster string, states map[discovery.GatewayAddress]discovery.GatewayState, hosts discovery.GatewayHosts) *wire.ClusterGateways {
	w := &wire.ClusterGateways{Cluster: cluster, States: make([]*wire.GatewayState, 0, len(states))}
	for at, s := range states {
		if !at.Addr().IsValid() {
			continue
		}
		rtt := (max(s.RTT, 0) + time.Microsecond - 1) / time.Microsecond // rounded up: 0 is not measured
		w.States = append(w.States, &wire.GatewayState{
			Addr: at.Addr().AsSlice(), Port: uint32(at.Port()), Check: uint32(at.Check), Up: s.Up, RttMicros: uint32(rtt),
		})
	}
	for name, addrs := range hosts {
		w.Hosts = append(w.Hosts, &wire.GatewayHost{Name: name, Addresses: encodeAddrs(addrs)})
	}
	return w
}

// ApplyGateways returns g after a message, or the same pointer if the message says nothing new. Invalid entries
// are skipped. A host name that the watcher does not mention keeps its addresses: a watcher that starts
// while the DNS fails can't tell them.
func ApplyGateways(g *discovery.GatewayStates, w *wire.GatewayStates, limits part.Limits) (*discovery.GatewayStates, error) {
	next := &discovery.GatewayStates{
		Clusters: map[string]map[discovery.GatewayAddress]discovery.GatewayState{}, Hosts: map[string]discovery.GatewayHosts{}, Preliminary: w.GetPreliminary(),
		Verdicts: applyVerdicts(g, w, limits.Clusters),
	}
	if g != nil {
		maps.Copy(next.Hosts, g.Hosts)
		next.Virtual, next.Ports = g.Virtual, g.Ports
		if !w.GetWhole() {
			maps.Copy(next.Clusters, g.Clusters)
		}
	}
	for _, c := range w.GetClusters() {
		states, hosts := decodeGatewaysOf(c)
		delete(next.Clusters, c.GetCluster())
		if len(states) > 0 {
			next.Clusters[c.GetCluster()] = states
		}
		if known := next.Hosts[c.GetCluster()]; len(known) > 0 && len(known)+len(hosts) <= maxHosts {
			known = maps.Clone(known)
			maps.Copy(known, hosts)
			hosts = known
		}
		if len(hosts) > 0 {
			next.Hosts[c.GetCluster()] = hosts
		}
	}
	switch {
	case g != nil && len(g.Hosts) > 0 && len(next.Hosts) > limits.Clusters: // most are of clusters that are gone
		withoutHosts := *g
		withoutHosts.Hosts = nil
		return ApplyGateways(&withoutHosts, w, limits)
	case max(len(next.Hosts), len(next.Clusters), len(next.Verdicts)) > limits.Clusters:
		return nil, fmt.Errorf("gateways of more than %d clusters: %w", limits.Clusters, part.ErrTooLarge)
	case g.Equal(next):
		return g, nil
	}
	return next, nil
}

// decodeGatewaysOf leaves out invalid entries, and checks that this version does not know.
func decodeGatewaysOf(c *wire.ClusterGateways) (map[discovery.GatewayAddress]discovery.GatewayState, discovery.GatewayHosts) {
	states, hosts := make(map[discovery.GatewayAddress]discovery.GatewayState, len(c.GetStates())), make(discovery.GatewayHosts, len(c.GetHosts()))
	for _, s := range c.GetStates() {
		if at, ok := decodeGatewayAddress(s); ok {
			states[at] = discovery.GatewayState{Known: true, Up: s.GetUp(), RTT: time.Duration(s.GetRttMicros()) * time.Microsecond}
		}
	}
	for _, h := range c.GetHosts() {
		hosts[h.GetName()] = decodeAddrs(h.GetAddresses())
	}
	return states, hosts
}

func decodeGatewayAddress(s *wire.GatewayState) (_ discovery.GatewayAddress, ok bool) {
	addr, ok := netip.AddrFromSlice(s.GetAddr())
	at := discovery.GatewayAddress{AddrPort: netip.AddrPortFrom(addr, uint16(s.GetPort())), Check: discovery.Check(s.GetCheck())}
	return at, ok && s.GetPort() <= math.MaxUint16 && s.GetCheck() <= uint32(discovery.CheckHTTP)
}

func encodeAddrs(addrs []netip.Addr) (out [][]byte) {
	for _, a := range addrs {
		if a.IsValid() {
			out = append(out, a.AsSlice())
		}
	}
	return out
}

// decodeAddrs skips invalid addresses.
func decodeAddrs(list [][]byte) []netip.Addr {
	addrs := make([]netip.Addr, 0, len(list))
	for _, b := range list {
		if addr, ok := netip.AddrFromSlice(b); ok {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// virtualIPsMessage returns the changes of virtual IPs from old, which may be nil, to g.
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

// EncodeVirtualIPs returns all virtual IPs in one message, for the disk.
func EncodeVirtualIPs(g *discovery.GatewayStates) *wire.VirtualIPs {
	return virtualIPsMessage(g, nil).GetVirtualIps()
}

// ApplyVirtualIPs returns the states with the virtual IPs of a message. Invalid entries are skipped.
func ApplyVirtualIPs(g *discovery.GatewayStates, w *wire.VirtualIPs) (*discovery.GatewayStates, error) {
	next := ptr.Deref(g, discovery.GatewayStates{Preliminary: true})
	all, ports := map[discovery.Key][]netip.Addr{}, map[discovery.Key][]discovery.VirtualPort{}
	if !w.GetWhole() {
		maps.Copy(all, next.Virtual)
		maps.Copy(ports, next.Ports)
	}
	for _, v := range w.GetServices() {
		service := discovery.Key(v.GetService())
		if len(service) > maxKey {
			continue
		}
		addrs := decodeAddrs(v.GetAddresses())
		if all[service] = addrs; len(addrs) == 0 {
			delete(all, service)
		}
		delete(ports, service)
		for _, p := range v.GetPorts() {
			if max(p.GetPort(), p.GetAt()) > math.MaxUint16 || p.GetProtocol() > math.MaxUint8 {
				continue
			}
			ports[service] = append(ports[service], discovery.VirtualPort{Protocol: discovery.Protocol(p.GetProtocol()), Port: uint16(p.GetPort()), At: uint16(p.GetAt())})
		}
	}
	if n := max(len(all), len(ports)); n > discovery.MaxVirtualIPs {
		return nil, fmt.Errorf("virtual IPs of %d services: %w", n, part.ErrTooLarge)
	}
	next.Virtual, next.Ports = all, ports
	return &next, nil
}
