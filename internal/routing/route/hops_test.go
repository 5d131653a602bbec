package route

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
)

func TestDropReplaced(t *testing.T) {
	hop := func(addr string, kind discovery.GatewayKind, port uint16) Hop {
		return Hop{Addr: netip.MustParseAddr(addr), Gateway: &discovery.Gateway{Kind: kind, Port: port}}
	}
	old, successor := hop("192.0.2.1", discovery.GatewayNodePort, 30080), hop("192.0.2.2", discovery.GatewayNodePort, 30080)
	old.Gateway.IsLeaving = true
	require.Equal(t, []Hop{successor}, dropReplaced([]Hop{old, successor}))

	for name, other := range map[string]Hop{
		"another family":  hop("2001:db8::2", discovery.GatewayNodePort, 30080),
		"another Service": hop("192.0.2.2", discovery.GatewayNodePort, 30081),
		"a load balancer": hop("192.0.2.2", discovery.GatewayLoadBalancer, 30080),
	} {
		require.Equal(t, []Hop{old, other}, dropReplaced([]Hop{old, other}), name)
	}
}
