package install

import (
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
)

func labeledNode(name, provider string, labels ...string) corev1.Node {
	node := *newNode(name, provider, corev1.ConditionTrue)
	node.Labels = map[string]string{}
	for _, label := range labels {
		key, value, _ := strings.Cut(label, "=")
		node.Labels[key] = value
	}
	return node
}

func TestFailedCreateCountsWhilePodsAreMissing(t *testing.T) {
	event := &corev1.Event{
		ObjectMeta: metav1.ObjectMeta{Name: "e", Namespace: namespace}, Reason: "FailedCreate", Message: "status unknown for quota", LastTimestamp: metav1.Now(),
		InvolvedObject: corev1.ObjectReference{Kind: "DaemonSet", Namespace: namespace, Name: "isthmus-agent"},
	}
	for created, fails := range map[int32]bool{1: true, 2: false} {
		agents := &appsv1.DaemonSet{ObjectMeta: metav1.ObjectMeta{Name: "isthmus-agent", Namespace: namespace}}
		agents.Status.DesiredNumberScheduled, agents.Status.UpdatedNumberScheduled = 2, created
		c, _ := fakeCluster(t, "west", event, agents)
		require.Equal(t, fails, c.PodStartError(t.Context(), namespace, "image") != nil)
	}
}

func TestFindAddressStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fleet{Options: Options{Out: io.Discard}}
		c, _ := fakeCluster(t, "west", &corev1.Event{
			ObjectMeta: metav1.ObjectMeta{Name: "e", Namespace: namespace}, Type: corev1.EventTypeWarning, Count: 5, Message: "no location is set",
			LastTimestamp: metav1.NewTime(time.Now().Add(time.Second)), InvolvedObject: corev1.ObjectReference{Kind: "Service", Name: "isthmus-gossip"},
		})
		c.values["clusterset"], c.values["cluster"] = "prod", "west"
		require.ErrorContains(t, f.findAddress(t.Context(), c), "no location is set: fix that, usually with gossipService.annotations")

		service, err := c.Client.CoreV1().Services(namespace).Get(t.Context(), "isthmus-gossip", metav1.GetOptions{})
		require.NoError(t, err)
		service.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{Hostname: "localhost"}}
		_, err = c.Client.CoreV1().Services(namespace).UpdateStatus(t.Context(), service, metav1.UpdateOptions{})
		require.NoError(t, err)
		require.ErrorContains(t, f.findAddress(t.Context(), c), "address is localhost")
	})
}

func TestAddressHint(t *testing.T) {
	for want, c := range map[string]*cluster{
		"the same --network":           {Cluster: kubeclient.Cluster{Nodes: []corev1.Node{labeledNode("a", "k3s://k3d-west-server-0")}}},
		"the private address 10.1.2.3": {stored: stored{address: "10.1.2.3:7946"}},
		"may be internal":              {stored: stored{address: "k8s-isthmus.elb.eu-west-1.amazonaws.com:7946"}},
	} {
		require.Contains(t, c.addressHint(), want)
	}
}

func TestCheckIsNoRollback(t *testing.T) {
	routed := &corev1.Service{ObjectMeta: metav1.ObjectMeta{
		Name: "orders", Namespace: "shop", Annotations: map[string]string{"isthmus.dev/backend": "orders-pods"},
	}}
	c, _ := fakeCluster(t, "west", routed)
	c.installed = true
	f := &fleet{Options: Options{Downgrade: true}}
	require.ErrorContains(t, f.checkRouted(t.Context(), c), "a rollback would leave routed Services without endpoints")

	f.readOnly = true
	require.NoError(t, f.checkRouted(t.Context(), c))
}

func TestKubernetesVersion(t *testing.T) {
	for version, isSupported := range map[string]bool{
		"v1.27.0": true, "v1.27.0-gke.100": true, "v1.27.3-gke.100": true, "v1.29.4+k3s1": true, "v1.30.2-eks-036c24b": true,
		"v1.9.11": false, "v1.25.3": false, "v1.26.15-gke.100": false, "v1.26.15+k3s1": false, "v1.26.12-eks-5e0fdde": false,
	} {
		t.Run(version, func(t *testing.T) {
			c, _ := fakeCluster(t, "west")
			c.Version = version
			f := &fleet{Options: Options{Out: io.Discard}, clusters: []*cluster{c}}

			if isSupported {
				require.NoError(t, f.checkKubernetesVersion(c))
				return
			}
			require.EqualError(t, f.preflight(t.Context()),
				"west: the cluster runs Kubernetes "+version+", and Isthmus needs >=1.27.0: upgrade the cluster")
		})
	}
}

func TestInstallationOnOldKubernetesGetsWarning(t *testing.T) {
	c, _ := fakeCluster(t, "west")
	c.Version = "v1.25.3"
	c.installed = true
	var out strings.Builder
	f := &fleet{Options: Options{Out: &out}}

	require.NoError(t, f.checkKubernetesVersion(c))
	require.Contains(t, out.String(), "west: warning: the cluster runs Kubernetes v1.25.3, and Isthmus needs >=1.27.0")
}
