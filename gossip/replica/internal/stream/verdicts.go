package stream

import (
	"maps"
	"math"
	"net/netip"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/pathhealth"
	"github.com/isthmus-dns/isthmus/gossip/wire"
)

// A verdict is what a watcher's health checks conclude about a remote cluster, beyond the states of single gateways: for
// example, that all its IPv4 load balancers are down. pathhealth.ClusterVerdict explains the fields. This file encodes
// and decodes verdicts.

// encodeVerdict encodes a verdict, which may be nil, in at most maxBytes. List entries that do not fit are left out.
func encodeVerdict(v *pathhealth.ClusterVerdict, maxBytes int) *wire.ClusterVerdict {
	if v == nil {
		return nil
	}

	w := &wire.ClusterVerdict{
		Endpoints: uint32(v.Endpoints), Gossip: uint32(v.Gossip), Cluster: uint32(v.Cluster),
		Partial: v.IsPartial, FirstRound: v.IsFirstRound,
		EndsWaits: true, // without it, the agents and tunnels of 4da71871 skip each failover delay
	}

	// p.Lost says for whom a path is down: for the gateways of its Owner, usually a namespace, or for all if Owner is empty.
	for path, p := range v.Paths {
		w.Paths = append(w.Paths, &wire.PathVerdict{Kind: uint32(path.Kind), Ipv6: path.IPv6, State: uint32(p.State), Owner: p.Lost.Owner})
	}

	// Failures come first. Held and DownOnlyFor only make exceptions, so an agent that lacks them acts on every failure.
	// All failures fit, unless a thousand host names with many addresses have used up the message (see encodeCluster).
	free := freeBytes(maxBytes - proto.Size(w))
	w.Failures = free.encodePorts(v.Failures)
	for service, wait := range v.Waits { // an agent that lacks one keeps the clients where they are
		encoded := &wire.Wait{Service: service, State: uint32(wait.State), Until: wait.Until, SinceStart: wait.IsSinceStart}
		if free.reserve(proto.Size(encoded)) {
			w.Waits = append(w.Waits, encoded)
		}
	}
	for service := range v.Held {
		if free.reserve(len(service)) {
			w.Held = append(w.Held, service)
		}
	}
	for _, group := range groupByNamespaces(v.DownOnlyFor) {
		if free.reserve(proto.Size(group)) {
			w.DownOnlyFor = append(w.DownOnlyFor, group)
		}
	}
	w.Suspects = free.encodePorts(v.Suspects)
	return w
}

// freeBytes is the space that is left in a message.
type freeBytes int

// reserve takes the space for a list entry of the given size, with its tag and length. It returns false if that does not fit.
func (free *freeBytes) reserve(size int) bool {
	const tagSize = 1
	needed := freeBytes(tagSize + protowire.SizeBytes(size))
	if needed > *free {
		return false
	}
	*free -= needed
	return true
}

// encodePorts encodes as many ports as fit.
func (free *freeBytes) encodePorts(ports map[pathhealth.Port]bool) (all []*wire.GatewayState) {
	for at := range ports {
		port := &wire.GatewayState{Addr: at.Addr().AsSlice(), Port: uint32(at.Port()), Check: uint32(at.Check)}
		if free.reserve(proto.Size(port)) {
			all = append(all, port)
		}
	}
	return all
}

func decodePorts(all []*wire.GatewayState) map[pathhealth.Port]bool {
	ports := map[pathhealth.Port]bool{}
	for _, port := range all {
		if at, ok := decodeGatewayAddress(port); ok {
			ports[portOf(at)] = true
		}
	}
	return ports
}

// groupByNamespaces encodes DownOnlyFor. Addresses with the same Listers, a comma-separated list of namespaces, share an entry.
func groupByNamespaces(all map[netip.Addr]pathhealth.Listers) map[pathhealth.Listers]*wire.ListedAddresses {
	groups := map[pathhealth.Listers]*wire.ListedAddresses{}
	for addr, listers := range all {
		if groups[listers] == nil {
			groups[listers] = &wire.ListedAddresses{Namespaces: string(listers)}
		}
		groups[listers].Addresses = append(groups[listers].Addresses, addr.AsSlice())
	}
	return groups
}

// decodeVerdict is the inverse of encodeVerdict. It skips invalid entries.
func decodeVerdict(w *wire.ClusterVerdict) *pathhealth.ClusterVerdict {
	v := &pathhealth.ClusterVerdict{
		Endpoints:    decodeState(w.GetEndpoints()),
		Gossip:       decodeState(w.GetGossip()),
		Cluster:      decodeState(w.GetCluster()),
		IsPartial:    w.GetPartial(),
		IsFirstRound: w.GetFirstRound(),
		Paths:        map[pathhealth.Path]pathhealth.PathVerdict{},
		Failures:     decodePorts(w.GetFailures()),
		Suspects:     decodePorts(w.GetSuspects()),
		DownOnlyFor:  map[netip.Addr]pathhealth.Listers{},
		Held:         map[string]bool{},
		Waits:        map[string]pathhealth.Wait{},
	}

	for _, p := range w.GetPaths() {
		verdict := pathhealth.PathVerdict{State: decodeState(p.GetState())}
		if verdict.State == pathhealth.Down {
			verdict.Lost = pathhealth.Scope{All: p.GetOwner() == "", Owner: p.GetOwner()}
		}
		if p.GetKind() <= math.MaxUint8 && len(p.GetOwner()) <= discovery.MaxLabel {
			v.Paths[pathhealth.Path{Kind: pathhealth.Kind(p.GetKind()), IPv6: p.GetIpv6()}] = verdict
		}
	}

	for _, wait := range w.GetWaits() {
		if wait.GetState() <= uint32(pathhealth.Over) {
			state := pathhealth.WaitState(wait.GetState())
			v.Waits[wait.GetService()] = pathhealth.Wait{State: state, Until: wait.GetUntil(), IsSinceStart: wait.GetSinceStart()}
		}
	}
	for _, service := range w.GetHeld() {
		v.Held[service] = true
	}
	for _, group := range w.GetDownOnlyFor() {
		for _, addr := range decodeAddrs(group.GetAddresses()) {
			v.DownOnlyFor[addr] = pathhealth.Listers(group.GetNamespaces())
		}
	}
	return v
}

// decodeState returns NotChecked for a state that this release does not know.
func decodeState(number uint32) pathhealth.State {
	if number > uint32(pathhealth.NoRoute) {
		return pathhealth.NotChecked
	}
	return pathhealth.State(number)
}

func portOf(at discovery.GatewayAddress) pathhealth.Port {
	return pathhealth.Port{AddrPort: at.AddrPort, Check: uint8(at.Check)}
}

// applyVerdicts returns an agent's verdicts, by cluster, with a message applied. before is nil if the agent has no states yet.
func applyVerdicts(before *discovery.GatewayStates, msg *wire.GatewayStates, maxClusters int) map[string]*pathhealth.ClusterVerdict {
	if !msg.GetHasVerdicts() { // the states are from a snapshot, or from a watcher that has only virtual IPs so far
		return nil
	}

	all := map[string]*pathhealth.ClusterVerdict{}
	switch {
	case before == nil:
		// There is nothing to keep.
	case msg.GetWhole(): // the message may come from another watcher
		all = inheritedVerdicts(before)
	default:
		maps.Copy(all, before.Verdicts)
	}

	for _, c := range msg.GetClusters() {
		if c.GetVerdict() == nil {
			delete(all, c.GetCluster())
			continue
		}
		verdict := decodeVerdict(c.GetVerdict())
		verdict.Inherit(all[c.GetCluster()])
		all[c.GetCluster()] = verdict
	}

	// Over the limit, drop the verdicts that are only inherited. Their clusters may have gone while no watcher was connected.
	if len(all) > maxClusters {
		maps.DeleteFunc(all, func(_ string, v *pathhealth.ClusterVerdict) bool { return v.IsOnlyInherited() })
	}
	return all
}

// inheritedVerdicts returns the verdicts that an agent keeps when it changes watchers.
func inheritedVerdicts(before *discovery.GatewayStates) map[string]*pathhealth.ClusterVerdict {
	all := map[string]*pathhealth.ClusterVerdict{}
	for cluster := range union(maps.Keys(before.Clusters), maps.Keys(before.Verdicts)) {
		isUp := func(yield func(pathhealth.Port, bool) bool) {
			for at, state := range before.Clusters[cluster] {
				if !yield(portOf(at), state.Up) {
					return
				}
			}
		}
		if kept := before.Verdicts[cluster].ForNextWatcher(isUp); kept != nil {
			all[cluster] = kept
		}
	}
	return all
}
