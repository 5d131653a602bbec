package part

import (
	"math"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/wire"
)

// TestGatewayOfALaterVersion: a check and a kind that this version doesn't know
// must not cost a cluster its record, and so all of its gateways.
func TestGatewayOfALaterVersion(t *testing.T) {
	addr := netip.MustParseAddr("192.0.2.1")
	for _, check := range []uint32{5, 255, 256, 1 << 31} {
		b, err := deterministic.Marshal(&wire.Cluster{Name: "east", Uid: "e", GatewaySets: []*wire.GatewaySet{{
			Name: "default", Gateways: []*wire.Gateway{
				{Addresses: [][]byte{addr.AsSlice()}, Port: 443, Kind: 6, Check: check},
				{Addresses: [][]byte{addr.AsSlice()}, Port: 444, Kind: 1, Check: 2},
			},
		}}})
		require.NoError(t, err)
		c, err := DecodeCluster("east", b)
		require.NoError(t, err, "check %d", check)
		require.Equal(t, discovery.CheckNone, c.GatewaySets[0].Gateways[0].Check, "what we can't check is unknown, not down")
		require.Equal(t, discovery.CheckTLS, c.GatewaySets[0].Gateways[1].Check)
	}
}

// TestRecordsOfALaterVersion: what is unknown here, or more than fits, costs only itself.
func TestRecordsOfALaterVersion(t *testing.T) {
	addr := netip.MustParseAddr("192.0.2.1").AsSlice()
	full := func() *wire.Service {
		return &wire.Service{
			Namespace: "production", Name: "user", Kind: 1, ClusterIps: [][]byte{addr}, Aliases: []string{"a.example.com"},
			Ports: []*wire.Port{{Name: "http", Protocol: 1, Port: 80}}, Gateways: []*wire.Gateway{{Addresses: [][]byte{addr}, Kind: 1}},
		}
	}
	for name, tt := range map[string]struct {
		change                   func(*wire.Service)
		ports, aliases, gateways int
	}{
		"kind":            {func(s *wire.Service) { s.Kind = 4 }, 1, 1, 1},
		"very large kind": {func(s *wire.Service) { s.Kind = 1 << 20 }, 1, 1, 1},
		"protocol":        {func(s *wire.Service) { s.Ports = append(s.Ports, &wire.Port{Protocol: 4, Port: 443}) }, 1, 1, 1},
		"application": {func(s *wire.Service) {
			s.Ports = append(s.Ports, &wire.Port{Protocol: 1, Port: 443, AppProtocol: "a b"})
		}, 1, 1, 1},
		"form of an alias": {func(s *wire.Service) { s.Aliases = append(s.Aliases, "*.example.com") }, 1, 1, 1},
		"form of a gateway": {func(s *wire.Service) {
			s.Gateways = append(s.Gateways, &wire.Gateway{Addresses: [][]byte{addr}, Hostname: "a.example.com", Kind: 9})
		}, 1, 1, 1},
		"many": {func(s *wire.Service) {
			for range 200 {
				s.Ports, s.Aliases, s.Gateways = append(s.Ports, s.Ports[0]), append(s.Aliases, s.Aliases[0]), append(s.Gateways, s.Gateways[0])
			}
		}, discovery.MaxPorts, discovery.MaxAliases, discovery.MaxGateways},
	} {
		t.Run(name, func(t *testing.T) {
			w := full()
			tt.change(w)
			b, err := deterministic.Marshal(w)
			require.NoError(t, err)
			got, err := DecodeService("user.production", b)
			require.NoError(t, err)
			require.Equal(t, discovery.KindClusterIP, got.Kind)
			require.Equal(t, []int{tt.ports, tt.aliases, tt.gateways}, []int{len(got.Ports), len(got.Aliases), len(got.Gateways)})
		})
	}
	w := full()
	w.Gateways = []*wire.Gateway{{Kind: 1}}
	b, err := deterministic.Marshal(w)
	require.NoError(t, err)
	_, err = DecodeService("user.production", b)
	require.Error(t, err, "without its only gateway, the service would have those of its cluster")

	cluster := &wire.Cluster{Name: "east", Uid: strings.Repeat("u", 200), Version: "v\x1b[2J", Features: []string{"tolerant", "Other Form"}}
	for range discovery.MaxCIDRs + 1 {
		cluster.PodCidrs = append(cluster.PodCidrs, []byte{10, 0, 0, 0, 8})
	}
	set := &wire.GatewaySet{Name: "default", Gateways: full().Gateways}
	cluster.GatewaySets = []*wire.GatewaySet{set, {Name: "other form"}}
	b, err = deterministic.Marshal(cluster)
	require.NoError(t, err)
	got, err := DecodeCluster("east", b)
	require.NoError(t, err)
	require.Len(t, got.PodCIDRs, discovery.MaxCIDRs)
	require.Len(t, got.GatewaySets, 1)
	require.Equal(t, "unknown", got.Version)
	require.Equal(t, []string{"tolerant"}, got.Features)
}

// TestWithdrawn: the flag alone marks a service as withdrawn, and so does the cluster IP alone.
func TestWithdrawn(t *testing.T) {
	usual, reserved := []byte{10, 96, 0, 1}, []byte{169, 254, 0, 0}
	for name, tt := range map[string]struct {
		clusterIP     []byte
		hasFlag, want bool
	}{
		"exported":   {usual, false, false},
		"flag":       {usual, true, true},
		"cluster IP": {reserved, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			record, err := proto.Marshal(&wire.Service{
				Namespace: "shop", Name: "db", Kind: 1, ClusterIps: [][]byte{tt.clusterIP}, Withdrawn: tt.hasFlag,
			})
			require.NoError(t, err)

			got, err := DecodeService("db.shop", record)
			require.NoError(t, err)
			require.Equal(t, tt.want, got.Withdrawn)
		})
	}
}

// TestDrainedCounts reads a stored record in which a drained service has its endpoints in drained_counts.
func TestDrainedCounts(t *testing.T) {
	record, err := proto.Marshal(&wire.Service{
		Namespace: "production", Name: "user", Kind: 1, Drained: true, DrainedCounts: []*wire.ZoneCount{{Zone: "a", Ready: 2, Total: 3}},
	})
	require.NoError(t, err)

	got, err := DecodeService("user.production", record)
	require.NoError(t, err)
	require.Equal(t, []discovery.ZoneCount{{Zone: "a", Ready: 2, Total: 3}}, got.Counts)
}

func TestMaxRequests(t *testing.T) {
	// A record with priority 2, and no limit.
	const unlimited = "\x0a\x04shop\x12\x03web\x18\x01\xea\x01\x02\x08\x02"
	s, err := DecodeService("web.shop", []byte(unlimited))
	require.NoError(t, err)
	require.Equal(t, &discovery.Failover{Priority: 2}, s.Failover)
	encoded, err := EncodeService(s)
	require.NoError(t, err)
	require.Equal(t, unlimited, string(encoded), "a record without a limit does not grow")

	for sent, want := range map[uint32]uint32{20: 20, math.MaxUint32: discovery.MaxRequestsPerEndpoint} {
		s.Failover.MaxRequests = sent
		encoded, err = EncodeService(s)
		require.NoError(t, err)
		got, err := DecodeService("web.shop", encoded)
		require.NoError(t, err)
		require.Equal(t, &discovery.Failover{Priority: 2, MaxRequests: want}, got.Failover)
	}
}
