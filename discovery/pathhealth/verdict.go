// Package pathhealth decides whether the paths to a remote cluster work, from the best evidence that a watcher has:
//
//  1. An address's own check. Package probe keeps its result.
//  2. The other addresses of its path. They decide for those that have not been checked since, or cannot be, as with UDP.
//  3. Heartbeats, only where no check can tell.
//
// [Judge] turns that evidence into a [ClusterVerdict], which the watcher streams to its agents and tunnels.
// routing/route/health.go applies it to each export, and returns a [Health]. The package is pure, and knows
// neither the table nor how checks run.
package pathhealth

import (
	"maps"
	"net/netip"
)

// Path is a kind of gateway and an IP family, within one cluster.
type Path struct {
	Kind Kind
	IPv6 bool
}

// Kind is a discovery.GatewayKind, or External.
type Kind uint8

// External is the kind of the servers of external services. They share the fate of neither their cluster nor each other.
const External Kind = 255

// PathOf returns the path of an address.
func PathOf(kind Kind, addr netip.Addr) Path { return Path{kind, addr.Unmap().Is6()} }

// State is the health of a path, or of another part of a cluster.
type State uint8

// The states; the numbers are those of the wire.
const (
	NotChecked State = 0
	Undecided  State = 1 // this watcher has not seen it stop, so an earlier verdict stands
	Up         State = 2
	Silent     State = 3 // it does not reply, but that is too little evidence
	Down       State = 4
	NoRoute    State = 5 // the watcher cannot send there
)

// Scope selects the services that evidence applies to. The zero value selects none.
type Scope struct {
	All bool
	// Owner is the only namespace that the evidence is from, or Operator.
	Owner string
}

// Operator owns the gateways that no namespace controls: gateway sets and the tunnel. No namespace can have this name.
const Operator = "-"

// Covers reports whether the scope includes an owner's gateways.
func (s Scope) Covers(owner string) bool { return s.All || s.Owner != "" && s.Owner == owner }

// PathVerdict is the health of one path.
type PathVerdict struct {
	State State
	// Lost is for whom the path is down.
	Lost Scope
}

// Port is a discovery.GatewayAddress.
type Port struct {
	netip.AddrPort
	Check uint8
}

// ClusterVerdict is what a watcher has concluded about a remote cluster, beyond the states of single addresses. It is immutable.
type ClusterVerdict struct {
	Paths map[Path]PathVerdict
	// Endpoints and Gossip are checked only on a shared network.
	Endpoints, Gossip State
	// Cluster is Down if its heartbeats have stopped, and nothing of it replies.
	Cluster State

	// IsPartial reports that its addresses are beyond the rates. One without a state is then usable, unless it has failed.
	IsPartial bool
	// Failures are those for which the states have no room.
	Failures map[Port]bool
	// IsFirstRound reports that the watcher has not checked all addresses yet. Meanwhile, an agent keeps the Inherited failures,
	// which an earlier watcher has found.
	IsFirstRound bool
	Inherited    map[Port]bool

	// DownOnlyFor has the addresses that are down only by the checks of listed ports, with those who have listed them.
	DownOnlyFor map[netip.Addr]Listers
	// Held has the single writers, as NAME.NAMESPACE, whose export fails but keeps its clients: see route.HoldKeeper.
	Held map[string]bool
	// Waits has the failed exports of services with a failover delay, by the same names.
	Waits map[string]Wait

	// Suspects are the ports that have failed their first checks, but too few to be down.
	Suspects map[Port]bool
}

// Spares reports whether an address that is down is so only for other namespaces than an owner.
func (v *ClusterVerdict) Spares(owner string, addr netip.Addr) bool {
	listers, isListed := v.DownOnlyFor[addr]
	return isListed && !listers.Has(owner)
}

// HasFailed reports whether a port without a state is down. v may be nil.
func (v *ClusterVerdict) HasFailed(p Port) bool { return v != nil && (v.Failures[p] || v.Inherited[p]) }

// IsAnyDown reports whether the verdict takes out more than single addresses. v may be nil.
func (v *ClusterVerdict) IsAnyDown() bool {
	if v == nil {
		return false
	}
	for _, path := range v.Paths {
		if path.State == Down {
			return true
		}
	}
	return v.Endpoints == Down || v.Cluster == Down
}

// Equal reports whether two verdicts, which may be nil, say the same.
func (v *ClusterVerdict) Equal(o *ClusterVerdict) bool {
	if v == o || v == nil || o == nil {
		return v == o
	}
	return v.Endpoints == o.Endpoints && v.Gossip == o.Gossip && v.Cluster == o.Cluster &&
		v.IsPartial == o.IsPartial && v.IsFirstRound == o.IsFirstRound &&
		maps.Equal(v.Paths, o.Paths) && maps.Equal(v.Failures, o.Failures) && maps.Equal(v.Inherited, o.Inherited) &&
		maps.Equal(v.DownOnlyFor, o.DownOnlyFor) && maps.Equal(v.Held, o.Held) && maps.Equal(v.Waits, o.Waits) &&
		maps.Equal(v.Suspects, o.Suspects)
}
