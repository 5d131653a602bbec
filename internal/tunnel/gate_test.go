package tunnel

import (
	"maps"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

func TestImporterIsDialledAtItsPods(t *testing.T) {
	addrs := func(text string) []netip.Addr { return []netip.Addr{netip.MustParseAddr(text)} }
	s := &discovery.Service{
		ClusterIPs: addrs("10.96.0.5"), Ports: []discovery.Port{{Protocol: discovery.TCP, Port: 53}, {Protocol: discovery.UDP, Port: 53}},
		Pods: &discovery.Pods{Groups: []discovery.PodGroup{{Ports: []uint16{1053, 2053}, Addrs: addrs("10.1.0.1")}, {Ports: []uint16{3053, 0}, Addrs: addrs("10.1.0.2")}}},
	}
	firsts := func(to proxy.Target) []string {
		seen := map[string]bool{}
		for range 100 {
			all, err := serversOf(s, to)
			require.NoError(t, err)
			seen[all[0].String()] = true
		}
		return slices.Sorted(maps.Keys(seen))
	}
	require.Equal(t, []string{"10.1.0.1:1053", "10.1.0.2:3053"}, firsts(proxy.Target{Port: 53}))
	require.Equal(t, []string{"10.1.0.1:2053"}, firsts(proxy.Target{Port: 53, UDP: true}))
	s.ClientAffinity = true
	require.Len(t, firsts(proxy.Target{Port: 53, Client: netip.MustParseAddrPort("10.2.0.1:9")}), 1)

	s.Pods = &discovery.Pods{}
	_, err := serversOf(s, proxy.Target{Port: 53})
	require.ErrorIs(t, err, errNoEndpoint, "the ClusterIP would route to the tunnel")
}
