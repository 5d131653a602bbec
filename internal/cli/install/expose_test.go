package install

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

func TestCloudOfMixedNodes(t *testing.T) {
	for _, tt := range []struct{ version, first, second, want string }{
		{"v1.37.0", "eks-hybrid:///a", "aws:///b", "aws"},
		{"v1.37.0-eks-1", "eks-hybrid:///a", "eks-hybrid:///b", "aws"},
		{"v1.37.0", "k3s://a", "hcloud://1", "hcloud"},
		{"v1.37.0", "k3s://a", "linode://1", "linode"},
		{"v1.37.0", "linode://1", "k3s://b", "linode"},
	} {
		c, _ := fakeCluster(t, "west", newNode("a", tt.first, corev1.ConditionTrue), newNode("b", tt.second, corev1.ConditionTrue))
		c.Version = tt.version
		require.Equal(t, tt.want, c.cloud(), tt)
	}
}

// TestSourceCIDRs: the ranges have room for nodes that come later, and none for strangers.
func TestSourceCIDRs(t *testing.T) {
	node := newNode("n", "", corev1.ConditionTrue, internalIP("10.1.2.3"), externalIP("203.0.113.7"), corev1.NodeAddress{Type: corev1.NodeHostName, Address: "n"}, internalIP("2001:db8:0:1f0::3"))
	node.Spec.PodCIDRs = []string{"10.244.3.0/24", "100.64.0.0/12"}
	c, _ := fakeCluster(t, "west", node)
	got, err := c.findSourceCIDRs(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{"10.1.0.0/16", "10.244.0.0/16", "100.64.0.0/12", "2001:db8:0:100::/56", "203.0.113.7/32"}, got)
}

// TestGatewayRemedy: if the choice can't work between two clusters, the message names another one.
func TestGatewayRemedy(t *testing.T) {
	west, _ := fakeCluster(t, "west")
	for expose, want := range map[string]string{
		"{loadBalancer: {annotations: {service.beta.kubernetes.io/azure-load-balancer-internal: 'true'}}}": "--expose loadBalancer",
		"{loadBalancer: {sourceRanges: [10.9.0.0/16]}}":                                                    "allows only 10.9.0.0/16",
		"nodePort": "open this port of east for west",
	} {
		east, _ := fakeCluster(t, "east")
		require.NoError(t, east.restore(map[string]string{"values.yaml": "expose: " + expose}))
		require.Contains(t, east.gatewayRemedy(west), want)
	}
}

// TestTunnelIsKept: Services that only clusters could connect to are never opened to others, unless the user turns the tunnel off.
func TestTunnelIsKept(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	later := func(values map[string]any) (west, north *cluster, out *bytes.Buffer, f *fleet) {
		west, _ = fakeCluster(t, "west")
		require.NoError(t, west.restore(map[string]string{"values.yaml": "{expose: tunnel, tunnel: {enabled: true}}", "chosen.yaml": "{expose: tunnel, tunnel: {enabled: true}}"}))
		west.installed, west.hasTunnelCert = true, true
		north, _ = fakeCluster(t, "north") // Stored data: an invitation of 335541a has no certificate for a tunnel.
		north.installed = true
		out = &bytes.Buffer{}
		f = &fleet{Options: Options{Out: out, Image: "example.com/isthmus:v1", Values: values}, clusters: []*cluster{west, north}, start: time.Now()}
		require.NoError(t, f.chooseValues(true))
		for _, c := range f.clusters {
			require.NoError(t, c.chooseTunnel())
			require.NoError(t, f.exposeServices(t.Context(), c))
		}
		return west, north, out, f
	}
	west, north, out, f := later(nil)
	require.Equal(t, "tunnel", west.values["expose"])
	require.Equal(t, "nodePort", north.values["expose"])
	require.NoError(t, f.probeOthers(t.Context(), north, 0))
	require.Contains(t, out.String(), "north: skipping the test of west, whose exported Services require a tunnel. north has none (set tunnel.enabled in --values")

	_, north, out, f = later(map[string]any{"gossipService": map[string]any{"type": "ClusterIP"}})
	require.NoError(t, f.probeOthers(t.Context(), north, 0))
	require.Contains(t, out.String(), "north has none (set tunnel.enabled and tunnel.advertise in --values")

	west, _, _, _ = later(map[string]any{"gossipService": map[string]any{"externalTrafficPolicy": "Local"}})
	_, err := west.render()
	require.ErrorContains(t, err, "or set tunnel: {enabled: false}")

	west, _, _, _ = later(map[string]any{"tunnel": map[string]any{"enabled": false}})
	require.Equal(t, "nodePort", west.values["expose"])
}

// TestNodePortsOnPublicNodes: connect does not put a Service on the Internet, unless the user has said so or it is there already.
func TestNodePortsOnPublicNodes(t *testing.T) {
	const restricted = "{loadBalancer: {sourceRanges: [10.9.0.0/16]}}"
	const withoutNodePorts = "{loadBalancer: {sourceRanges: [10.9.0.0/16], nodePorts: false}}"
	for _, tt := range []struct {
		name, node, previous, chosen string
		want                         string // "": connect stops
	}{
		{"private nodes", "10.1.2.3", "null", "nodePort", "nodePort"},
		{"private IPv6", "fd00::3", "null", "nodePort", "nodePort"},
		{"node ports", "203.0.113.7", "null", "nodePort", ""},
		{"public IPv6", "2001:db8::3", "null", "nodePort", ""},
		{"a load balancer's node ports", "203.0.113.7", "null", restricted, ""},
		{"a load balancer without", "203.0.113.7", "null", withoutNodePorts, withoutNodePorts},
		{"no gateways", "203.0.113.7", "null", "none", "none"},
		{"running with node ports", "203.0.113.7", "nodePort", restricted, restricted},
		{"running without gateways", "203.0.113.7", "none", restricted, "none"},
		{"running without node ports", "203.0.113.7", withoutNodePorts, "nodePort", withoutNodePorts},
		{"leaving the tunnel", "203.0.113.7", "tunnel", "nodePort", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			parse := func(text string) (expose any) {
				require.NoError(t, yaml.Unmarshal([]byte(text), &expose))
				return expose
			}
			c, _ := fakeCluster(t, "west", newNode("n", "", corev1.ConditionTrue, internalIP("10.1.2.4"), externalIP(tt.node)))
			c.previous.values = map[string]any{"expose": parse(tt.previous)}

			got, err := c.withoutPublicNodePorts(parse(tt.chosen))
			if tt.want == "" {
				require.ErrorContains(t, err, "node n has the public address "+tt.node)
				return
			}
			require.NoError(t, err)
			require.Equal(t, parse(tt.want), got)
		})
	}
}

func TestDryRunStopsOnPublicNodes(t *testing.T) {
	c, _ := fakeCluster(t, "west", newNode("n", "", corev1.ConditionTrue, externalIP("203.0.113.7")))
	f := &fleet{Options: Options{Out: t.Output()}, clusters: []*cluster{c}, readOnly: true}
	require.ErrorContains(t, f.exposeServices(t.Context(), c), "pass --expose nodePort")

	c.values["expose"] = "nodePort"
	require.NoError(t, f.exposeServices(t.Context(), c))
}
