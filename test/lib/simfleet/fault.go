package simfleet

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

// victim is the cluster that fails. It is the nearest remote one, and has the first priority.
const victim = 1

type faultKind string

// These are faults of the victim.
const (
	lostCluster faultKind = "cluster"
	lostPath    faultKind = "path" // one kind of gateway in one IP family
	lostZone    faultKind = "zone"
	lostGateway faultKind = "gateway" // one port of one address
	lostTenant  faultKind = "tenant"  // a firewall on the gateways and node ports of the largest namespace
	lostPorts   faultKind = "ports"   // a firewall on those of every second service
	lostTCP     faultKind = "tcp"     // a firewall on those of all services with a TCP port
	lostNetwork faultKind = "network" // the shared network, while gossip takes another way
	lostGossip  faultKind = "gossip"
	listing     faultKind = "listing" // another namespace lists closed ports at the addresses of an export
)

// These are faults of the local cluster, so all remote ones share them.
const (
	cutOff       faultKind = "cut-off"
	cutOffGossip faultKind = "cut-off-gossip"
	lostUplink   faultKind = "uplink"         // gossip takes another way
	egressPorts  faultKind = "egress-ports"   // as lostPorts
	newPolicy    faultKind = "network-policy" // it keeps only the watchers from the endpoints
)

// effect is what happens to a connection.
type effect string

const (
	works   effect = ""
	drops   effect = "drops"
	refuses effect = "refuses"
	loses   effect = "loses" // some packets, which clients repeat
)

func (e effect) fails() bool { return e == drops || e == refuses }

// fault says what does not work.
type fault struct {
	kind   faultKind
	effect effect
	// example is an export of the victim, and addr one of its addresses. They select the path, zone or gateway.
	example *export
	addr    netip.Addr
}

func (f fault) String() string {
	return fmt.Sprintf("%s %s near %s (%s)", f.kind, f.effect, f.addr, f.example.kind)
}

func (f *fleet) drawFault(example *export) fault {
	return fault{
		kind: pick(f.random, lostCluster, lostCluster, lostCluster, lostCluster, lostPath, lostPath, lostZone, lostGateway, lostTenant,
			lostPorts, lostTCP, lostNetwork, lostGossip, listing, cutOff, cutOffGossip, lostUplink, lostUplink, egressPorts, newPolicy),
		effect:  pick(f.random, drops, drops, drops, drops, refuses, refuses, loses),
		example: example,
		addr:    pick(f.random, example.addrs...),
	}
}

// hits reports whether the fault is between the clients and one address of an export.
func (f fault) hits(e *export, addr netip.Addr) bool {
	isInCluster := e.kind != byExternal
	isGateway := e.kind != byEndpoint // the cluster's own watcher reports single endpoints
	hasOwnPort := isGateway && (sharedHosts[e.kind] == 0 || e.kind == byNodePort)
	isFirewalled := hasOwnPort && e.number%2 == f.example.number%2

	switch {
	case e.cluster == localCluster:
		return false
	case f.kind == cutOff, f.kind == lostUplink:
		return true
	case f.kind == egressPorts:
		return isFirewalled
	case e.cluster != victim:
		return false
	}

	switch f.kind {
	case lostCluster:
		return isInCluster
	case lostPath:
		return isInCluster && isGateway && gatewayKinds[e.kind] == gatewayKinds[f.example.kind] && addr.Is4() == f.addr.Is4()
	case lostZone:
		return isGateway && zoneOf(addr) == zoneOf(f.addr)
	case lostGateway:
		return isGateway && addr == f.addr && e.port == f.example.port
	case lostTenant:
		return hasOwnPort && e.namespace == "shop"
	case lostPorts:
		return isFirewalled
	case lostTCP:
		return hasOwnPort && e.hasTCP()
	case lostNetwork:
		return !isGateway
	}
	return false
}

// isolates reports whether the fault is between a cluster's watchers and all others.
func (f fault) isolates(cluster int) bool {
	if cluster == localCluster {
		return f.kind == cutOff || f.kind == cutOffGossip
	}
	return cluster == victim && (f.kind == lostCluster || f.kind == lostGossip)
}

// faults are those at one time, the earliest first.
type faults []fault

// effectOf returns what the matching faults do together. Of two that fail connections, the later one decides.
func (all faults) effectOf(matches func(fault) bool) (result effect) {
	for _, f := range all {
		if matches(f) && (f.effect.fails() || result == works) {
			result = f.effect
		}
	}
	return result
}

func (all faults) has(kinds ...faultKind) bool {
	return slices.ContainsFunc(all, func(f fault) bool { return slices.Contains(kinds, f.kind) })
}

// breaks reports whether clients cannot reach an export at one of its addresses.
func (all faults) breaks(e *export, addr netip.Addr) bool {
	return all.effectOf(func(f fault) bool { return f.hits(e, addr) }).fails()
}

// onGossip returns what happens to connections between the watchers of two clusters.
func (all faults) onGossip(a, b int) effect {
	return all.effectOf(func(f fault) bool { return a != b && (f.isolates(a) || f.isolates(b)) })
}

// separates reports whether the watchers of two clusters cannot reach each other.
func (all faults) separates(a, b int) bool { return all.onGossip(a, b).fails() }

// onCheck returns what happens to the local watchers' connections to an address of an export.
func (f *fleet) onCheck(all faults, e *export, addr netip.Addr) effect {
	isPod := e.kind == byEndpoint
	result := all.effectOf(func(f fault) bool { return f.hits(e, addr) || isPod && f.kind == newPolicy })
	if isPod && f.hasPolicy && result != refuses {
		return drops
	}
	return result
}

// firstListedPort is where the ports of a listing begin. No export has one of them.
const firstListedPort = 1000

// changeListing returns the update of the victim's records from some faults to others.
func changeListing(before, after faults) (u discovery.Update) {
	for _, f := range after {
		if f.kind == listing {
			return discovery.Update{Services: listedBy(f)}
		}
	}
	for _, f := range before {
		if f.kind == listing && u.Removed == nil {
			for _, s := range listedBy(f) {
				u.Removed = append(u.Removed, s.Key())
			}
		}
	}
	return u
}

// listedBy returns the Services of a listing. They have more ports than an address has checks.
func listedBy(f fault) (all []*discovery.Service) {
	for number := range 4 {
		s := &discovery.Service{
			Namespace: "tenant", Name: fmt.Sprint("x", number), Kind: discovery.KindClusterIP,
			Counts: []discovery.ZoneCount{{Ready: 1, Total: 1}}, Ports: []discovery.Port{{Protocol: discovery.TCP, Port: 80}},
		}
		for port := range 32 {
			s.Gateways = append(s.Gateways, discovery.Gateway{
				Kind: discovery.GatewayStatic, Addresses: []netip.Addr{f.addr}, Port: uint16(firstListedPort + 32*number + port),
			})
		}
		all = append(all, s)
	}
	return all
}

func isListed(port netip.AddrPort) bool {
	return port.Port() >= firstListedPort && port.Port() < 2*firstListedPort
}
