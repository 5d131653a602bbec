package route

import (
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// This file gives each hop the results of its own health checks, which the watcher runs for each address and port.
// The values of locality.Gateway are ordered from the best to the worst, so a lower one is healthier:
//
//	GatewayUnknown     usable without a check
//	GatewayUp          a main port is up
//	GatewayUnchecked   the first check is pending
//	GatewayPartly      only secondary ports may work
//	GatewayDown        all ports are down
//
// The main ports are a service's web ports, or all if it has none. The others are secondary.

// hasFailed reports whether the main ports are down.
func hasFailed(health locality.Gateway) bool { return health > locality.GatewayUnchecked }

// setHealth sets the health and round-trip time of a hop to the best of its main ports. If only secondary ports may
// work, the hop is partly up.
func (v *View) setHealth(cluster string, hop *Hop, checks []discovery.PortCheck) {
	hop.Health = locality.GatewayDown
	secondaryMayWork := false
	for _, check := range checks {
		key, state := v.live.Gateways.Find(cluster, checkKey(hop.Addr, check))
		health := portHealth(check, state)
		if !check.Main {
			secondaryMayWork = secondaryMayWork || health != locality.GatewayDown
			continue
		}

		// A passed check wins even over GatewayUnknown, which has a lower value.
		if health == locality.GatewayUp {
			hop.Health = health
		} else if hop.Health != locality.GatewayUp {
			hop.Health = min(hop.Health, health)
		}

		isFastest := hop.RTT == 0 || state.RTT < hop.RTT
		if state.RTT > 0 && isFastest {
			hop.RTT = state.RTT
			hop.Measured = key
		}
	}

	if hop.Health == locality.GatewayDown && secondaryMayWork {
		hop.Health = locality.GatewayPartly
	}
}

// checkKey returns the key under which the watcher reports the result of a check.
func checkKey(addr netip.Addr, check discovery.PortCheck) discovery.GatewayAddress {
	return discovery.GatewayAddress{AddrPort: netip.AddrPortFrom(addr, check.Port), Check: check.Check}
}

// portHealth tells a port that awaits its first check (GatewayUnchecked) from one that gets none (GatewayUnknown).
func portHealth(check discovery.PortCheck, state discovery.GatewayState) locality.Gateway {
	switch {
	case state.Up:
		return locality.GatewayUp
	case state.Known:
		return locality.GatewayDown
	case check.Port != 0 && check.Check != discovery.CheckNone:
		return locality.GatewayUnchecked
	}
	return locality.GatewayUnknown
}

// presumeUncheckedUp lets unchecked hops count as up, unless they must wait for their first check.
func (v *View) presumeUncheckedUp(cluster string, hops []Hop) {
	isUnchecked := func(h Hop) bool { return h.Health == locality.GatewayUnchecked }
	if !slices.ContainsFunc(hops, isUnchecked) || v.awaitsChecks(cluster, hops) {
		return
	}

	for i := range hops {
		if isUnchecked(hops[i]) {
			hops[i].Health = locality.GatewayUnknown
		}
	}
}

// awaitsChecks reports whether the hops that are still unchecked must pass a check before clients get them.
func (v *View) awaitsChecks(cluster string, hops []Hop) bool {
	// Local gateways are checked only by remote clusters, and paths through relays perhaps only while they are used.
	if cluster == v.live.Cluster || hops[0].Relay != "" {
		return false
	}

	// If the cluster has too many addresses to check them all (IsPartial), applyVerdict has already made its unchecked
	// hops usable. Only those to which the watcher has no route are left, and they must wait.
	return v.verdictOf(cluster).IsPartial || v.live.Gateways.ChecksAll(cluster)
}

// failUncheckedFamily marks unchecked addresses as down if all addresses of the other IP family fail. The watcher never
// checks a family that it lacks, so that family would take over and hide the outage.
func failUncheckedFamily(hops []Hop) {
	worseFamily := max(bestOfFamily(hops, ipv4), bestOfFamily(hops, ipv6))
	if !hasFailed(worseFamily) {
		return
	}
	for i := range hops {
		if hops[i].Health == locality.GatewayUnchecked {
			hops[i].Health = locality.GatewayDown
		}
	}
}

// closedPorts returns the gateway ports that are down on all of a cluster's addresses.
func (v *View) closedPorts(cluster string, service *discovery.Service, hops []Hop) (ports []uint16) {
	if len(service.Ports) < 2 {
		return nil // the hops' health already says whether a single port is down
	}

	for _, check := range hops[0].Gateway.PortChecks(nil, service) {
		mayBeOpen := func(h Hop) bool {
			state := v.live.Gateways.State(cluster, checkKey(h.Addr, check))
			return !state.Known || state.Up
		}
		if !slices.ContainsFunc(hops, mayBeOpen) {
			ports = append(ports, check.Port)
		}
	}
	return ports
}
