package publisher

import (
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/wire"
	"github.com/isthmus-dns/isthmus/routing/answer"
	"github.com/isthmus-dns/isthmus/test/lib/parttest"
)

// tunnelled returns 30 services behind the tunnel. s1 is headless.
func tunnelled() []*discovery.Service {
	all := numbered(0, 30)
	for _, s := range all {
		s.Kind, s.Tunnel, s.Gateways, s.Clients = discovery.KindClusterIP, true, nil, []string{"north", "west"}
		s.ClusterIPs, s.Endpoints = []netip.Addr{netip.MustParseAddr("10.96.0.7")}, nil
		s.Ports = []discovery.Port{{Name: "http", Protocol: discovery.TCP, Port: 80}, {Name: "admin", Protocol: discovery.TCP, Port: 81}}
	}
	all[1].Kind, all[1].ClusterIPs = discovery.KindHeadless, nil
	all[1].Endpoints = []discovery.Endpoint{{Addr: netip.MustParseAddr("10.1.0.1"), Hostname: "db-0", Ready: true}}
	return all
}

// TestHeldRemovalClosesTheTunnel: while the guard holds, names resolve as before, but the tunnel has no address to connect to.
func TestHeldRemovalClosesTheTunnel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := tunnelled()
		g := newLeader(t, all...)
		g.lead()
		viewer := &discovery.Viewer{Cluster: "east"}
		decider := answer.New(answer.Source{
			Table: g.table, Viewer: func() *discovery.Viewer { return viewer }, Gateways: func() *discovery.GatewayStates { return nil },
			Heard: func(string) (time.Time, bool) { return time.Now(), true },
		}, slog.New(slog.DiscardHandler))
		g.remove(0, 29)
		parttest.Pass(time.Second)
		require.Equal(t, 29, g.held())
		require.Equal(t, 30, g.published())
		for i, want := range []string{"10.96.0.7", "10.1.0.1"} {
			s := g.table.Service("east", all[i].Key())
			require.True(t, s.Withdrawn)
			require.False(t, discovery.Fit(s.ClusterIPs[0]) || s.ClusterIPs[0].IsLoopback(), "4da71871 knows no other sign")
			require.Nil(t, answer.MemberOf(s, "db-0"))
			require.Equal(t, []any{true, all[i].Ports, all[i].Clients, all[i].Counts}, []any{s.Tunnel, s.Ports, s.Clients, s.Counts}, "remote clusters keep their virtual IPs")
			local := decider.Decide(g.table.Lookup(s.Key())).Routes[0]
			require.Len(t, local.V4, 1)
			require.Equal(t, want, local.V4[0].String())
		}

		g.Update(discovery.Update{Services: all})
		parttest.Pass(time.Second)
		require.Zero(t, g.held())
		require.False(t, g.table.Service("east", all[0].Key()).Withdrawn)
		require.Equal(t, all[0].ClusterIPs, g.table.Service("east", all[0].Key()).ClusterIPs)
		require.NotNil(t, answer.MemberOf(g.table.Service("east", all[1].Key()), "db-0"))
	})
}

// TestHeldServiceFollowsRestrictions: a service whose loss of endpoints is held does not keep its permissions.
func TestHeldServiceFollowsRestrictions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newLeader(t, tunnelled()...)
		g.lead()
		all := tunnelled()
		for _, s := range all {
			s.Counts, s.Endpoints = nil, nil
		}
		g.Update(discovery.Update{Services: all})
		parttest.Pass(time.Second)
		all[2].Clients, all[3].Tunnel, all[4].Ports = []string{"west"}, false, all[4].Ports[:1]
		g.Update(discovery.Update{Services: all[2:5]})
		parttest.Pass(2 * time.Second)
		require.Equal(t, 30, g.held())
		published := func(i int) *discovery.Service { return g.table.Service("east", all[i].Key()) }
		require.Equal(t, []string{"west"}, published(2).Clients)
		for i, open := range map[int]bool{0: true, 2: true, 3: false, 4: false} {
			require.Equal(t, open, !published(i).Withdrawn, i)
			require.Equal(t, open, discovery.Fit(published(i).ClusterIPs[0]), i)
			require.EqualValues(t, 1, published(i).Ready())
		}
	})
}

// TestHeldRecordHasTheFlag reads the record itself, because the decoder would derive the flag from the cluster IP.
func TestHeldRecordHasTheFlag(t *testing.T) {
	published, err := part.EncodeService(tunnelled()[0])
	require.NoError(t, err)

	var held wire.Service
	require.NoError(t, proto.Unmarshal(heldRecord(published, nil), &held))
	require.True(t, held.GetWithdrawn())
}

// TestHeldRecordDropsClientRules: the client_rules of a stored record must not outlast a restriction.
func TestHeldRecordDropsClientRules(t *testing.T) {
	published, err := proto.Marshal(&wire.Service{
		Namespace: "shop", Name: "db", Kind: 1, Clients: []string{"north"}, ClientRules: []string{"north", "west/shop"},
	})
	require.NoError(t, err)
	restricted := &discovery.Service{Namespace: "shop", Name: "db", Kind: discovery.KindClusterIP, Clients: []string{"west/shop/api"}}
	desired, err := part.EncodeService(restricted)
	require.NoError(t, err)

	got, err := part.DecodeService("db.shop", heldRecord(published, desired))
	require.NoError(t, err)
	require.Equal(t, restricted.Clients, got.Clients)
}

// TestHeldServiceListsNoPods: other Pods may get their addresses. Only a Service that does not import may be dialled at its ClusterIP instead.
func TestHeldServiceListsNoPods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		withPods := func(addrs ...netip.Addr) []*discovery.Service {
			all := tunnelled()
			for i, s := range all {
				s.Pods = &discovery.Pods{BesideClusterIP: i%2 == 0}
				if len(addrs) == 0 {
					s.Counts, s.Endpoints = nil, nil
				} else {
					s.Pods.Groups = []discovery.PodGroup{{Ports: make([]uint16, len(s.Ports)), Addrs: addrs}}
				}
			}
			return all
		}
		g := newLeader(t, withPods(netip.MustParseAddr("10.1.0.1"))...)
		g.lead()
		all := withPods()
		g.Update(discovery.Update{Services: all})
		parttest.Pass(2 * time.Second)
		require.Equal(t, len(all), g.held())
		require.Nil(t, g.table.Service("east", all[0].Key()).Pods)
		require.Equal(t, &discovery.Pods{}, g.table.Service("east", all[1].Key()).Pods)
	})
}

// TestHeldServiceKeepsTranslatedPorts: without its list of machines, the tunnel would dial their port 80, which was never exported.
func TestHeldServiceKeepsTranslatedPorts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		machine := netip.MustParseAddr("192.0.2.20")
		entries := func(machines ...netip.Addr) []*discovery.Service {
			all := tunnelled()
			for _, s := range all {
				s.Kind, s.ClusterIPs, s.Endpoints = discovery.KindExternal, nil, []discovery.Endpoint{{Addr: machine, Ready: true}}
				s.Ports = []discovery.Port{{Protocol: discovery.TCP, Port: 8080}, {Protocol: discovery.TCP, Port: 80}}
				s.Pods = &discovery.Pods{BesideClusterIP: true}
				s.Pods.Groups = []discovery.PodGroup{{Ports: []uint16{8080, 8080}, Addrs: machines}}
				if len(machines) == 0 {
					s.Counts, s.Endpoints = nil, nil
				}
			}
			return all
		}
		g := newLeader(t, entries(machine)...)
		g.lead()

		all := entries()
		g.Update(discovery.Update{Services: all})
		parttest.Pass(2 * time.Second)
		require.Equal(t, len(all), g.held())

		held := g.table.Service("east", all[0].Key())
		require.NotNil(t, held.Pods)
		require.Equal(t, []netip.AddrPort{netip.AddrPortFrom(machine, 8080)}, held.Pods.At(1))
	})
}
