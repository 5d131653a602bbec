package stream

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/pathhealth"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/wire"
)

var deadAddress = discovery.WholeAddress(netip.MustParseAddr("192.0.2.1"))

func withVerdict(v pathhealth.ClusterVerdict) *discovery.GatewayStates {
	return &discovery.GatewayStates{Verdicts: map[string]*pathhealth.ClusterVerdict{"east": &v}}
}

func lostEast() *discovery.GatewayStates {
	return withVerdict(pathhealth.ClusterVerdict{
		Cluster: pathhealth.Down, Endpoints: pathhealth.Silent, Gossip: pathhealth.Up, IsPartial: true,
		Failures:    map[pathhealth.Port]bool{portOf(deadAddress): true},
		DownOnlyFor: map[netip.Addr]pathhealth.Listers{deadAddress.Addr(): "bank,shop"},
		Held:        map[string]bool{"db.shop": true},
		Suspects:    map[pathhealth.Port]bool{{AddrPort: netip.MustParseAddrPort("192.0.2.9:80")}: true},
		Waits: map[string]pathhealth.Wait{
			"db.shop":   {Until: 1e9},
			"logs.shop": {State: pathhealth.Over, IsSinceStart: true},
		},
		Paths: map[pathhealth.Path]pathhealth.PathVerdict{
			{Kind: 2}:             {State: pathhealth.Down, Lost: pathhealth.Scope{All: true}},
			{Kind: 3, IPv6: true}: {State: pathhealth.Down, Lost: pathhealth.Scope{Owner: "shop"}},
		},
	})
}

func TestFailuresOutliveTheirWatcher(t *testing.T) {
	for name, tt := range map[string]struct {
		next     *discovery.GatewayStates
		wantKept bool
	}{
		"it does not know the cluster": {&discovery.GatewayStates{Verdicts: map[string]*pathhealth.ClusterVerdict{}}, true},
		"it has not checked yet":       {withVerdict(pathhealth.ClusterVerdict{Cluster: pathhealth.Undecided, IsFirstRound: true}), true},
		"it has checked":               {withVerdict(pathhealth.ClusterVerdict{Cluster: pathhealth.Up}), false},
		"it sends no verdicts":         {&discovery.GatewayStates{}, false},
	} {
		t.Run(name, func(t *testing.T) {
			limits := part.LimitsFor(1 << 30)
			got, err := ApplyGateways(nil, EncodeGateways(lostEast()), limits)
			require.NoError(t, err)
			require.Equal(t, lostEast().Verdicts, got.Verdicts)

			for range 2 {
				got, err = ApplyGateways(got, EncodeGateways(tt.next), limits)
				require.NoError(t, err)
				require.Equal(t, discovery.GatewayState{Known: tt.wantKept}, gatewayState(got, "east", deadAddress))
				require.Equal(t, tt.wantKept, got.Verdicts["east"].IsAnyDown())
				if tt.wantKept {
					require.True(t, got.Verdicts["east"].Spares("voice", deadAddress.Addr()), "the failure stays that of its listers")
					require.Empty(t, got.Verdicts["east"].Held)
					require.Equal(t, pathhealth.Wait{Until: 1e9, IsInherited: true, WasHeld: true}, got.Verdicts["east"].Waits["db.shop"])
				}
			}
		})
	}
}

func TestUnknownWaitStateEndsNoWait(t *testing.T) {
	require.Empty(t, decodeVerdict(&wire.ClusterVerdict{Waits: []*wire.Wait{{Service: "db.shop", State: 258}}}).Waits)
}

func TestFailuresFitIntoAMessage(t *testing.T) {
	states := lostEast()
	for port := range uint16(60_000) {
		at := netip.AddrPortFrom(netip.MustParseAddr("2001:db8::1"), port)
		states.Verdicts["east"].Failures[pathhealth.Port{AddrPort: at, Check: uint8(discovery.CheckTCP)}] = true
	}

	m := EncodeGateways(states)
	require.LessOrEqual(t, proto.Size(gatewaysMessage(m)), rpc.MaxMessage)
	require.Greater(t, len(m.Clusters[0].Verdict.Failures), pathhealth.MaxInherited)
}

func FuzzVerdict(f *testing.F) {
	valid, err := proto.Marshal(encodeVerdict(lostEast().Verdicts["east"], rpc.MaxMessage))
	require.NoError(f, err)
	f.Add(valid)
	f.Fuzz(func(t *testing.T, data []byte) {
		w := &wire.ClusterVerdict{}
		if proto.Unmarshal(data, w) == nil {
			verdict := decodeVerdict(w)
			require.Equal(t, verdict, decodeVerdict(encodeVerdict(verdict, 2*rpc.MaxMessage)))
		}
	})
}
