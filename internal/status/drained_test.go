package status

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
)

// TestDrained: a cluster that is drained may be stopped for an hour. That is no problem, but people should see it. A service
// that runs nowhere else is named.
func TestDrained(t *testing.T) {
	state := newFakeState()
	state.judges = true
	state.heard = map[string]time.Time{"west": time.Now()}
	state.silent = map[string]time.Duration{"east": time.Hour}
	state.table.Apply("east", discovery.Update{
		Cluster: eastWithGateway(true), Services: []*discovery.Service{newService("apollo", "lonely", 1)},
	}, discovery.Version{Epoch: 1, Seq: 2})
	client := serve(t, state)
	s, err := client.Status(t.Context())
	require.NoError(t, err)
	require.Empty(t, s.Problems)
	var notes []string
	for _, n := range s.Notes {
		notes = append(notes, n.Text)
	}
	require.Equal(t, []string{
		"east has been unreachable for 1h0m0s",
		"east is drained: its traffic is routed to other clusters where possible",
		"services that only drained clusters can serve still receive traffic there: apollo/lonely",
	}, notes)
	require.True(t, s.Clusters[0].Drained)
	services, err := client.Services(t.Context(), "production")
	require.NoError(t, err)
	require.True(t, services[0].Clusters[0].Drained)
	require.False(t, services[0].Clusters[1].Drained)
}

// TestDrainedWithRestrictedClients: west cannot see other exports that are for east only, so it does not list the service.
func TestDrainedWithRestrictedClients(t *testing.T) {
	state, ledger := newFakeState(), newService("shop", "ledger", 1)
	state.judges = true
	state.table.Apply("east", discovery.Update{Cluster: eastWithGateway(false)}, discovery.Version{Epoch: 1, Seq: 2})
	ledger.Clients = []string{"east"}
	state.table.Apply("west", discovery.Update{
		Cluster: &discovery.Cluster{Name: "west", Drained: true}, Services: []*discovery.Service{ledger, newService("shop", "web", 1)},
	}, discovery.Version{Epoch: 3, Seq: 8})
	s, err := serve(t, state).Status(t.Context())
	require.NoError(t, err)
	require.Equal(t, "services that only drained clusters can serve still receive traffic there: shop/web", s.Notes[1].Text)
}

func eastWithGateway(drained bool) *discovery.Cluster {
	gateway := discovery.Gateway{Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.20")}, Kind: discovery.GatewayStatic}
	return &discovery.Cluster{
		Name: "east", Drained: drained, GatewaySets: []discovery.GatewaySet{{Name: discovery.DefaultGatewaySet, Gateways: []discovery.Gateway{gateway}}},
	}
}
