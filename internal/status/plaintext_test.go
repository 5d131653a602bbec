package status

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
)

// mixedState has shop/web behind the tunnel of west and a gateway of east, and shop/blog behind a gateway of west.
func mixedState(network string) *fakeState {
	gateway := []discovery.Gateway{{Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, Port: 7947}}
	web, blog, remote := newService("shop", "web", 1), newService("shop", "blog", 1), newService("shop", "web", 1)
	web.Tunnel, blog.Gateways, remote.Gateways = true, gateway, gateway
	if network != "" {
		web.Endpoints = []discovery.Endpoint{{Addr: netip.MustParseAddr("10.1.0.1"), Ready: true}}
	}
	state := &fakeState{table: discovery.NewTable(), leading: true, ready: true}
	for c, services := range map[*discovery.Cluster][]*discovery.Service{
		{Name: "west", Tunnel: gateway, Network: network}: {web, blog},
		{Name: "east", Tunnel: gateway}:                   {remote, newService("shop", "unreachable", 1)},
	} {
		state.table.Apply(c.Name, discovery.Update{Cluster: c, Whole: true, Services: services}, discovery.Version{Epoch: 1})
	}
	return state
}

func TestPlaintextNotes(t *testing.T) {
	const excluded = "security.requireTunnel excludes the plaintext gateways of shop/web in east, even for failover"
	for name, tt := range map[string]struct {
		strict, listed bool
		network        string
		want           []string
	}{
		"existing installation": {want: []string{
			"west has a tunnel, but these exports are not encrypted: shop/blog",
			"names that are exported through a tunnel can also be sent to plaintext gateways: shop/web in east",
		}},
		"requireTunnel":  {strict: true, want: []string{excluded}},
		"listed network": {strict: true, network: "vpc-1", listed: true, want: []string{excluded}},
		"open network": {strict: true, network: "vpc-1", want: []string{
			excluded, "any cluster can claim network vpc-1, and is then reached without encryption despite security.requireTunnel",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			state := mixedState(tt.network)
			state.requireTunnel, state.networkListed = tt.strict, tt.listed
			status, err := serve(t, state).Status(t.Context())
			require.NoError(t, err)
			var got []string
			for _, note := range status.Notes {
				if strings.Contains(note.Text+note.Remedy, "security.requireTunnel") {
					got = append(got, note.Text)
				}
			}
			require.Equal(t, tt.want, got)
		})
	}
}

func TestServicesEncrypted(t *testing.T) {
	for network, tunnelled := range map[string]bool{"": true, "vpc-1": false} {
		services, err := serve(t, mixedState(network)).Services(t.Context(), "shop")
		require.NoError(t, err)
		got := map[string]*bool{}
		for _, s := range services {
			for _, c := range s.Clusters {
				got[s.Name+" "+c.Cluster] = c.Encrypted
			}
		}
		require.Equal(t, map[string]*bool{"web west": &tunnelled, "web east": new(false), "blog west": new(false), "unreachable east": nil}, got)
	}
}
