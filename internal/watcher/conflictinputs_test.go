package watcher

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
)

// TestConflictInputs: a host name that moves repeats the search exactly if that finds something else.
func TestConflictInputs(t *testing.T) {
	addrs := func(text string) []netip.Addr { return []netip.Addr{netip.MustParseAddr(text)} }
	service := func(name string, g discovery.Gateway) []*discovery.Service {
		ports := []discovery.Port{{Protocol: discovery.TCP, Port: 80}}
		return []*discovery.Service{{Namespace: "shop", Name: name, Ports: ports, Gateways: []discovery.Gateway{g}}}
	}

	holders := map[netip.Addr]string{netip.MustParseAddr("10.0.0.1"): "node n1"}
	set := discovery.GatewaySet{Name: "edge", Gateways: []discovery.Gateway{{Addresses: addrs("10.0.0.2")}}}
	table := discovery.NewTable()
	table.Apply("west", discovery.Update{
		Whole: true, Cluster: &discovery.Cluster{Name: "west", GatewaySets: []discovery.GatewaySet{set}},
		Services: service("db", discovery.Gateway{Addresses: addrs("10.0.0.3")}),
	}, discovery.Version{Epoch: 1})
	table.Apply("east", discovery.Update{
		Whole: true, Cluster: &discovery.Cluster{Name: "east"}, Services: service("web", discovery.Gateway{Hostname: "lb.example"}),
	}, discovery.Version{Epoch: 1})

	var inputs conflictInputs
	require.True(t, inputs.update(table, "west", holders, nil))

	before := ""
	for _, addr := range []string{"10.9.0.1", "10.9.0.2", "10.0.0.1", "10.0.0.1", "10.9.0.1", "10.0.0.2", "10.9.0.1", "10.0.0.3"} {
		states := discovery.NewGatewayStates(nil, map[string]discovery.GatewayHosts{"east": {"lb.example": addrs(addr)}})
		taken := discovery.FormatTaken(discovery.Conflicts(table, "west", holders, states, func(string) bool { return true }))
		require.Equal(t, taken != before, inputs.update(table, "west", holders, states), addr)
		before = taken
	}
	require.Equal(t, "10.0.0.3:80", before)
}
