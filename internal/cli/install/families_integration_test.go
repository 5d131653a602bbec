//go:build integration

package install

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestServiceKeepsFamilies: east relays for the IPv4-only west in a clusterset with IPv6 addresses. The families stay in a later command
// that does not name west, and in one that only updates the peers of east and so omits them.
func TestServiceKeepsFamilies(t *testing.T) {
	t.Parallel()
	west, east := kubetest.Start(t), kubetest.StartWith(t, "--service-cluster-ip-range=10.96.0.0/16,fd00:96::/112")
	o := Options{Kubeconfig: kubeconfig(t, west.Admin(), east.Admin()), PKI: pki.Dir(t.TempDir()), Image: "example.com/isthmus:v1"}
	o.Out, o.Contexts = &bytes.Buffer{}, []string{"west", "east"}
	open := func() *fleet {
		f, err := openFleet(t.Context(), o)
		require.NoError(t, err)
		require.NoError(t, f.inParallel(f.detectFamilies)(t.Context()))
		return f
	}

	first := open()
	require.Equal(t, []corev1.IPFamily{ipv4}, first.clusters[0].families)
	require.Equal(t, []corev1.IPFamily{ipv4, ipv6}, first.clusters[1].families)
	first.clusters[0].peers["central"] = member{Address: "[2001:db8::3]:7946"}
	require.NoError(t, first.prepare(true))

	o.Contexts = []string{"east"}
	apply := func(c *cluster) {
		require.NoError(t, c.applyChart(t.Context(), "Namespace", "Service"))
		service, err := east.Client().CoreV1().Services(namespace).Get(t.Context(), "isthmus-gossip", metav1.GetOptions{})
		require.NoError(t, err)
		require.Equal(t, []corev1.IPFamily{ipv6, ipv4}, service.Spec.IPFamilies)
	}
	apply(first.clusters[1])
	apply(first.clusters[1])

	later := open()
	require.NoError(t, later.prepare(true))
	apply(later.clusters[0])

	later.clusters[0].families = nil
	apply(later.clusters[0])
}

// TestCheckOfForeignPrivateCluster: east has only IPv6, and Helm has made it private. Its Service isthmus-gossip is no gossip address.
func TestCheckOfForeignPrivateCluster(t *testing.T) {
	t.Parallel()
	west, east := kubetest.Start(t), kubetest.StartWith(t, "--service-cluster-ip-range=fd00:96::/112", "--advertise-address=fd00::1")
	applyBase(t, west)

	c, _ := fakeCluster(t, "east")
	require.NoError(t, c.mergeValues(map[string]any{}, true))
	values.TunnelEnabled.Set(c.values, true)
	values.Via.Set(c.values, []string{"hub=[2001:db8::1]:7947"})
	objects, err := c.render()
	require.NoError(t, err)
	east.ApplyObjects(objects...)

	var out bytes.Buffer
	o := Options{Kubeconfig: kubeconfig(t, west.Admin(), east.Admin()), Contexts: []string{"west", "east"}, Downgrade: true, Out: &out}
	require.NoError(t, Check(t.Context(), o))
	require.NotContains(t, out.String(), "has only IPv")
}

// TestDualStackRelayWithNodePortsChangesNothing: east would have to relay for the IPv4-only west in a clusterset with IPv6 addresses.
func TestDualStackRelayWithNodePortsChangesNothing(t *testing.T) {
	t.Parallel()
	west, east := kubetest.Start(t), kubetest.StartWith(t, "--service-cluster-ip-range=10.96.0.0/16,fd00:96::/112")
	o := Options{Kubeconfig: kubeconfig(t, west.Admin(), east.Admin()), PKI: pki.Dir(t.TempDir()), Image: "example.com/isthmus:v1"}
	o.Out, o.Contexts = &bytes.Buffer{}, []string{"east"}
	f, err := openFleet(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, f.prepare(true))
	installed := f.clusters[0]
	installed.address = "[2001:db8::2]:30946"
	choose(installed, values.ServiceType, nodePort)
	require.NoError(t, installed.applyFirst(t.Context(), "Namespace"))
	state := func() *corev1.ConfigMap {
		configMap, err := east.Client().CoreV1().ConfigMaps(namespace).Get(t.Context(), stateConfigMap, metav1.GetOptions{})
		require.NoError(t, err)
		return configMap
	}
	before := state()

	o.Contexts = []string{"west", "east"}
	require.ErrorContains(t, Connect(t.Context(), o), "east: a relay between IPv4 and IPv6 needs a load balancer")

	require.Equal(t, before, state())
	_, err = east.Client().CoreV1().Services(namespace).Get(t.Context(), "isthmus-gossip", metav1.GetOptions{})
	require.True(t, apierrors.IsNotFound(err))
	_, err = west.Client().CoreV1().Namespaces().Get(t.Context(), namespace, metav1.GetOptions{})
	require.True(t, apierrors.IsNotFound(err))
}
