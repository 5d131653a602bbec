package stream

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"net/netip"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/pathhealth"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/wire"
	"github.com/isthmus-dns/isthmus/pkg/compare"
)

// The watcher checks the health of gateways and resolves their host names. Health is about one address. A verdict is
// about more of a cluster, such as "all its IPv4 load balancers are down". This file encodes those states for agents, and
// applies them there.
//
// The watcher's side begins at SetGateways, and the agent's at ApplyGateways. Both hold an immutable
// discovery.GatewayStates. A message changes its fields at the agent as follows:
//
//	Clusters         health, by cluster            replaced for each cluster in the message
//	Hosts            resolved names, by cluster    merged: a name that the message lacks keeps its addresses
//	Verdicts         by cluster                    see inheritedVerdicts; cleared if HasVerdicts is unset
//	Virtual, Ports   virtual IPs                   kept: they have their own message
//
// A message usually has only the clusters that have changed. One that is marked as whole first clears the health of all.
//
// A watcher's states are preliminary until it has checked every gateway, and final from then on. An agent that has final
// states from an earlier watcher ignores preliminary ones (package agent).

const (
	// maxHosts bounds the merged host names of one cluster at an agent. A watcher resolves up to 1,024 for each cluster.
	maxHosts = 2048
	// messageOverhead is an upper bound for the bytes that a message takes besides the gateways of a cluster.
	messageOverhead = 64
)

// clusterStates has the health of one cluster's gateways.
type clusterStates = map[discovery.GatewayAddress]discovery.GatewayState

// SetGateways sends the health, the host names and the verdicts in g to agents. It ignores the virtual IPs in g.
func (s *Service) SetGateways(g *discovery.GatewayStates, preliminary bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	states := &discovery.GatewayStates{
		Clusters: g.Clusters, Hosts: g.Hosts, Verdicts: g.Verdicts, Preliminary: preliminary, Joining: g.Joining,
	}
	before := s.gateways.Load()
	if before != nil {
		states.Virtual, states.Ports = before.Virtual, before.Ports
	}
	if before.Equal(states) {
		return
	}
	s.gateways.Store(states)
	s.changed.Notify()

	// Sending only the changes requires that agents have applied the previous states, and will apply these. That is
	// certain only if both are final.
	var base *discovery.GatewayStates // nil: all clusters are sent
	wasFinal := before != nil && !before.Preliminary
	if wasFinal && !preliminary {
		base = before
	}
	for m := range gatewaysSince(states, base) {
		s.updates.add(gatewaysMessage(m))
	}
}

// Gateways returns the states last sent to agents.
func (s *Service) Gateways() *discovery.GatewayStates { return s.gateways.Load() }

// EncodeGateways returns the states of all clusters in one message, for an agent's snapshot.
func EncodeGateways(g *discovery.GatewayStates) *wire.GatewayStates {
	all := &wire.GatewayStates{Whole: true, Preliminary: g.Preliminary, HasVerdicts: g.Verdicts != nil}
	for m := range gatewaysSince(g, nil) { // all clusters
		all.Clusters = append(all.Clusters, m.Clusters...)
	}
	return all
}

// gatewaysSince returns messages with the clusters whose states differ between old and g. If old is nil, they have all
// clusters, and the first message is marked as whole. There is always at least one message.
//
// A message is full at half of rpc.MaxMessage. A cluster is never split, so a larger one gets a message of its own.
func gatewaysSince(g, old *discovery.GatewayStates) iter.Seq[*wire.GatewayStates] {
	return func(yield func(*wire.GatewayStates) bool) {
		m := &wire.GatewayStates{Whole: old == nil, Preliminary: g.Preliminary, Joining: g.Joining, HasVerdicts: g.Verdicts != nil}
		size := 0 // of the clusters in m

		// A cluster that only old has is sent without states, which clears its health at the agent.
		base := cmp.Or(old, &discovery.GatewayStates{})
		clusters := union(maps.Keys(g.Clusters), maps.Keys(g.Hosts), maps.Keys(g.Verdicts),
			maps.Keys(base.Clusters), maps.Keys(base.Hosts), maps.Keys(base.Verdicts))
		for cluster := range clusters {
			if isUnchanged(g, base, cluster) {
				continue
			}
			c := encodeCluster(g, cluster)

			// Begin a further message if this one gets too large. It is not marked as whole, or it would replace the first.
			size += proto.Size(c)
			if size > rpc.MaxMessage/2 && len(m.Clusters) > 0 {
				if !yield(m) {
					return
				}
				m = &wire.GatewayStates{Preliminary: g.Preliminary, Joining: g.Joining, HasVerdicts: g.Verdicts != nil}
				size = proto.Size(c)
			}
			m.Clusters = append(m.Clusters, c)
		}
		yield(m)
	}
}

// encodeCluster encodes all states of one cluster, so that they fit a message. The health and the host names take up to
// 950 KB, and the verdict gets the remaining space.
func encodeCluster(g *discovery.GatewayStates, cluster string) *wire.ClusterGateways {
	c := encodeHealthAndHosts(cluster, g.Clusters[cluster], g.Hosts[cluster])
	freeForVerdict := rpc.MaxMessage - messageOverhead - proto.Size(c)
	c.Verdict = encodeVerdict(g.Verdicts[cluster], freeForVerdict)
	return c
}

func isUnchanged(g, old *discovery.GatewayStates, cluster string) bool {
	return compare.SharedMapsEqual(g.Clusters[cluster], old.Clusters[cluster]) &&
		g.Hosts[cluster].Equal(old.Hosts[cluster]) &&
		g.Verdicts[cluster].Equal(old.Verdicts[cluster])
}

// encodeHealthAndHosts encodes the health and the resolved host names of one cluster's gateways.
func encodeHealthAndHosts(cluster string, states clusterStates, hosts discovery.GatewayHosts) *wire.ClusterGateways {
	w := &wire.ClusterGateways{Cluster: cluster, States: make([]*wire.GatewayState, 0, len(states))}
	for at, s := range states {
		if !at.Addr().IsValid() {
			continue
		}
		rttMicros := (max(s.RTT, 0) + time.Microsecond - 1) / time.Microsecond // rounded up, because 0 means not measured
		w.States = append(w.States, &wire.GatewayState{
			Addr: at.Addr().AsSlice(), Port: uint32(at.Port()), Check: uint32(at.Check), Up: s.Up, RttMicros: uint32(rttMicros),
		})
	}

	for name, addrs := range hosts {
		w.Hosts = append(w.Hosts, &wire.GatewayHost{Name: name, Addresses: encodeAddrs(addrs)})
	}
	return w
}

// ApplyGateways returns an agent's states with a message applied. before may be nil. If nothing changes, it returns before
// itself. Invalid entries are skipped.
//
// Host names are kept even by a whole message, because a watcher that starts during a DNS outage cannot resolve them.
func ApplyGateways(before *discovery.GatewayStates, msg *wire.GatewayStates, limits part.Limits) (*discovery.GatewayStates, error) {
	next := &discovery.GatewayStates{
		Clusters:    map[string]clusterStates{},
		Hosts:       map[string]discovery.GatewayHosts{},
		Verdicts:    applyVerdicts(before, msg, limits.Clusters),
		Preliminary: msg.GetPreliminary(),
		Joining:     msg.GetJoining(),
	}
	if before != nil {
		maps.Copy(next.Hosts, before.Hosts)
		next.Virtual, next.Ports = before.Virtual, before.Ports
		if !msg.GetWhole() {
			maps.Copy(next.Clusters, before.Clusters)
		}
	}

	for _, c := range msg.GetClusters() {
		applyHealthAndHosts(next, c)
	}

	// The host names of clusters that are gone accumulate. If too many clusters have names, start again without the old
	// names. In that second call hasOldHosts is false, so the recursion ends.
	hasOldHosts := before != nil && len(before.Hosts) > 0
	if hasOldHosts && len(next.Hosts) > limits.Clusters {
		withoutHosts := *before
		withoutHosts.Hosts = nil
		return ApplyGateways(&withoutHosts, msg, limits)
	}

	if max(len(next.Hosts), len(next.Clusters), len(next.Verdicts)) > limits.Clusters {
		return nil, fmt.Errorf("gateways of more than %d clusters: %w", limits.Clusters, part.ErrTooLarge)
	}
	if before.Equal(next) {
		return before, nil
	}
	return next, nil
}

// applyHealthAndHosts replaces the health of one cluster's gateways in next, and merges their host names.
func applyHealthAndHosts(next *discovery.GatewayStates, c *wire.ClusterGateways) {
	cluster := c.GetCluster()
	states, hosts := decodeHealthAndHosts(c)

	delete(next.Clusters, cluster)
	if len(states) > 0 {
		next.Clusters[cluster] = states
	}

	// Merge into a clone, because the previous states share the map. Beyond maxHosts, the message's names replace the known ones.
	if known := next.Hosts[cluster]; len(known) > 0 && len(known)+len(hosts) <= maxHosts {
		merged := maps.Clone(known)
		maps.Copy(merged, hosts)
		hosts = merged
	}
	if len(hosts) > 0 {
		next.Hosts[cluster] = hosts
	}
}

// decodeHealthAndHosts is the inverse of encodeHealthAndHosts. It skips invalid entries.
func decodeHealthAndHosts(c *wire.ClusterGateways) (clusterStates, discovery.GatewayHosts) {
	states := make(clusterStates, len(c.GetStates()))
	for _, s := range c.GetStates() {
		if at, ok := decodeGatewayAddress(s); ok {
			states[at] = discovery.GatewayState{Known: true, Up: s.GetUp(), RTT: time.Duration(s.GetRttMicros()) * time.Microsecond}
		}
	}

	hosts := make(discovery.GatewayHosts, len(c.GetHosts()))
	for _, h := range c.GetHosts() {
		hosts[h.GetName()] = decodeAddrs(h.GetAddresses())
	}
	return states, hosts
}

// decodeGatewayAddress returns false for an invalid address or port, and for a kind of health check that this release
// does not know.
func decodeGatewayAddress(s *wire.GatewayState) (_ discovery.GatewayAddress, ok bool) {
	addr, ok := netip.AddrFromSlice(s.GetAddr())
	if !ok || s.GetPort() > math.MaxUint16 || s.GetCheck() > uint32(discovery.CheckHTTP) {
		return discovery.GatewayAddress{}, false
	}
	return discovery.GatewayAddress{AddrPort: netip.AddrPortFrom(addr, uint16(s.GetPort())), Check: discovery.Check(s.GetCheck())}, true
}

// AnyUp reports whether a gateway or an endpoint of a cluster is up. g may be nil. store.Sweeper takes that as a sign of life.
func AnyUp(g *discovery.GatewayStates, cluster string) bool {
	if g == nil {
		return false
	}

	if verdict := g.Verdicts[cluster]; verdict != nil && verdict.Endpoints == pathhealth.Up {
		return true
	}
	for _, state := range g.Clusters[cluster] {
		if state.Up {
			return true
		}
	}
	return false
}

// OnlyAddresses returns the resolved host names and the virtual IPs without any health, or nil if there are none. An
// agent uses it when the health may be outdated. The result is preliminary, so that any states from a watcher replace it.
func OnlyAddresses(g *discovery.GatewayStates) *discovery.GatewayStates {
	hasAddresses := g != nil && (len(g.Hosts) > 0 || g.Virtual != nil)
	if !hasAddresses {
		return nil
	}
	return &discovery.GatewayStates{Hosts: g.Hosts, Virtual: g.Virtual, Ports: g.Ports, Preliminary: true}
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
