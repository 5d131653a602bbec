package replica

import (
	"fmt"
	"maps"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

func gatewayAt(addr string) discovery.GatewayAddress {
	return discovery.GatewayAddress{AddrPort: netip.MustParseAddrPort(addr), Check: discovery.CheckTCP}
}

// gatewayOf makes states of one cluster with one address.
func gatewayOf(cluster string, up bool) *discovery.GatewayStates {
	return discovery.NewGatewayStates(map[string]map[discovery.GatewayAddress]discovery.GatewayState{
		cluster: {gatewayAt("192.0.2.1:443"): {Known: true, Up: up, RTT: 40 * time.Millisecond}},
	}, nil)
}

func TestGatewayAddressForms(t *testing.T) {
	g := gatewayOf("east", true)
	require.True(t, gatewayState(g, "east", gatewayAt("192.0.2.1:443")).Up)
	require.True(t, gatewayState(g, "east", gatewayAt("[::ffff:192.0.2.1]:443")).Up, "an IPv4 address in IPv6")
	require.True(t, gatewayState(g, "east", discovery.GatewayAddress{AddrPort: netip.MustParseAddrPort("192.0.2.1:443")}).Up,
		"TCP is the default")
	require.Zero(t, gatewayState(g, "east", gatewayAt("192.0.2.1:80")))
	require.Zero(t, gatewayState(g, "west", gatewayAt("192.0.2.1:443")))
	require.Zero(t, gatewayState((*discovery.GatewayStates)(nil), "east", gatewayAt("192.0.2.1:443")))
}

// TestGatewaysReachAllAgents: each watcher tells its own.
func TestGatewaysReachAllAgents(t *testing.T) {
	p, n := newPKI(t), &network{}
	watchers := []*node{n.start(t, p, "w0.west", "west"), n.start(t, p, "w1.west", "west")}
	watchers[0].publisher.Update(whole("west", service("orders", 1)))
	watchers[0].lead(t, &counter{})
	identity := p.Identity("west", trust.Agent)
	var agents []*Subscriber
	for _, w := range watchers {
		s, _ := follower(t, identity, "", w.peer.Addr)
		eventually(t, "current", func(try wait.Try) { require.False(try, s.Stale()) })
		require.Nil(t, s.Gateways(), "nobody has checked yet")
		agents = append(agents, s)
	}
	is := func(s *Subscriber, up bool) func(wait.Try) {
		return func(try wait.Try) {
			state := gatewayState(s.Gateways(), "south", gatewayAt("192.0.2.1:443"))
			require.True(try, state.Known)
			require.Equal(try, up, state.Up)
			require.Equal(try, 40*time.Millisecond, state.RTT)
		}
	}
	watchers[0].SetGateways(gatewayOf("south", true), true)
	eventually(t, "better than nothing", is(agents[0], true))
	watchers[0].SetGateways(gatewayOf("south", false), false)
	eventually(t, "down", is(agents[0], false))
	held := agents[0].Gateways()
	watchers[0].SetGateways(gatewayOf("south", false), false)
	late, _ := follower(t, identity, "", watchers[0].peer.Addr)
	eventually(t, "an agent that comes late", is(late, false))
	require.Same(t, held, agents[0].Gateways(), "nothing has changed")
	require.Nil(t, agents[1].Gateways(), "of another watcher")
	watchers[0].SetGateways(discovery.NewGatewayStates(nil, nil), false)
	eventually(t, "nothing", func(try wait.Try) { require.Zero(try, agents[0].Gateways().Len()) })
}

// TestNewWatcherWithoutDNS: the DNS fails while a new watcher starts. Agents keep the
// addresses of host names until it has others, also on disk.
func TestNewWatcherWithoutDNS(t *testing.T) {
	p, n, epochs := newPKI(t), &network{}, &counter{}
	start := func(name string) *node {
		west := n.start(t, p, name, "west")
		west.publisher.Update(whole("west", service("orders", 1)))
		west.lead(t, epochs)
		return west
	}
	west := start("w0.west")
	resolved := func(hosts discovery.GatewayHosts) *discovery.GatewayStates {
		return discovery.NewGatewayStates(nil, map[string]discovery.GatewayHosts{"south": hosts})
	}
	before, after := []netip.Addr{netip.MustParseAddr("192.0.2.1")}, []netip.Addr{netip.MustParseAddr("192.0.2.2")}
	west.SetGateways(resolved(discovery.GatewayHosts{"a.example": before, "b.example": before}), false)
	dir := t.TempDir()
	identity := p.Identity("west", trust.Agent)
	s, stop := follower(t, identity, dir, west.peer.Addr)
	has := func(name string, want []netip.Addr) func(wait.Try) {
		return func(try wait.Try) {
			addrs, _ := s.Gateways().Host("south", name)
			require.Equal(try, want, addrs)
		}
	}
	eventually(t, "resolved", func(try wait.Try) {
		require.False(try, s.Stale())
		has("a.example", before)(try)
	})
	stop()
	west.stop()

	west = start("w1.west")
	west.SetGateways(gatewayOf("south", true), false)
	s, stop = follower(t, identity, dir, west.peer.Addr)
	eventually(t, "told", func(try wait.Try) {
		require.False(try, s.Stale())
		require.Equal(try, 1, s.Gateways().Len())
	})
	has("a.example", before)(t)
	west.SetGateways(resolved(discovery.GatewayHosts{"a.example": after}), false)
	eventually(t, "resolved again", has("a.example", after))
	has("b.example", before)(t)
	stop()

	s, _ = follower(t, identity, dir, "127.0.0.1:1")
	has("a.example", after)(t)
	has("b.example", before)(t)
}

// TestManyHostNames: clusters with as many host names as package probe resolves don't take the gateways of others away.
func TestManyHostNames(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	p, n := newPKI(t), &network{}
	west := n.start(t, p, "w0.west", "west")
	west.publisher.Update(whole("west", service("orders", 1)))
	west.lead(t, &counter{})
	hosts := map[string]discovery.GatewayHosts{"south": {"lb.example": {netip.MustParseAddr("192.0.2.1")}}}
	for c := range 4 {
		many := discovery.GatewayHosts{}
		for h := range 1024 {
			addrs := make([]netip.Addr, 32)
			for a := range addrs {
				addrs[a] = netip.AddrFrom16([16]byte{0x20, 1, 15: byte(a)})
			}
			many[fmt.Sprintf("%0253d", h)] = addrs
		}
		hosts[fmt.Sprint("evil", c)] = many
	}
	dir := t.TempDir()
	identity := p.Identity("west", trust.Agent)
	s, stop := follower(t, identity, dir, west.peer.Addr)
	eventually(t, "current", func(try wait.Try) { require.False(try, s.Stale()) })
	states := gatewayOf("south", true).Clusters
	west.SetGateways(discovery.NewGatewayStates(states, hosts), false)
	all := func(s *Subscriber) func(wait.Try) {
		return func(try wait.Try) {
			require.NotNil(try, s.Gateways())
			require.True(try, maps.EqualFunc(s.Gateways().Hosts, hosts, discovery.GatewayHosts.Equal))
		}
	}
	eventually(t, "told", all(s))
	require.Equal(t, 1, s.Gateways().Len())
	late, _ := follower(t, identity, "", west.peer.Addr)
	eventually(t, "an agent that comes late", all(late))
	stop()
	west.stop()
	s, _ = follower(t, identity, dir, west.peer.Addr)
	all(s)(t) // from disk
}

// TestHostNamesSurviveRestarts: an agent that starts while no watcher is there knows
// the addresses of gateways' host names, but not whether they are up.
func TestHostNamesSurviveRestarts(t *testing.T) {
	p, n := newPKI(t), &network{}
	west := n.start(t, p, "w0.west", "west")
	west.publisher.Update(whole("west", service("orders", 1)))
	west.lead(t, &counter{})
	hosts := map[string]discovery.GatewayHosts{"south": {"lb.example": {netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}, "gone.example": {}}}
	west.SetGateways(discovery.NewGatewayStates(map[string]map[discovery.GatewayAddress]discovery.GatewayState{"south": {gatewayAt("192.0.2.1:443"): {Known: true}}}, hosts), false)
	dir := t.TempDir()
	identity := p.Identity("west", trust.Agent)
	s, stop := follower(t, identity, dir, west.peer.Addr)
	eventually(t, "current", func(try wait.Try) {
		require.False(try, s.Stale())
		require.Equal(try, 1, s.Gateways().Len())
	})
	stop()
	west.stop()

	s, _ = follower(t, identity, dir, west.peer.Addr)
	addrs, known := s.Gateways().Host("south", "lb.example")
	require.True(t, known)
	require.Equal(t, hosts["south"]["lb.example"], addrs)
	addrs, known = s.Gateways().Host("south", "gone.example")
	require.True(t, known)
	require.Empty(t, addrs)
	require.Zero(t, gatewayState(s.Gateways(), "south", gatewayAt("192.0.2.1:443")))
}
