//go:build integration

package install

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// TestChooseExpose: what connect chooses is for other clusters only, where that is possible, and it says who can connect.
func TestChooseExpose(t *testing.T) {
	internal := func(name, value string, more map[string]any) map[string]any {
		balancer := map[string]any{"annotations": map[string]any{name: value}}
		for key, value := range more {
			balancer[key] = value
		}
		return map[string]any{"loadBalancer": balancer}
	}
	ranges := map[string]any{"sourceRanges": []any{"10.9.0.0/16"}}
	for _, tt := range []struct {
		name, cloud, balancer string
		callers               bool // of another cluster are known
		change                func(*corev1.Service)
		last                  map[string]string
		given, want           any
		says                  string
	}{
		{
			name: "azure", cloud: "azure:///subscriptions/1", balancer: "203.0.113.1", callers: true,
			want: internal("service.beta.kubernetes.io/azure-load-balancer-internal", "true", ranges),
			says: "It admits only 10.9.0.0/16, but its node ports admit any client",
		},
		{
			name: "oracle, alone", cloud: "ocid1.instance.oc1", balancer: "203.0.113.1",
			want: internal("service.beta.kubernetes.io/oci-load-balancer-internal", "true", nil),
			says: "an internal load balancer each. Any client that reaches it or its node ports",
		},
		{
			name: "an unknown cloud", cloud: "hcloud://1", balancer: "203.0.113.1", callers: true,
			want: map[string]any{"loadBalancer": ranges}, says: "a load balancer each. It admits only 10.9.0.0/16, but its node ports",
		},
		{name: "an unknown cloud, alone", cloud: "hcloud://1", balancer: "203.0.113.1", want: "none", says: "none"},
		{
			name: "MetalLB", balancer: "192.168.1.9", callers: true, change: func(s *corev1.Service) { s.Annotations = map[string]string{"metallb.io/ip-allocated-from-pool": "lan"} },
			want: map[string]any{"loadBalancer": map[string]any{"sourceRanges": []any{"10.9.0.0/16"}, "nodePorts": false}},
			says: "Only 10.9.0.0/16 can connect",
		},
		{
			name: "Cilium, with IPv6", balancer: "192.168.1.9", callers: true, change: func(s *corev1.Service) {
				s.Spec.IPFamilies = []corev1.IPFamily{corev1.IPv6Protocol}
				s.Status.Conditions = []metav1.Condition{{Type: "cilium.io/IPAMRequestSatisfied", Status: metav1.ConditionTrue}}
			},
			want: map[string]any{"loadBalancer": map[string]any{"sourceRanges": []any{"2001:db8::/56"}, "nodePorts": false}}, says: "Only 2001:db8::/56",
		},
		{
			name: "private ones, invited by others", balancer: "192.168.1.9",
			want: map[string]any{"loadBalancer": map[string]any{}},
			says: "a load balancer each. Any client that reaches it or its node ports",
		},
		{name: "no load balancers", callers: true, want: "nodePort", says: "node ports. Any client that reaches a node can connect"},
		{name: "the user's choice", cloud: "aws:///a/i-1", balancer: "203.0.113.1", callers: true, given: "loadBalancer", want: "loadBalancer", says: "from the Internet"},
		{
			name: "that of v0.1.0 stays", cloud: "aws:///a/i-1", balancer: "203.0.113.1", callers: true,
			last: map[string]string{"values.yaml": "expose: loadBalancer"}, want: "loadBalancer", says: "from the Internet",
		},
		{
			name: "node ports of v0.1.0 that others use over the Internet", cloud: "azure:///s", balancer: "203.0.113.1", callers: true,
			last: map[string]string{"values.yaml": "{gossipService: {type: NodePort}, expose: nodePort}", "address": "203.0.113.7:30946"}, want: "nodePort", says: "node ports",
		},
		{
			name: "node ports of v0.1.0 in a private network", cloud: "azure:///s", balancer: "203.0.113.1", callers: true,
			last: map[string]string{"values.yaml": "{gossipService: {type: NodePort}, expose: nodePort}", "address": "10.1.0.7:30946"},
			want: internal("service.beta.kubernetes.io/azure-load-balancer-internal", "true", ranges), says: "an internal load balancer",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c, _ := fakeCluster(t, "west", newNode("n", tt.cloud, corev1.ConditionTrue, internalIP("10.1.2.3")))
			services := c.Client.CoreV1().Services(namespace)
			service, err := services.Get(t.Context(), "isthmus-gossip", metav1.GetOptions{})
			require.NoError(t, err)
			if tt.balancer != "" {
				service.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: tt.balancer}}
			}
			if tt.change != nil {
				tt.change(service)
			}
			_, err = services.Update(t.Context(), service, metav1.UpdateOptions{})
			require.NoError(t, err)
			watcher := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: watcherName}}
			watcher.Spec.IPFamilies = service.Spec.IPFamilies
			_, err = services.Update(t.Context(), watcher, metav1.UpdateOptions{})
			require.NoError(t, err)
			if tt.last != nil {
				require.NoError(t, c.restore(tt.last))
			}
			var out bytes.Buffer
			f := &fleet{Options: Options{Out: &out, Image: "example.com/isthmus:v1"}, clusters: []*cluster{c}, start: time.Now()}
			if tt.given != nil {
				f.Values = map[string]any{"expose": tt.given}
			}
			require.NoError(t, f.chooseValues(true))
			c.seesPeers = true
			if tt.callers {
				c.peers["east"] = member{Callers: []string{"10.9.0.0/16", "2001:db8::/56"}}
			}
			require.NoError(t, f.exposeServices(t.Context(), c))
			require.Equal(t, tt.want, c.values["expose"])
			require.Contains(t, out.String(), tt.says)
			_, err = c.render()
			require.NoError(t, err, "the chart and the watchers take it")
		})
	}
}

// TestTunnelForNewClusters: others keep the gateways that their clients know, and can connect to services behind tunnels.
func TestTunnelForNewClusters(t *testing.T) {
	nodePorts := map[string]string{"values.yaml": "expose: nodePort", "chosen.yaml": "expose: nodePort"}
	for _, tt := range []struct {
		name      string
		last      map[string]string
		values    map[string]any
		uncertain bool // no certificate for the tunnel
		want      any
		tunnel    bool
		says      string
	}{
		{name: "new", want: "tunnel", tunnel: true, says: "Only clusters of this clusterset that have a tunnel can connect"},
		{name: "interrupted", last: map[string]string{"values.yaml": "cluster: west"}, want: "tunnel", tunnel: true, says: "the tunnel"},
		{name: "no gateways before", last: map[string]string{"values.yaml": "expose: none", "chosen.yaml": "expose: none"}, want: "tunnel", tunnel: true, says: "the tunnel"},
		{name: "node ports before", last: map[string]string{"values.yaml": "expose: nodePort", "chosen.yaml": "expose: nodePort"}, want: "nodePort", tunnel: true, says: "node ports"},
		{name: "none by choice", values: map[string]any{"expose": "none"}, want: "none", tunnel: true, says: "none"},
		{name: "a change", last: map[string]string{"values.yaml": "expose: nodePort", "chosen.yaml": "expose: nodePort"}, values: map[string]any{"expose": "tunnel"}, want: "tunnel", tunnel: true, says: "the tunnel"},
		{name: "running without a certificate", last: nodePorts, uncertain: true, want: "nodePort", says: "node ports"},
		{
			name: "a load balancer that skips nodes", last: nodePorts,
			values: map[string]any{"gossipService": map[string]any{"externalTrafficPolicy": "Local"}},
			want:   "nodePort", says: "node ports",
		},
		{
			name: "a load balancer of the user's for gossip", last: nodePorts,
			values: map[string]any{"gossipService": map[string]any{"type": "ClusterIP"}},
			want:   "nodePort", says: "node ports",
		},
		{
			name: "one of the user's for both", values: map[string]any{"gossipService": map[string]any{"type": "ClusterIP"}, "tunnel": map[string]any{"advertise": "lb.example.net:7947"}},
			want: "tunnel", tunnel: true, says: "the tunnel",
		},
		{name: "not wanted", values: map[string]any{"tunnel": map[string]any{"enabled": false}}, want: "nodePort", says: "node ports"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c, _ := fakeCluster(t, "west")
			if tt.last != nil {
				require.NoError(t, c.restore(tt.last))
				c.installed = true
			}
			var out bytes.Buffer
			f := &fleet{Options: Options{Out: &out, Image: "example.com/isthmus:v1", Values: tt.values}, clusters: []*cluster{c}, start: time.Now()}
			require.NoError(t, f.chooseValues(true))
			c.hasTunnelCert = !tt.uncertain
			require.NoError(t, c.chooseTunnel())
			require.NoError(t, f.exposeServices(t.Context(), c))
			require.Equal(t, tt.want, c.values["expose"])
			require.Contains(t, out.String(), tt.says)
			objects, err := c.render()
			require.NoError(t, err)
			require.Equal(t, tt.tunnel, slices.ContainsFunc(objects, func(o *unstructured.Unstructured) bool { return o.GetName() == "isthmus-tunnel" }))
		})
	}
	c, _ := fakeCluster(t, "west")
	c.set(tunnel, "expose")
	require.ErrorContains(t, c.chooseTunnel(), "the tunnel needs a certificate")
}
