package tunnel

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/pods"
	"github.com/isthmus-dns/isthmus/routing/answer"
	"github.com/isthmus-dns/isthmus/tunnel/proxy"
)

// TestTranslatedPortReachesItsMachine: also one that is declared as a client of another namespace.
func TestTranslatedPortReachesItsMachine(t *testing.T) {
	machine := []netip.Addr{netip.MustParseAddr("192.0.2.20")}
	client := pods.Pod{Key: pods.Key{Namespace: "bank", Name: "vm"}, Addrs: machine}
	index := pods.NewIndex()
	index.Apply(pods.Change{Key: client.Key, Pod: &client})

	table := discovery.NewTable()
	table.Apply("east", discovery.Update{Cluster: &discovery.Cluster{Name: "east"}, Services: []*discovery.Service{{
		Namespace: "shop", Name: "billing", Kind: discovery.KindExternal, Tunnel: true,
		Ports: []discovery.Port{{Protocol: discovery.TCP, Port: 8080}, {Protocol: discovery.TCP, Port: 80}},
		Pods:  &discovery.Pods{Groups: []discovery.PodGroup{{Ports: []uint16{8080, 8080}, Addrs: machine}}, BesideClusterIP: true},
	}}}, discovery.Version{Epoch: 1})
	source := answer.Source{Table: table, Viewer: func() *discovery.Viewer { return &discovery.Viewer{Cluster: "east"} }}

	g := gate{source: source, members: allMembers{}, pods: index}
	for _, port := range []uint16{80, 8080} {
		got, err := g.Servers("west", proxy.Target{Service: "billing.shop", Port: port})
		require.NoError(t, err)
		require.Equal(t, []proxy.Server{{Addr: netip.AddrPortFrom(machine[0], 8080)}}, got)
	}

	withdrawn := *table.Service("east", "billing.shop") // as the publisher holds a removed one
	withdrawn.Withdrawn = true
	table.Apply("east", discovery.Update{Services: []*discovery.Service{&withdrawn}}, discovery.Version{Epoch: 1})
	_, err := g.Servers("west", proxy.Target{Service: "billing.shop", Port: 80})
	require.ErrorContains(t, err, "its export was just removed")
}
