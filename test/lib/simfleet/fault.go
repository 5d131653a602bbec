package simfleet

import (
	"net/netip"
	"slices"
	"time"
)

// victim is the cluster that fails. It is the nearest remote one, and has the first priority.
const victim = 1

type faultKind string

const (
	lostCluster  faultKind = "cluster"
	lostPath     faultKind = "path" // one kind of gateway in one IP family
	lostZone     faultKind = "zone"
	lostGateway  faultKind = "gateway" // one port of one address
	lostTenant   faultKind = "tenant"  // the gateways and node ports of the largest namespace
	lostGossip   faultKind = "gossip"
	cutOff       faultKind = "cut-off"
	cutOffGossip faultKind = "cut-off-gossip"
	lostWatcher  faultKind = "local-watcher"
	newPolicy    faultKind = "network-policy" // it keeps only the watcher from the endpoints
	interruption faultKind = "interruption"   // the cluster is lost for a moment
)

// fault says what does not work. The zero value is no fault.
type fault struct {
	kind faultKind
	// example is an export of the victim, and addr one of its addresses. They select the path, zone or gateway.
	example *export
	addr    netip.Addr
	// restarts reports that the local watcher restarts once the fault has been noticed.
	restarts bool
}

// interruptionLasts is shorter than three checks.
const interruptionLasts = 4 * time.Second

func (f *fleet) drawFault() *fault {
	kind := pick(f.random, lostCluster, lostCluster, lostCluster, lostPath, lostPath, lostZone, lostGateway, lostTenant,
		lostGossip, cutOff, cutOffGossip, lostWatcher, newPolicy, interruption)
	example := pick(f.random, f.exportsOf(victim)...)
	return &fault{kind: kind, example: example, addr: pick(f.random, example.addrs...), restarts: f.oneIn(2)}
}

// breaks reports whether clients cannot reach an export at one of its addresses.
func (f *fault) breaks(e *export, addr netip.Addr) bool {
	if f.kind == cutOff {
		return e.cluster != localCluster
	}
	if e.cluster != victim {
		return false
	}

	isInCluster := e.kind != byExternal
	isGateway := e.kind != byEndpoint // the cluster's own watcher reports single endpoints
	switch f.kind {
	case lostCluster, interruption:
		return isInCluster
	case lostPath:
		return isInCluster && isGateway && gatewayKinds[e.kind] == gatewayKinds[f.example.kind] && addr.Is4() == f.addr.Is4()
	case lostZone:
		return isGateway && zoneOf(addr) == zoneOf(f.addr)
	case lostGateway:
		return isGateway && addr == f.addr && e.port == f.example.port
	case lostTenant:
		hasOwnPort := sharedHosts[e.kind] == 0 || e.kind == byNodePort
		return isGateway && hasOwnPort && e.namespace == "shop"
	}
	return false
}

// isolates reports whether a cluster's watchers cannot gossip.
func (f *fault) isolates(cluster int) bool {
	if cluster == localCluster {
		return f.kind == cutOff || f.kind == cutOffGossip
	}
	return cluster == victim && slices.Contains([]faultKind{lostCluster, lostGossip, interruption}, f.kind)
}

// separates reports whether the watchers of two clusters cannot reach each other.
func (f *fault) separates(a, b int) bool { return a != b && (f.isolates(a) || f.isolates(b)) }
