package part

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/access"
	"github.com/isthmus-dns/isthmus/gossip/wire"
)

// partOf returns a part with these services.
func partOf(t *testing.T, services ...*discovery.Service) *Part {
	t.Helper()
	var items []Item
	for _, s := range services {
		record, err := EncodeService(s)
		require.NoError(t, err)
		items = append(items, Item{ServiceKey(s.Key()), record})
	}
	return Empty.With(items, nil)
}

func forClients(name string, clients ...string) *discovery.Service {
	s := service(name, 1)
	s.Clients = clients
	return s
}

// TestClients: a service for some clusters is not there for others. Its own cluster always has it, also if an agent
// without TLS takes the own part as if it were another cluster's.
func TestClients(t *testing.T) {
	east := partOf(t, forClients("some", "west", "central"), forClients("all"))
	none := func(key string, why error) { require.Fail(t, "no news to anybody", "%s: %v", key, why) }
	for cluster, want := range map[string]int{"west": 2, "central": 2, "south": 1, "east": 2, "": 1} {
		im := &Import{Cluster: cluster}
		u := im.Select(nil, "east", east, 1<<20).Since(Everything("east", Empty), none)
		require.Len(t, u.Services, want, cluster)
	}

	im := &Import{Cluster: "south"}
	before := im.Select(nil, "east", east, 1<<20)
	u := im.Select(nil, "east", partOf(t, forClients("some", "south"), forClients("all", "west")), 1<<20).Since(before, none)
	require.Equal(t, []discovery.Key{"all.production"}, u.Removed)
	require.Len(t, u.Services, 1)
	require.Equal(t, "some", u.Services[0].Name)
}

// TestServicesForOthersTakeNoQuota: they could push out those that this cluster may use.
func TestServicesForOthersTakeNoQuota(t *testing.T) {
	var services []*discovery.Service
	for _, name := range []string{"a", "b", "c"} {
		services = append(services, forClients(name, "west"), forClients("for-all-"+name))
	}
	im := &Import{Cluster: "south", Rules: []ImportRule{{Clusters: []string{"*"}, Services: 3}}}
	chosen := im.Select(nil, "east", partOf(t, services...), 1<<20)
	require.Zero(t, chosen.LeftOut)
	require.Len(t, chosen.Since(Everything("east", Empty), func(string, error) {}).Services, 3)

	im.Rules[0].Services = 2
	require.Equal(t, 1, im.Select(nil, "east", partOf(t, services...), 1<<20).LeftOut)
}

// TestTunnelledService: its only gateway is the tunnel, also if the cluster has a default set.
func TestTunnelledService(t *testing.T) {
	at := func(port uint16) []discovery.Gateway {
		return []discovery.Gateway{{Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, Port: port, Kind: discovery.GatewayStatic}}
	}
	cluster := &discovery.Cluster{
		Name: "east", UID: "e", Tunnel: at(7947),
		GatewaySets: []discovery.GatewaySet{{Name: discovery.DefaultGatewaySet, Gateways: at(443)}},
	}
	behind := forClients("user", "west")
	behind.Tunnel = true
	clusterRecord, err := EncodeCluster(cluster)
	require.NoError(t, err)
	record, err := EncodeService(behind)
	require.NoError(t, err)

	c, err := DecodeCluster("east", clusterRecord)
	require.NoError(t, err)
	s, err := DecodeService("user.production", record)
	require.NoError(t, err)
	require.Equal(t, behind, s)
	gateways := c.GatewaysFor(s)
	require.Len(t, gateways, 1)
	require.Equal(t, uint16(7947), gateways[0].CheckPort(s))
	require.Equal(t, "tunnel tls", gateways[0].Kind.String()+" "+gateways[0].Check.String())
	require.Empty(t, c.AccessTo(s))
}

// TestPlaceholdersAreRead decodes stored records that have client_rules. Encoding the result gives the rules in clients alone.
func TestPlaceholdersAreRead(t *testing.T) {
	for name, tt := range map[string]struct {
		clients, clientRules []string
		audit                bool
		want                 []string
	}{
		"whole clusters": {clients: []string{"central", "west"}, want: []string{"central", "west"}},
		"a narrow rule": {
			clients: []string{"central"}, clientRules: []string{"central", "west/shop"}, want: []string{"central", "west/shop"},
		},
		"only narrow rules": {
			clients: []string{"isthmus-no-cluster"}, clientRules: []string{"*/shop", "west/shop/api"},
			want: []string{"*/shop", "west/shop/api"},
		},
		"no client":  {clients: []string{"isthmus-no-cluster"}, clientRules: []string{"(none)"}, want: []string{access.NoClients}},
		"audit mode": {clientRules: []string{"central"}, audit: true, want: []string{"central"}},
	} {
		t.Run(name, func(t *testing.T) {
			record, err := proto.Marshal(&wire.Service{
				Namespace: "shop", Name: "db", Kind: 1, Tunnel: true, GatewaySet: "isthmus-tunnel",
				Clients: tt.clients, ClientRules: tt.clientRules, Audit: tt.audit,
			})
			require.NoError(t, err)

			got, err := DecodeService("db.shop", record)
			require.NoError(t, err)
			want := &discovery.Service{
				Namespace: "shop", Name: "db", Kind: discovery.KindClusterIP, Tunnel: true, Clients: tt.want, Audit: tt.audit,
			}
			require.Equal(t, want, got)

			record, err = EncodeService(got)
			require.NoError(t, err)
			var sent wire.Service
			require.NoError(t, proto.Unmarshal(record, &sent))
			wantSent := &wire.Service{Namespace: "shop", Name: "db", Kind: 1, Tunnel: true, Clients: tt.want, Audit: tt.audit}
			require.True(t, proto.Equal(wantSent, &sent), "got %v", &sent)
		})
	}
}

// TestNarrowRulesAreVisible: a cluster gets a service if any of its clients may be admitted.
func TestNarrowRulesAreVisible(t *testing.T) {
	audited := forClients("audited", access.NoClients)
	audited.Audit = true
	east := partOf(t, forClients("shop", "west/shop"), forClients("billing", "*/billing"), forClients("closed", access.NoClients), audited)
	for cluster, want := range map[string]int{"west": 3, "south": 2, "east": 4} {
		u := (&Import{Cluster: cluster}).Select(nil, "east", east, 1<<20).Since(Everything("east", Empty), func(string, error) {})
		require.Len(t, u.Services, want, cluster)
	}
}

// TestForgedClientsTakeQuota: only a service that is really for other clusters is exempt from the quotas. These records
// have a field with the number of the clients, which their decoders ignore.
func TestForgedClientsTakeQuota(t *testing.T) {
	tag := func(record []byte, wireType protowire.Type) []byte {
		return protowire.AppendTag(record, fieldClients, wireType)
	}

	host := &discovery.Host{
		Namespace: "shop", Name: "shop.example.com", ServerName: "shop.example.com", Object: "Ingress web", Weight: 1,
		Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		Check:     discovery.ServerCheck{Port: 443, Check: discovery.CheckTCP},
	}
	hostRecord, err := EncodeHost(host)
	require.NoError(t, err)
	web := service("web", 1)
	serviceRecord, err := EncodeService(web)
	require.NoError(t, err)

	for name, item := range map[string]Item{
		"host":            {HostKey(host.Key()), protowire.AppendString(tag(hostRecord, protowire.BytesType), "west")},
		"wrong wire type": {ServiceKey(web.Key()), protowire.AppendVarint(tag(serviceRecord, protowire.VarintType), 0)},
	} {
		t.Run(name, func(t *testing.T) {
			im, p := &Import{Cluster: "south"}, Empty.With([]Item{item}, nil)
			accepted := func(memory int) int {
				u := im.Select(nil, "east", p, memory).Since(Everything("east", Empty), func(string, error) {})
				return len(u.Hosts) + len(u.Services)
			}

			require.Equal(t, 1, accepted(1<<20))
			require.Zero(t, accepted(1), "the record does not fit")
		})
	}
}
