package probe

import (
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// States returns the snapshot as agents get it: the state of each address, those of the ports that differ from it, and the verdicts.
// An address is up if any of its ports is, and down if nothing answers on those that were checked. A port that refuses
// connections says nothing about others: a node does so for a service without Pods.
//
// An unusable address of a tunnel is sent as down, because the local tunnel has the same IP families as the watcher. That of another
// gateway stays unchecked: its clients may have other families.
func (s *Snapshot) States() *discovery.GatewayStates {
	all := discovery.NewGatewayStates(nil, map[string]discovery.GatewayHosts{})
	all.Verdicts = make(map[string]*pathhealth.Verdict, len(s.groups))
	for name, g := range s.groups {
		all.Verdicts[name] = g.verdict
		if len(g.states) > 0 {
			all.Clusters[name] = g.states
		}
		if len(g.hosts) > 0 {
			all.Hosts[name] = g.hosts
		}
	}
	return all
}

// addressSummary is what the ports of one address say together.
type addressSummary struct {
	nearest               discovery.GatewayState // of the ports that are up
	hasSilent, hasRefusal bool
	isListed              bool
}

func (a addressSummary) state() discovery.GatewayState {
	if a.nearest.Up {
		return a.nearest
	}
	return discovery.GatewayState{Known: a.hasSilent && !a.hasRefusal}
}

// setStates lists up to room states, which bounds what each agent keeps and compares. Further failures go into the verdict.
func (s *groupSnapshot) setStates(gateways []*targetProbe, room int) {
	s.states = map[discovery.GatewayAddress]discovery.GatewayState{}
	s.verdict.Failures = map[pathhealth.Port]bool{}
	list := func(at discovery.GatewayAddress, state discovery.GatewayState) {
		switch {
		case !state.Known:
		case len(s.states) < room:
			s.states[at] = state
		case !state.Up:
			s.verdict.Failures[pathhealth.Port{AddrPort: at.AddrPort, Check: uint8(at.Check)}] = true
		}
	}

	gateways = s.dropOutdated(gateways)
	slices.SortStableFunc(gateways, byService) // always the same ones get the room
	addresses := s.summarizeAddresses(gateways)
	for _, probe := range gateways {
		if a := addresses[probe.seen.Addr]; !a.isListed {
			a.isListed = true
			addresses[probe.seen.Addr] = a
			list(discovery.WholeAddress(probe.seen.Addr), a.state())
		}
	}

	for _, probe := range gateways {
		state, whole := s.stateOf(probe), addresses[probe.seen.Addr].state()
		isDown := state.Status == Down || probe.target.Tunnel && state.isUnusable()
		if isDown && (whole.Up || !whole.Known) {
			list(probe.target.port(), discovery.GatewayState{Known: true})
		}
	}
}

func (s *groupSnapshot) summarizeAddresses(gateways []*targetProbe) map[netip.Addr]addressSummary {
	addresses := make(map[netip.Addr]addressSummary, len(gateways))
	for _, probe := range gateways {
		a := addresses[probe.seen.Addr]
		switch state := s.stateOf(probe); {
		case state.Status == Up && (!a.nearest.Up || state.RTT < a.nearest.RTT):
			a.nearest = discovery.GatewayState{Known: true, Up: true, RTT: state.RTT}
		case state.Status == Down && (state.Silent || probe.isCondemned):
			a.hasSilent = true
		case state.Status == Down:
			a.hasRefusal = true
		}
		addresses[probe.seen.Addr] = a
	}
	return addresses
}

// dropOutdated leaves one target for each port, because several host names may resolve to one address.
func (s *groupSnapshot) dropOutdated(gateways []*targetProbe) []*targetProbe {
	if len(s.hosts) == 0 {
		return gateways
	}

	best := make(map[discovery.GatewayAddress]*targetProbe, len(gateways))
	for _, probe := range gateways {
		if at := probe.target.port(); best[at] == nil || supersedes(s.stateOf(probe), s.stateOf(best[at]), at.Check) {
			best[at] = probe
		}
	}
	return slices.DeleteFunc(gateways, func(probe *targetProbe) bool { return best[probe.target.port()] != probe })
}

// supersedes compares two states of one port. TCP checks are the same for all host names, and the other one may not have had its turn
// yet. Other checks send the name, so one that passes is enough.
func supersedes(a, b *State, check discovery.Check) bool {
	if check == discovery.CheckTCP {
		return a.Since.After(b.Since)
	}
	return b.Status == Unknown || a.Status == Up && b.Status != Up
}
