package e2e

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// testVirtualIPs: west's clients reach central and east at the port that they know.
func testVirtualIPs(t *testing.T, cs *clusterset) {
	const service, name = "wallet", "wallet.shop.global."
	west, central, east := cs.west.world(t), cs.central.world(t), cs.east.world(t)
	central.service(service, corev1.ServiceTypeClusterIP)
	central.endpoints(service, "10.1.0.1")
	annotate(central, service)
	leads := func(want string, within time.Duration) (took time.Duration) {
		t.Helper()
		began := time.Now()
		wait.Within(t, within, func(try wait.Try) { assert.Equal(try, want, west.virtual(service)) })
		return time.Since(began)
	}
	answered := func(want string) {
		t.Helper()
		wait.Within(t, waitTimeout, func(try wait.Try) { assert.Equal(try, want, cs.west.answer(name, dns.TypeA)) })
	}
	answered(centralGateway)

	use := func(mode, affinity string) {
		t.Helper()
		cs.west.change(t, cs.dir, map[string]any{"import": map[string]any{"virtualIPs": mode}, "routing": map[string]any{"affinity": affinity}})
	}
	use("needed", "none")
	defer use("never", "none")
	leads("8080: 198.51.100.20:15443", waitTimeout)
	address := west.created(service).Spec.ClusterIP
	answered(address)
	require.Equal(t, centralGateway, cs.west.answer("central."+name, dns.TypeA))
	require.Equal(t, "central."+name+":15443", cs.west.answer("_http._tcp."+name, dns.TypeSRV))
	require.Contains(t, cs.west.answer("_why."+name, dns.TypeTXT), "through virtual IP "+address)

	east.service(service, corev1.ServiceTypeClusterIP)
	east.endpoints(service, "10.3.0.1")
	annotate(east, service)
	leads("8080: 198.51.100.20:15443 203.0.113.30:15443", waitTimeout)
	central.endpoints(service)
	leads("8080: 203.0.113.30:15443", waitTimeout)

	require.NoError(t, west.c.CoreV1().Services("isthmus").Delete(t.Context(), west.created(service).Name, metav1.DeleteOptions{}))
	leads("8080: 203.0.113.30:15443", waitTimeout)
	require.Equal(t, address, west.created(service).Spec.ClusterIP, "clients hold the old one")

	cs.west.requireWritesEnd(t, 2*time.Second)

	for _, affinity := range []string{"client", "none"} {
		use("needed", affinity)
		want := map[string]corev1.ServiceAffinity{"client": corev1.ServiceAffinityClientIP, "none": corev1.ServiceAffinityNone}[affinity]
		wait.Within(t, waitTimeout, func(try wait.Try) { require.Equal(try, want, west.created(service).Spec.SessionAffinity) })
		require.Equal(t, address, west.created(service).Spec.ClusterIP)
	}

	use("always", "none")
	own := west.service(service, corev1.ServiceTypeClusterIP).Spec.ClusterIP
	west.endpoints(service, "10.2.0.1", "10.2.0.2")
	annotate(west, service)
	leads("8080: 10.2.0.1:8080 10.2.0.2:8080", waitTimeout)
	answered(address)
	require.Equal(t, own, cs.west.answer("west."+name, dns.TypeA))
	west.endpoints(service, "10.2.0.2", "10.2.0.3")
	t.Logf("copies of own Pods followed after %v", leads("8080: 10.2.0.2:8080 10.2.0.3:8080", waitTimeout))

	cs.west.kube.StopAPI()
	time.Sleep(5 * time.Second)
	require.Equal(t, address, cs.west.answer(name, dns.TypeA))
	central.endpoints(service, "10.1.0.1")
	cs.west.kube.StartAPI()
	west.endpoints(service)
	t.Logf("after an outage it was right within %v", leads("8080: 198.51.100.20:15443 203.0.113.30:15443", time.Minute))

	use("never", "none")
	leads("", waitTimeout)
	require.Nil(t, west.created(service))
	for _, w := range []world{west, central, east} {
		w.deleteService(service)
	}
}

// TestVirtualIPsOfTheLastRelease: virtual IPs work from and to clusters that run the previous release.
func TestVirtualIPsOfTheLastRelease(t *testing.T) {
	released := cluster.Previous(t).Binary()
	for name, binaries := range map[string]map[string]string{
		"imports": {"west": released},
		"exports": {"central": released, "east": released},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cs := newClusterset(t)
			for _, s := range cs.sites {
				s.program = binaries[s.name]
			}
			cs.start(t)
			testVirtualIPs(t, cs)
		})
	}
}

const manyVirtualIPs = 1000

// TestManyVirtualIPs allows the same time per write at both sizes. On a busy machine, the API server takes fewer than 50 writes a second.
func TestManyVirtualIPs(t *testing.T) {
	count, limit := manyVirtualIPs/10, waitTimeout
	if need.FullSize() {
		count, limit = manyVirtualIPs, 10*waitTimeout
	}
	leaveVirtualIPs(t, count, limit)
}

// BenchmarkManyVirtualIPs mostly measures the API server. TestManyChanges in discovery/kube checks that no write waits for our limit.
func BenchmarkManyVirtualIPs(b *testing.B) {
	took := leaveVirtualIPs(b, manyVirtualIPs, waitTimeout)
	b.ReportMetric(float64(took), "ns/op")
}

// leaveVirtualIPs imports many services that all other clusters have, and checks that nothing is written while nothing changes.
// It returns how long one change of the policy, which stands for a dead gateway, needs to take a cluster out of all of them.
func leaveVirtualIPs(t testing.TB, count int, limit time.Duration) time.Duration {
	var more []*site
	if os.Getenv("ISTHMUS_SOAK") != "" { // five clusters take two minutes
		more = []*site{{name: "north", locality: "eu/a", gateway: "192.0.2.40"}, {name: "south", locality: "eu/b", gateway: "192.0.2.50"}}
	}
	cs := startClusterset(t, more...)
	west := cs.west.world(t)
	all := map[string]int{} // slices by the gateway that they point to
	for _, s := range cs.sites[1:] {
		makeMany(t, s, count, 1)
		all[s.gateway] = count
	}
	cs.west.change(t, cs.dir, map[string]any{"import": map[string]any{"virtualIPs": "needed"}})
	leads := func(want map[string]int) time.Duration {
		t.Helper()
		began := time.Now()
		wait.Within(t, 5*time.Minute, func(try wait.Try) {
			list, err := west.c.DiscoveryV1().EndpointSlices("isthmus").List(t.Context(), metav1.ListOptions{LabelSelector: "app.kubernetes.io/managed-by=isthmus"})
			require.NoError(try, err)
			to := map[string]int{}
			for _, slice := range list.Items {
				to[slice.Endpoints[0].Addresses[0]]++
			}
			assert.Equal(try, want, to)
		})
		return time.Since(began)
	}
	t.Logf("%d virtual IPs made in %v", count, leads(all))
	cs.west.requireWritesEnd(t, 5*time.Second)
	before := cs.west.writes(t)

	others := map[string]any{"us-central1/*": 100}
	if len(more) > 0 {
		others = map[string]any{"us-central1/*": 34, "us-east1/*": 33, "eu/a": 33}
	}
	cs.west.change(t, cs.dir, map[string]any{"routing": map[string]any{"distribute": []any{map[string]any{"from": "*", "to": others}}}})
	began := time.Now()
	wait.Within(t, limit, func(try wait.Try) { require.GreaterOrEqual(try, cs.west.writes(t), before+float64(count)) })
	took := time.Since(began)
	t.Logf("a cluster has left %d virtual IPs after %v", count, took)

	delete(all, cs.sites[len(cs.sites)-1].gateway)
	leads(all)
	return took
}

// writes returns how many created objects the site's watchers have written.
func (s *site) writes(t testing.TB) (sum float64) {
	t.Helper()
	for _, w := range s.watchers {
		sum += w.metric(t, `isthmus_kube_writes_total{result="ok"}`)
	}
	return sum
}

// requireWritesEnd fails unless the watchers stop writing, apart from the write in flight. A watcher counts a write when it has read the
// response, which can be after the test has seen the object.
func (s *site) requireWritesEnd(t testing.TB, quiet time.Duration) {
	t.Helper()
	time.Sleep(quiet)
	before := s.writes(t)
	time.Sleep(quiet)
	require.Equal(t, before, s.writes(t), "nothing has changed")
}

// change changes fields of the watchers' configuration while they run.
func (s *site) change(t testing.TB, dir string, to map[string]any) {
	t.Helper()
	for n := range s.watchers {
		file := filepath.Join(dir, fmt.Sprintf("%s-watcher-%d.yaml", s.name, n))
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		fields := map[string]any{}
		require.NoError(t, yaml.Unmarshal(text, &fields))
		maps.Copy(fields, to)
		text, err = yaml.Marshal(fields)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(file+".new", text, 0o600))
		require.NoError(t, os.Rename(file+".new", file))
	}
}

// created returns the Service of a virtual IP, nil if there is none.
func (w world) created(service string) *corev1.Service {
	w.t.Helper()
	list, err := w.c.CoreV1().Services("isthmus").List(w.t.Context(), metav1.ListOptions{LabelSelector: "app.kubernetes.io/managed-by=isthmus"})
	require.NoError(w.t, err)
	i := slices.IndexFunc(list.Items, func(svc corev1.Service) bool { return svc.Annotations["isthmus.dev/created-for"] == shop+"/"+service })
	if i < 0 {
		return nil
	}
	return &list.Items[i]
}

// virtual returns where a virtual IP leads, as "PORT: ADDRESS:PORT…"; empty if there is none.
func (w world) virtual(service string) string {
	w.t.Helper()
	svc := w.created(service)
	if svc == nil {
		return ""
	}
	list, err := w.c.DiscoveryV1().EndpointSlices("isthmus").List(w.t.Context(), metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=" + svc.Name})
	require.NoError(w.t, err)
	var all []string
	for _, slice := range list.Items {
		for _, e := range slice.Endpoints {
			all = append(all, fmt.Sprintf("%s:%d", e.Addresses[0], *slice.Ports[0].Port))
		}
	}
	slices.Sort(all)
	return fmt.Sprintf("%d: %s", svc.Spec.Ports[0].Port, strings.Join(all, " "))
}
