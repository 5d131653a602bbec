package stream

import (
	"maps"
	"math"
	"net/netip"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// maxInherited is how many targets a watcher has for one cluster. It bounds what an agent collects from many short-lived watchers.
const maxInherited = 1 << 15

// encodeVerdict encodes a verdict, which may be nil, in at most room bytes. All failures fit, unless the cluster also has a thousand
// host names with many addresses. They come first, because an agent that lacks the rest acts on all of them.
func encodeVerdict(v *pathhealth.ClusterVerdict, room int) *wire.ClusterVerdict {
	if v == nil {
		return nil
	}

	w := &wire.ClusterVerdict{
		Endpoints: uint32(v.Endpoints), Gossip: uint32(v.Gossip), Cluster: uint32(v.Cluster),
		Partial: v.IsPartial, FirstRound: v.IsFirstRound,
	}
	for path, p := range v.Paths {
		w.Paths = append(w.Paths, &wire.PathVerdict{Kind: uint32(path.Kind), Ipv6: path.IPv6, State: uint32(p.State), Owner: p.Lost.Owner})
	}

	room -= proto.Size(w)
	fits := func(size int) bool {
		const tag = 1
		size = tag + protowire.SizeBytes(size)
		if size > room {
			return false
		}
		room -= size
		return true
	}

	for at := range v.Failures {
		failure := &wire.GatewayState{Addr: at.Addr().AsSlice(), Port: uint32(at.Port()), Check: uint32(at.Check)}
		if fits(proto.Size(failure)) {
			w.Failures = append(w.Failures, failure)
		}
	}
	for service := range v.Held {
		if fits(len(service)) {
			w.Held = append(w.Held, service)
		}
	}
	for _, listed := range encodeListed(v.DownOnlyFor) {
		if fits(proto.Size(listed)) {
			w.DownOnlyFor = append(w.DownOnlyFor, listed)
		}
	}
	return w
}

// encodeListed groups addresses by their namespaces.
func encodeListed(all map[netip.Addr]pathhealth.Listers) map[pathhealth.Listers]*wire.ListedAddresses {
	groups := map[pathhealth.Listers]*wire.ListedAddresses{}
	for addr, listers := range all {
		if groups[listers] == nil {
			groups[listers] = &wire.ListedAddresses{Namespaces: string(listers)}
		}
		groups[listers].Addresses = append(groups[listers].Addresses, addr.AsSlice())
	}
	return groups
}

// decodeVerdict leaves out invalid entries.
func decodeVerdict(w *wire.ClusterVerdict) *pathhealth.ClusterVerdict {
	v := &pathhealth.ClusterVerdict{
		Endpoints: decodeState(w.GetEndpoints()), Gossip: decodeState(w.GetGossip()), Cluster: decodeState(w.GetCluster()),
		IsPartial: w.GetPartial(), IsFirstRound: w.GetFirstRound(),
		Paths: map[pathhealth.Path]pathhealth.PathVerdict{}, Failures: map[pathhealth.Port]bool{},
		DownOnlyFor: map[netip.Addr]pathhealth.Listers{}, Held: map[string]bool{},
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
	for _, failure := range w.GetFailures() {
		if at, ok := decodeGatewayAddress(failure); ok {
			v.Failures[portOf(at)] = true
		}
	}

	for _, service := range w.GetHeld() {
		v.Held[service] = true
	}
	for _, listed := range w.GetDownOnlyFor() {
		for _, addr := range decodeAddrs(listed.GetAddresses()) {
			v.DownOnlyFor[addr] = pathhealth.Listers(listed.GetNamespaces())
		}
	}
	return v
}

// decodeState reads a state that this version does not know as no evidence.
func decodeState(number uint32) pathhealth.State {
	if number > uint32(pathhealth.NoRoute) {
		return pathhealth.NotChecked
	}
	return pathhealth.State(number)
}

func portOf(at discovery.GatewayAddress) pathhealth.Port {
	return pathhealth.Port{AddrPort: at.AddrPort, Check: uint8(at.Check)}
}

// applyVerdicts returns the verdicts after a message. g may be nil.
func applyVerdicts(g *discovery.GatewayStates, w *wire.GatewayStates, maxClusters int) map[string]*pathhealth.ClusterVerdict {
	if !w.GetHasVerdicts() { // an older watcher would never end them
		return nil
	}

	all := map[string]*pathhealth.ClusterVerdict{}
	switch {
	case g == nil:
	case w.GetWhole():
		all = knownFailures(g)
	default:
		maps.Copy(all, g.Verdicts)
	}

	for _, c := range w.GetClusters() {
		if c.GetVerdict() == nil {
			delete(all, c.GetCluster())
			continue
		}
		verdict := decodeVerdict(c.GetVerdict())
		verdict.Inherit(all[c.GetCluster()])
		all[c.GetCluster()] = verdict
	}

	if len(all) > maxClusters { // some are of clusters that have gone while no watcher was connected
		maps.DeleteFunc(all, func(_ string, v *pathhealth.ClusterVerdict) bool { return v.Inherited != nil && !v.IsFirstRound })
	}
	return all
}

// knownFailures returns what an agent keeps when it changes watchers. The new one may not even know a dead cluster, which cannot send
// it its records.
func knownFailures(g *discovery.GatewayStates) map[string]*pathhealth.ClusterVerdict {
	all := map[string]*pathhealth.ClusterVerdict{}
	for cluster := range union(maps.Keys(g.Clusters), maps.Keys(g.Verdicts)) {
		var kept pathhealth.ClusterVerdict
		if earlier := g.Verdicts[cluster]; earlier != nil {
			kept = *earlier
		}

		failures := map[pathhealth.Port]bool{}
		maps.Copy(failures, kept.Failures)
		if len(kept.Inherited) <= maxInherited {
			maps.Copy(failures, kept.Inherited)
		} else {
			kept.DownOnlyFor = nil // it is inherited with them
		}
		for at, state := range g.Clusters[cluster] {
			if state.Up {
				delete(failures, portOf(at))
			} else {
				failures[portOf(at)] = true
			}
		}

		kept.Held = nil // only the watcher that holds a service could release it
		kept.Failures, kept.Inherited, kept.IsFirstRound = nil, failures, false
		if len(failures) > 0 || kept.IsAnyDown() {
			all[cluster] = &kept
		}
	}
	return all
}
