package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// testLeadersKilled: of each cluster's two watchers, the one that publishes
// dies, all at once.
func testLeadersKilled(t *testing.T, cs *clusterset) {
	var leaders, others []*watcher
	var begin, end []func()
	for i, s := range cs.sites {
		service := "stock-" + s.name
		name, w := service+".shop.global.", s.world(t)
		own := w.service(service, corev1.ServiceTypeLoadBalancer).Spec.ClusterIP
		w.endpoints(service, "10.3.2.1")
		// to moves the service to another gateway.
		to := func(gateway string) (is answers) {
			w.balance(service, gateway)
			for n := range is {
				is[n] = gateway
			}
			is[i] = own
			return is
		}
		before := to("203.0.113.81")
		annotate(w, service)
		cs.await(t, name, dns.TypeA, before)
		leader, other := s.leader(t)
		leaders, others = append(leaders, leader), append(others, other)
		moved := before
		for n := range moved {
			if n != i {
				moved[n] = "203.0.113.82"
			}
		}
		end = append(end, cs.watch(t, name, before, moved))
		begin = append(begin, func() { cs.await(t, name, dns.TypeA, to("203.0.113.82"), 20*time.Second) })
	}
	for _, leader := range leaders {
		leader.Kill()
	}
	killed := time.Now()
	for i, await := range begin {
		await()
		t.Logf("a change in %s made when the leaders were killed arrived %v later", cs.sites[i].name, time.Since(killed))
	}
	for i, other := range others {
		require.True(t, other.isLeader(), "%s publishes now", other.Name)
		end[i]()
	}
	// Back again, they follow.
	for i, leader := range leaders {
		leader.Start()
		wait.Within(t, waitTimeout, func(try wait.Try) { require.True(try, leader.ready()) })
		require.False(t, leader.isLeader())
		require.True(t, others[i].isLeader())
	}
	cs.meet(t)
}

// leader waits until one of the site's two watchers publishes.
func (s *site) leader(t *testing.T) (leader, other *watcher) {
	t.Helper()
	wait.Within(t, waitTimeout, func(try wait.Try) {
		i := slices.IndexFunc(s.watchers[:], (*watcher).isLeader)
		require.GreaterOrEqual(try, i, 0)
		leader, other = s.watchers[i], s.watchers[1-i]
		require.False(try, other.isLeader())
	}, "one watcher of %s publishes", s.name)
	return leader, other
}

// outage is how long the API server is down: far longer than the Lease, so the leader steps down.
const outage = 20 * time.Second

// testAPIServerDown: west's API server is away for a while, and meanwhile its
// watcher is restarted.
func testAPIServerDown(t *testing.T, cs *clusterset) {
	const service, name = "orders", "orders.shop.global."
	west := cs.west.world(t)
	own := west.service(service, corev1.ServiceTypeLoadBalancer).Spec.ClusterIP
	west.endpoints(service, "10.2.0.1")
	west.balance(service, "192.0.2.81")
	annotate(west, service)
	before, after := answers{own, "192.0.2.81", "192.0.2.81"}, answers{own, "192.0.2.82", "192.0.2.82"}
	cs.await(t, name, dns.TypeA, before)

	end := cs.watch(t, name, before, after)
	away := time.After(outage)
	cs.west.kube.StopAPI()
	w := cs.west.watchers[0]
	wait.Within(t, waitTimeout, func(try wait.Try) { require.Equal(try, status{Ready: true}, w.status()) }, "no Lease, no publisher")
	// It learns the local cluster's part from the remote clusters.
	w.Stop()
	w.Start()
	wait.Within(t, waitTimeout, func(try wait.Try) { require.True(try, w.ready()) })
	<-away
	cs.west.kube.StartAPI()
	back := time.Now()
	west.balance(service, "192.0.2.82")
	cs.await(t, name, dns.TypeA, after, time.Minute)
	t.Logf("a change made when the API server was back arrived %v later", time.Since(back))
	end()
}

// testMissingRBAC checks that a watcher without the permissions of deploy/base/rbac.yaml logs which are missing,
// keeps retrying, and needs no restart when it gets them.
func testMissingRBAC(t *testing.T, cs *clusterset) {
	dir := t.TempDir()
	w := cs.central.world(t)
	w.namespace("bare")
	admin := cs.central.kube
	objects := rbacObjects(t, "bare")
	for _, object := range objects {
		if object.GetKind() == "ServiceAccount" {
			admin.ApplyObjects(object)
		}
	}
	// A clusterset of its own, as it would publish central's services.
	writePKI(t, dir, "bare")
	lone := &watcher{gossip: freeport.Addr(t), http: freeport.Addr(t)}
	file := writeWatcher(t, dir, "bare-watcher", map[string]any{
		"cluster": "bare",
		"source": map[string]any{"kubernetes": map[string]any{
			"kubeconfig": admin.WriteKubeconfig(filepath.Join(dir, "kubeconfig"), admin.Token("bare", "isthmus-watcher")),
		}},
		"gossip": map[string]any{"listen": lone.gossip, "advertise": lone.gossip},
		"tls":    tlsFiles("bare", "watcher"), "state": filepath.Join(dir, "state"), "http": lone.http,
	})
	lone.Process = launch(t, "bare-watcher", dir, []string{"POD_NAME=watcher-0", "POD_NAMESPACE=bare"}, "watch", "-c", file)

	account := `User \"system:serviceaccount:bare:isthmus-watcher\"`
	for _, missing := range []string{
		`cannot list resource \"services\"`, `cannot list resource \"endpointslices\"`, `cannot list resource \"nodes\"`,
		`cannot get resource \"namespaces\"`, `cannot get resource \"leases\"`,
	} {
		lone.Logged(account, missing)
	}
	require.True(t, lone.Running(), "it goes on trying")
	require.False(t, lone.ready())

	admin.ApplyObjects(objects...)
	wait.Within(t, 2*waitTimeout, func(try wait.Try) {
		require.True(try, lone.isLeader())
		require.True(try, lone.ready())
	}, "it publishes")
	lone.Stop()
}

// rbacObjects returns the objects of deploy/base/rbac.yaml in another namespace.
func rbacObjects(t *testing.T, namespace string) []*unstructured.Unstructured {
	t.Helper()
	text, err := os.ReadFile(base("rbac.yaml"))
	require.NoError(t, err)
	objects, err := kubetest.Decode([]byte(strings.ReplaceAll(string(text), "namespace: isthmus", "namespace: "+namespace)))
	require.NoError(t, err)
	for _, o := range objects {
		if o.GetKind() == "ClusterRoleBinding" {
			o.SetName("isthmus-watcher-" + namespace) // the cluster's own stays
		}
	}
	return objects
}
