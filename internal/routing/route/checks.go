package route

import (
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// The watcher checks each address and port of a remote gateway. This file combines the results for a hop's ports into
// the health of the hop:
//
//	GatewayUp         a main port is up
//	assumedUp         it is usable without a check
//	GatewayUnchecked  the first check is pending
//	GatewayPartly     the main ports are down, but a secondary port may work
//	GatewayDown       all ports are down
//
// The main ports are a service's web ports, or all if it has none. The others are secondary.

// assumedUp is the health of a hop that is usable without a check, for example because its check is disabled.
const assumedUp = locality.GatewayUnknown

// hasFailed reports whether the main ports are down.
func hasFailed(health locality.Gateway) bool {
	return health == locality.GatewayPartly || health == locality.GatewayDown
}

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

		hop.Health = healthier(hop.Health, health)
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

// healthier returns the better of two results. They rank as listed at the top of this file.
func healthier(a, b locality.Gateway) locality.Gateway {
	if a == locality.GatewayUp || b == locality.GatewayUp {
		return locality.GatewayUp
	}
	return min(a, b) // the other constants are declared from the best to the worst
}

// checkKey returns the key under which the watcher reports the result of a check.
func checkKey(addr netip.Addr, check discovery.PortCheck) discovery.GatewayAddress {
	return discovery.GatewayAddress{AddrPort: netip.AddrPortFrom(addr, check.Port), Check: check.Check}
}

// portHealth returns the health of one port.
func portHealth(check discovery.PortCheck, state discovery.GatewayState) locality.Gateway {
	expectsCheck := check.Port != 0 && check.Check != discovery.CheckNone
	switch {
	case state.Up:
		return locality.GatewayUp
	case state.Known:
		return locality.GatewayDown
	case expectsCheck:
		return locality.GatewayUnchecked
	}
	return assumedUp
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
