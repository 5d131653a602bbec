package install

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	k8stesting "k8s.io/client-go/testing"

	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/test/lib/fakekube"
)

const (
	ipv4 = corev1.IPv4Protocol
	ipv6 = corev1.IPv6Protocol
)

// clusterWithFamilies returns a new cluster whose Services can have the given IP families.
func clusterWithFamilies(t *testing.T, name string, families ...corev1.IPFamily) *cluster {
	c, _ := fakeCluster(t, name, newNode("n1", "", corev1.ConditionTrue, internalIP("10.0.0.1"), internalIP("fd00::1")))
	require.NoError(t, c.mergeValues(map[string]any{}, true))
	c.families, c.hasTunnelCert = families, true
	return c
}

// provideBalancer gives the Service isthmus-gossip IP families, and an address of each in the opposite order.
func provideBalancer(t *testing.T, c *cluster, families ...corev1.IPFamily) {
	services := c.Client.CoreV1().Services(namespace)
	service, err := services.Get(t.Context(), "isthmus-gossip", metav1.GetOptions{})
	require.NoError(t, err)

	addresses := map[corev1.IPFamily]string{ipv4: "192.0.2.1", ipv6: "2001:db8::1"}
	service.Spec.IPFamilies, service.Status.LoadBalancer.Ingress = families, nil
	for _, family := range slices.Backward(families) {
		service.Status.LoadBalancer.Ingress = append(service.Status.LoadBalancer.Ingress, corev1.LoadBalancerIngress{IP: addresses[family]})
	}
	_, err = services.Update(t.Context(), service, metav1.UpdateOptions{})
	require.NoError(t, err)
}

// renderedFamilies returns the IP families that an API server would give the cluster's new Service isthmus-gossip.
func renderedFamilies(t *testing.T, c *cluster) []corev1.IPFamily {
	objects, err := c.render()
	require.NoError(t, err)
	service := objects[slices.IndexFunc(objects, func(o *unstructured.Unstructured) bool { return o.GetName() == "isthmus-gossip" })].Object

	families := []corev1.IPFamily{c.families[0]}
	if given, _, _ := unstructured.NestedStringSlice(service, "spec", "ipFamilies"); len(given) > 0 {
		families[0] = corev1.IPFamily(given[0])
	}
	if policy, _, _ := unstructured.NestedString(service, "spec", "ipFamilyPolicy"); policy == "PreferDualStack" {
		families = append(families, otherFamily(families[0]))
	}
	return families
}

// connectFamilies runs the steps of connect that choose addresses and relays, and leaves the clusters as the next command finds them.
func connectFamilies(t *testing.T, o Options, clusters ...*cluster) (output string, err error) {
	var out bytes.Buffer
	o.Out = &out
	if o.PKI == "" {
		o.PKI = pki.Dir(t.TempDir())
	}
	f := &fleet{Options: o, clusters: clusters}
	if err := f.choosePrivate(); err != nil {
		return out.String(), err
	}

	for _, c := range clusters {
		require.NoError(t, c.chooseTunnel())
		if len(c.serviceFamilies) == 0 {
			c.serviceFamilies = renderedFamilies(t, c)
		}
		provideBalancer(t, c, c.serviceFamilies...)
	}
	require.NoError(t, runSteps(t.Context(), f.inTurn(f.findAddress), f.assignRelays, f.exchangeAddresses))
	require.NoError(t, f.saveMembers())

	for _, c := range clusters {
		startFrom(t, c, c.stored)
		c.gossipFamily, c.needsBothFamilies, c.familyRelays = "", false, nil
	}
	return out.String(), nil
}

func threeStacks(t *testing.T) (west, east, central *cluster) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	return clusterWithFamilies(t, "west", ipv4), clusterWithFamilies(t, "east", ipv4, ipv6), clusterWithFamilies(t, "central", ipv6)
}

func TestFamiliesThroughRelay(t *testing.T) {
	for _, primary := range []corev1.IPFamily{ipv4, ipv6} {
		t.Run(string(primary), func(t *testing.T) {
			west, east, central := threeStacks(t)
			east.families = []corev1.IPFamily{primary, otherFamily(primary)}
			o := Options{PKI: pki.Dir(t.TempDir())}

			for _, command := range [][]*cluster{{west, east, central}, {west, east, central}, {central}, {west, central}} {
				out, err := connectFamilies(t, o, command...)
				require.NoError(t, err)
				require.NotContains(t, out, "Warning")
				require.Equal(t, []string{"east=[2001:db8::1]:7947"}, central.via())
				require.Equal(t, "192.0.2.1:7946", east.address)
				require.Equal(t, []corev1.IPFamily{ipv4, ipv6}, east.serviceFamilies)
				require.True(t, east.isRelay())
				require.False(t, west.isRelay() || west.private)
			}
		})
	}
}

func TestFamiliesOneClusterAtATime(t *testing.T) {
	t.Run("IPv4 first", func(t *testing.T) {
		west, east, central := threeStacks(t)
		_, err := connectFamilies(t, Options{}, west, east)
		require.NoError(t, err)
		require.Equal(t, []corev1.IPFamily{ipv4}, east.serviceFamilies)

		_, err = connectFamilies(t, Options{}, west, central)
		require.ErrorContains(t, err, "central: has only IPv6, so it can't connect to the IPv4 addresses of remote clusters: add")
		_, err = connectFamilies(t, Options{}, east, central)
		require.ErrorContains(t, err, "kubectl --context east -n isthmus patch service isthmus-gossip")

		east.serviceFamilies = []corev1.IPFamily{ipv4, ipv6}
		_, err = connectFamilies(t, Options{}, east, central)
		require.NoError(t, err)
		require.Equal(t, []string{"east=[2001:db8::1]:7947"}, central.via())
	})

	t.Run("IPv6 first", func(t *testing.T) {
		west, east, central := threeStacks(t)
		_, err := connectFamilies(t, Options{}, east, central)
		require.NoError(t, err)
		require.Equal(t, "[2001:db8::1]:7946", east.address)
		require.Empty(t, central.via())

		east.serviceFamilies = []corev1.IPFamily{ipv6, ipv4}
		_, err = connectFamilies(t, Options{}, east, west)
		require.NoError(t, err)
		require.Equal(t, []string{"east=192.0.2.1:7947"}, west.via())
	})
}

func TestLaterDualStackClusterGetsFamilyInUse(t *testing.T) {
	west, east, _ := threeStacks(t)
	_, err := connectFamilies(t, Options{}, west, east)
	require.NoError(t, err)

	fourth := clusterWithFamilies(t, "fourth", ipv6, ipv4)
	_, err = connectFamilies(t, Options{}, east, fourth)
	require.NoError(t, err)
	require.Equal(t, "192.0.2.1:7946", fourth.address)
}

func TestFamiliesOfInstalledClusters(t *testing.T) {
	west, east, central := threeStacks(t)
	for _, alone := range []*cluster{west, central} {
		_, err := connectFamilies(t, Options{}, alone)
		require.NoError(t, err)
	}

	out, err := connectFamilies(t, Options{}, west, central)
	require.NoError(t, err)
	require.Contains(t, out, "run connect with --private central")
	require.Empty(t, central.via())

	_, err = connectFamilies(t, Options{Private: []string{"central"}, Relays: []string{"west", "east"}}, west, east, central)
	require.NoError(t, err)
	require.Equal(t, []string{"east=[2001:db8::1]:443"}, central.via())
}

func TestFamiliesWithoutDualStack(t *testing.T) {
	west, _, central := threeStacks(t)
	_, err := connectFamilies(t, Options{}, west, central)
	require.ErrorContains(t, err, "add a dual-stack cluster")

	for name, change := range map[string]func(*cluster){
		"EKS":              func(c *cluster) { c.Nodes[0].Spec.ProviderID = "aws:///a/i-1" },
		"gossip.advertise": func(c *cluster) { values.Advertise.Set(c.values, "central.example:7946") },
		"via":              func(c *cluster) { values.Via.Set(c.values, []string{"west=[64:ff9b::c000:201]:7947"}) },
		"unknown families": func(c *cluster) { c.families = nil },
	} {
		t.Run(name, func(t *testing.T) {
			west, _, central := threeStacks(t)
			change(central)
			f := &fleet{clusters: []*cluster{west, central}}
			require.NoError(t, f.choosePrivate())
		})
	}
}

func TestFamiliesOfInvitee(t *testing.T) {
	for relay, want := range map[string]string{
		"hub=hub.example:443":   "",
		"hub=[2001:db8::9]:443": "",
		"hub=192.0.2.9:443":     "ask for the IPv6 address of a dual-stack relay, and set via",
	} {
		t.Run(relay, func(t *testing.T) {
			_, _, central := threeStacks(t)
			central.peers["hub"] = member{Address: "192.0.2.9:7946"}
			invitation := &Invitation{Private: true, Relays: []string{"a=192.0.2.7:443", "b", relay}}

			_, err := connectFamilies(t, Options{Invitation: invitation}, central)

			if want != "" {
				require.ErrorContains(t, err, want)
				return
			}
			require.NoError(t, err)
			require.Equal(t, []string{relay}, central.via())
		})
	}
}

func TestRelayServiceIsRecreated(t *testing.T) {
	west, east, central := threeStacks(t)
	east.families = []corev1.IPFamily{ipv6, ipv4}
	both := []corev1.IPFamily{ipv4, ipv6}
	_, err := connectFamilies(t, Options{}, west, east, central)
	require.NoError(t, err)
	require.Equal(t, both, renderedFamilies(t, east), "a later dry run writes the same manifest")

	east.serviceFamilies = nil
	_, err = connectFamilies(t, Options{}, west, east, central)
	require.NoError(t, err)
	require.Equal(t, both, east.serviceFamilies)

	east.serviceFamilies = nil
	_, err = connectFamilies(t, Options{}, east)
	require.NoError(t, err)
	_, err = connectFamilies(t, Options{}, east, central)
	require.ErrorContains(t, err, "kubectl --context east -n isthmus patch service isthmus-gossip")
}

func TestChoiceOfDualStackRelays(t *testing.T) {
	for name, tt := range map[string]struct {
		flag       []string
		hubIsRelay bool
		want       []string
	}{
		"the first":      {want: []string{"east"}},
		"existing relay": {hubIsRelay: true, want: []string{"hub"}},
		"--relay":        {flag: []string{"east", "hub"}, want: []string{"east", "hub"}},
	} {
		t.Run(name, func(t *testing.T) {
			west, east, central := threeStacks(t)
			hub := clusterWithFamilies(t, "hub", ipv4, ipv6)
			values.Relay.Set(hub.values, tt.hubIsRelay)

			_, err := connectFamilies(t, Options{Relays: tt.flag}, west, east, hub, central)

			require.NoError(t, err)
			require.Len(t, central.via(), len(tt.want))
			for i, relay := range tt.want {
				require.Equal(t, relay, relayName(central.via()[i]))
			}
			require.Equal(t, slices.Contains(tt.want, "east"), east.isRelay())
			require.Equal(t, slices.Contains(tt.want, "hub"), hub.isRelay())
		})
	}
}

func TestRelaysWithHostNamesAreNotPreferred(t *testing.T) {
	west, east, central := threeStacks(t)
	o := Options{PKI: pki.Dir(t.TempDir())}
	require.NoError(t, updateMembers(o.PKI, func(all map[string]member) {
		all["aws1"] = member{Address: "aws1.example:7946", Relay: "aws1=aws1.example:7947"}
	}))
	west.Name = "aws2"
	values.Relay.Set(west.values, true)
	values.Advertise.Set(west.values, "aws2.example:7946")
	west.address = "aws2.example:7946"
	east.peers["south"] = member{Address: "192.0.2.8:7946"}

	_, err := connectFamilies(t, o, west, central, clusterWithFamilies(t, "north", ipv4))
	require.ErrorContains(t, err, "add a dual-stack cluster")

	_, err = connectFamilies(t, o, west, east, central)
	require.NoError(t, err)
	require.Equal(t, []string{"east=[2001:db8::1]:7947"}, central.via())
}

// TestTranslatedViaIsKept: central has been connected through NAT64, and its usual command has --relay.
func TestTranslatedViaIsKept(t *testing.T) {
	for name, tt := range map[string]struct {
		via      []string
		isChosen bool
	}{
		"set by the user":   {via: []string{"west=[64:ff9b::c000:201]:7947"}},
		"chosen by connect": {via: []string{"west=192.0.2.1:7947"}, isChosen: true},
	} {
		t.Run(name, func(t *testing.T) {
			west, _, central := threeStacks(t)
			values.Via.Set(central.values, tt.via)
			if tt.isChosen {
				values.Via.Set(central.chosen, tt.via)
			}

			_, err := connectFamilies(t, Options{Relays: []string{"west"}}, west, central)

			require.NoError(t, err)
			require.Equal(t, tt.via, central.via())
		})
	}
}

func TestFamiliesWithAdmissionRule(t *testing.T) {
	west, east, central := threeStacks(t)
	east.families = nil
	exempt := ""
	east.Client.(*fakekube.Client).PrependReactor("create", "services", func(action k8stesting.Action) (bool, runtime.Object, error) {
		if action.GetNamespace() != exempt {
			return true, nil, errors.New("denied by a policy")
		}
		return true, &corev1.Service{Spec: corev1.ServiceSpec{IPFamilies: []corev1.IPFamily{ipv4, ipv6}}}, nil
	})
	f := &fleet{clusters: []*cluster{west, east, central}}

	require.NoError(t, f.detectFamilies(t.Context(), east))
	err := f.choosePrivate()
	require.ErrorContains(t, err, "first connect it alone with gossip.advertise or via")
	require.ErrorContains(t, err, "the IP families of east are unknown")
	require.ErrorContains(t, err, "denied by a policy")

	exempt = metav1.NamespaceSystem
	require.NoError(t, f.detectFamilies(t.Context(), east))
	require.Equal(t, []corev1.IPFamily{ipv4, ipv6}, east.families)
}

// TestSourceRangesHaveTheGatewaysFamilies has a cluster whose Services get IPv4, and at first only a peer with IPv6.
func TestSourceRangesHaveTheGatewaysFamilies(t *testing.T) {
	const range4, range6 = "10.9.0.0/16", "2001:db8:3::/56"
	balancer := map[string]any{"loadBalancer": map[string]any{"sourceRanges": []any{range6}}}
	for _, tt := range []struct {
		gossip     []corev1.IPFamily
		wantExpose any
		wantRanges []string
	}{
		{[]corev1.IPFamily{ipv4, ipv6}, "none", []string{range4}}, // IPv6 ranges don't restrict an IPv4 load balancer
		{[]corev1.IPFamily{ipv6}, balancer, []string{range4, range6}},
		{[]corev1.IPFamily{ipv6, ipv4}, balancer, []string{range4, range6}},
	} {
		_, east, _ := threeStacks(t)
		provideBalancer(t, east, tt.gossip...)
		east.peers["central"] = member{Callers: []string{range6}}
		f := &fleet{Options: Options{Out: io.Discard}}

		expose, err := f.chooseExpose(t.Context(), east)
		require.NoError(t, err)
		require.Equal(t, tt.wantExpose, expose)

		choose(east, values.ExposeSourceRanges, []string{"10.8.0.0/16"})
		east.peers["west"] = member{Callers: []string{range4}}
		require.NoError(t, east.updateSourceRanges(t.Context()))
		require.Equal(t, tt.wantRanges, values.ExposeSourceRanges.Get(east.values))
	}
}

func TestRelayLacksAddressOfFamily(t *testing.T) {
	_, east, _ := threeStacks(t)
	east.needsBothFamilies = true
	provideBalancer(t, east, ipv4)

	synctest.Test(t, func(t *testing.T) {
		f := &fleet{Options: Options{Out: &bytes.Buffer{}}}
		err := f.findAddress(t.Context(), east)
		require.ErrorContains(t, err, "waiting for an IPv6 address of the load balancer")
		require.ErrorContains(t, err, "connect this cluster alone with tunnel.advertise")
	})
}

// stateRecorder keeps the values that connect has last stored in a fake cluster.
type stateRecorder struct {
	applier
	values *string
}

func (r stateRecorder) Resource(schema.GroupVersionResource) dynamic.NamespaceableResourceInterface {
	return r
}

func (r stateRecorder) Namespace(string) dynamic.ResourceInterface { return r }

func (r stateRecorder) Apply(
	ctx context.Context, name string, o *unstructured.Unstructured, options metav1.ApplyOptions, _ ...string,
) (*unstructured.Unstructured, error) {
	if name == stateConfigMap {
		*r.values, _, _ = unstructured.NestedString(o.Object, "data", "values.yaml")
	}
	return r.applier.Apply(ctx, name, o, options)
}

func TestDualStackRelayIsStoredOnlyIfItWorks(t *testing.T) {
	for name, tt := range map[string]struct {
		balancer  []corev1.IPFamily
		wasRelay  bool
		wantError string
		wantRelay bool
	}{
		"no load balancer":  {wantError: "needs a load balancer with both families"},
		"one family":        {balancer: []corev1.IPFamily{ipv4}, wantError: "waiting for an IPv6 address"},
		"both families":     {balancer: []corev1.IPFamily{ipv4, ipv6}, wantRelay: true},
		"an existing relay": {wasRelay: true, wantError: "needs a load balancer with both families", wantRelay: true},
	} {
		t.Run(name, func(t *testing.T) {
			west, east, central := threeStacks(t)
			if tt.wasRelay {
				values.Relay.Set(east.values, true)
				startFrom(t, east, east.stored)
			}
			provideBalancer(t, east, tt.balancer...)
			var stored string
			east.Dynamic = stateRecorder{east.Dynamic.(applier), &stored}
			f := &fleet{Options: Options{Out: &bytes.Buffer{}}, clusters: []*cluster{west, east, central}}
			require.NoError(t, f.choosePrivate())

			synctest.Test(t, func(t *testing.T) {
				err := f.findAddress(t.Context(), east)
				if tt.wantError == "" {
					require.NoError(t, err)
				} else {
					require.ErrorContains(t, err, tt.wantError)
				}
			})

			require.Contains(t, stored, "cluster: east")
			require.Equal(t, tt.wantRelay, strings.Contains(stored, "relay: true"))
		})
	}
}

func TestNodePortAddressHasServiceFamily(t *testing.T) {
	_, east, _ := threeStacks(t)
	values.ServiceType.Set(east.values, nodePort)
	services := east.Client.CoreV1().Services(namespace)
	service, err := services.Get(t.Context(), "isthmus-gossip", metav1.GetOptions{})
	require.NoError(t, err)
	service.Spec.IPFamilies = []corev1.IPFamily{ipv6}
	_, err = services.Update(t.Context(), service, metav1.UpdateOptions{})
	require.NoError(t, err)

	f := &fleet{Options: Options{Out: &bytes.Buffer{}}}
	require.NoError(t, f.findAddress(t.Context(), east))

	require.Equal(t, "[fd00::1]:30946", east.address)
}
