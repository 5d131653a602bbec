package config

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
)

// TestTunnel: without Kubernetes, `tunnel: {}` is enough. Other clusters find it beside the gossip port.
func TestTunnel(t *testing.T) {
	at := netip.MustParseAddr("192.0.2.10")
	for _, tt := range []struct {
		name, text, listen string
		want               discovery.Gateway
	}{
		{"none", "", "", discovery.Gateway{}},
		{"usual", "tunnel: {}", "0.0.0.0:7947", discovery.Gateway{Addresses: []netip.Addr{at}, Port: 7947}},
		{"another port", "tunnel: {listen: ':9000'}", ":9000", discovery.Gateway{Addresses: []netip.Addr{at}, Port: 9000}},
		{"another address", "tunnel: {listen: 127.0.0.1}", "127.0.0.1:7947", discovery.Gateway{Addresses: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, Port: 7947}},
		{"behind a router", "tunnel: {advertise: 'west.example.net:443'}", "0.0.0.0:7947", discovery.Gateway{Hostname: "west.example.net", Port: 443}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c, err := Parse("watcher.yaml", []byte("clusterset: prod\ncluster: west\ntls: {cert: c, key: k, ca: a}\nservices: []\ngossip: {advertise: 192.0.2.10}\n"+tt.text))
			require.NoError(t, err)
			require.Equal(t, tt.listen, c.Tunnel.Listen)
			if tt.want.Port == 0 {
				require.Empty(t, c.Tunnel.Gateways())
				return
			}
			tt.want.Kind, tt.want.Check = discovery.GatewayTunnel, discovery.CheckTLS
			require.Equal(t, []discovery.Gateway{tt.want}, c.Tunnel.Gateways())
			record := discovery.Cluster{Name: c.Cluster, Tunnel: c.Tunnel.Gateways()}
			require.NoError(t, record.Validate())
		})
	}
}

// TestServiceClients: a service in watcher.yaml may be for some clusters only.
func TestServiceClients(t *testing.T) {
	parse := func(clients string) (*Config, error) {
		return Parse("watcher.yaml", []byte("clusterset: prod\ncluster: west\ninsecure: true\nservices: [{name: billing.shop, port: 9000, addresses: [192.0.2.20], clients: "+clients+"}]"))
	}
	c, err := parse("[east, central]")
	require.NoError(t, err)
	service, _ := c.Services[0].Objects()
	require.Equal(t, []string{"central", "east"}, export.Build(export.Input{Service: service}).Service.Clients)
	_, err = parse(`[east/shop, "*/billing/api"]`)
	require.NoError(t, err)
	_, err = parse("[]")
	require.EqualError(t, err, "watcher.yaml:4: services[0].clients: is empty: give clusters, or remove the field to let all use it")
	_, err = parse("[East]")
	require.EqualError(t, err, `watcher.yaml:4: services[0].clients[0]: "East": has a cluster that is not a lower-case DNS label (a-z, 0-9 and inner '-')`)
}

func TestRequireTunnelWithoutKubernetes(t *testing.T) {
	for text, valid := range map[string]bool{"via: [hub=hub.example.net:443]": true, "relay: true": true, "tunnel: {}": true, "relay: false": false} {
		_, err := Parse("watcher.yaml", []byte("clusterset: prod\ncluster: west\ntls: {cert: c, key: k, ca: a}\nservices: []\nsecurity: {requireTunnel: true}\n"+text))
		require.Equal(t, valid, err == nil, "%s: %v", text, err)
	}
}
