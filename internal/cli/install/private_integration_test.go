//go:build integration

package install

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestAssignRelays(t *testing.T) {
	edge := []string{"edge"}
	for name, tt := range map[string]struct {
		options Options
		change  func(*fleet)
		want    []string
	}{
		"the first two":     {Options{Private: edge}, nil, []string{"a=a.example:7947", "b=b.example:7947"}},
		"as named":          {Options{Private: edge, Relays: []string{"c", "a"}}, nil, []string{"c=c.example:443", "a=a.example:443"}},
		"a proxy":           {Options{Proxies: []string{"edge=http://squid.example:3128"}}, nil, []string{"a=a.example:443", "b=b.example:443"}},
		"an existing relay": {Options{Private: edge}, func(f *fleet) { f.clusters[2].set(true, "relay") }, []string{"c=c.example:7947"}},
		"node ports":        {Options{Private: edge, Relays: []string{"a"}}, func(f *fleet) { f.clusters[0].set(nodePort, "gossipService", "type") }, []string{"a"}},
		"a new address": {Options{}, func(f *fleet) {
			f.clusters[0].set(true, "relay")
			f.clusters[3].choose([]any{"a=old.example:7947"}, "via")
		}, []string{"a=a.example:7947"}},
		"the user's address": {Options{}, func(f *fleet) {
			f.clusters[0].set(true, "relay")
			f.clusters[3].set([]any{"a=vpn.example:1"}, "via")
		}, []string{"a=vpn.example:1"}},
	} {
		t.Run(name, func(t *testing.T) {
			f, err := planRelays(t, tt.options, tt.change)
			require.NoError(t, err)
			require.Equal(t, tt.want, f.clusters[3].via())
			require.Equal(t, []string{"b", "c"}, f.clusters[0].peerNames(), "a private cluster is no seed")
			for _, c := range f.clusters {
				_, err := c.render()
				require.NoError(t, err)
			}
		})
	}
}

// TestExistingPath: edge has reached the relay a, which has since got port 443.
func TestExistingPath(t *testing.T) {
	const old = "a=a.example:7947"
	for name, tt := range map[string]struct {
		had, want string
		options   Options
		change    func(*fleet)
		warning   string
	}{
		"a second port":            {had: old, want: old},
		"the relay is named again": {had: old, want: old, options: Options{Relays: []string{"a"}}},
		"another cluster's proxy":  {had: old, want: old, options: Options{Proxies: []string{"c=http://squid.example:3128"}}},
		"the relay is not in the command": {had: old, want: old, change: func(f *fleet) {
			f.clusters = f.clusters[1:]
			require.NoError(t, updateMembers(f.PKI, func(all map[string]member) { all["a"] = member{Relay: "a=a.example:443"} }))
		}},
		"an invitation": {had: old, want: old, change: func(f *fleet) {
			f.clusters, f.Invitation = f.clusters[3:], &Invitation{Relays: []string{"a=a.example:443"}}
		}},
		"an advertised tunnel": {had: old, want: old, change: func(f *fleet) { f.clusters[0].set("front.example:8443", "tunnel", "advertise") }},
		"a name for the load balancer": {had: "a=192.0.2.1:7947", want: "a=192.0.2.1:7947", change: func(f *fleet) {
			service := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: "isthmus-gossip"}}
			service.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.1"}}
			_, err := f.clusters[0].Client.CoreV1().Services(namespace).Update(t.Context(), service, metav1.UpdateOptions{})
			require.NoError(t, err)
		}},
		"no address":     {had: "a", want: "a"},
		"a second relay": {had: old, want: "b=b.example:443 " + old, options: Options{Relays: []string{"b", "a"}}, warning: "to b=b.example:443 and " + old},
		"a closed port":  {had: "a=a.example:8443", want: "a=a.example:443", warning: "from a=a.example:8443 to a=a.example:443"},
		"a lost address": {had: "a=gone.example:7947", want: "a=a.example:443", warning: "from a=gone.example:7947 to a=a.example:443"},
		"its first proxy": {
			had: old, want: "a=a.example:443", options: Options{Proxies: []string{"edge=http://squid.example:3128"}},
			warning: "to a=a.example:443, through the proxy http://squid.example:3128",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			var edge *cluster
			tt.options.Out = &out
			_, err := planRelays(t, tt.options, func(f *fleet) {
				f.clusters[0].set(true, "relay")
				f.clusters[0].set(float64(443), "gossipService", "relayPort")
				edge = f.clusters[3]
				edge.choose([]any{tt.had}, "via")
				startFrom(t, edge, edge.stored)
				if tt.change != nil {
					tt.change(f)
				}
			})
			require.NoError(t, err)
			require.Equal(t, strings.Fields(tt.want), edge.via())
			require.Contains(t, out.String(), tt.warning)
			require.Equal(t, tt.warning != "", strings.Contains(out.String(), "edge: Warning: its path changes"), out.String())
		})
	}
}

// TestUsersViaStays: an entry from --values replaces one that connect has chosen, and no later command takes it over.
func TestUsersViaStays(t *testing.T) {
	f, err := planRelays(t, Options{Private: []string{"edge"}}, nil)
	require.NoError(t, err)
	for _, o := range []Options{{Values: map[string]any{"via": []any{"a=vpn.example:1"}}}, {}, {}, {Relays: []string{"a"}}, {}} {
		last := f.clusters[3].stored
		f, err = planRelays(t, o, func(f *fleet) {
			f.clusters[0].set(true, "relay")
			startFrom(t, f.clusters[3], last)
			require.NoError(t, f.clusters[3].mergeValues(o.Values, true))
		})
		require.NoError(t, err)
		require.Equal(t, []string{"a=vpn.example:1"}, f.clusters[3].via())
	}
}
