package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// The size of the burst and its limits, which assume an idle machine.
const (
	manyServices = 2000
	manyPods     = 10 // of each
	manyTime     = 10 * time.Second
	manyBytes    = 300 << 20
	idleBytes    = 100 << 20 // the part of manyBytes that a smaller burst needs too
)

func TestThousandsOfServicesAtOnce(t *testing.T) {
	services := manyServices / 10
	if need.FullSize() {
		services = manyServices
	}
	publishAtOnce(t, services)
}

func BenchmarkThousandsAtOnce(b *testing.B) {
	took := publishAtOnce(b, manyServices)
	b.ReportMetric(float64(took), "ns/op")
	require.Less(b, took, manyTime)
}

// publishAtOnce makes Services with their endpoints as fast as the API
// server takes them, and checks the watcher's memory. It returns how long after
// the last of them all are published.
func publishAtOnce(t testing.TB, services int) time.Duration {
	s := &site{name: "west", gateway: westGateway, kube: kubetest.Start(t)}
	s.kube.Apply(base("namespace.yaml"), base("rbac.yaml"), filepath.Join(deploy, "crds", "serviceexport.yaml"))
	s.world(t).namespace(shop)
	dir := t.TempDir()
	writePKI(t, dir, "west")
	web := freeport.Addr(t)
	gossip := freeport.Addr(t)
	file := writeWatcher(t, dir, "west", map[string]any{
		"cluster": "west", "locality": "us-west1",
		"source": map[string]any{"kubernetes": map[string]any{"kubeconfig": s.kubeconfig(t, dir)}},
		"gossip": map[string]any{"listen": gossip, "advertise": gossip},
		"tls":    tlsFiles("west", "watcher"), "state": filepath.Join(dir, "state"), "http": web,
	})
	p := launch(t, "west-watcher", dir, []string{"POD_NAME=watcher-0", "POD_NAMESPACE=isthmus"}, "watch", "-c", file)
	wait.Within(t, waitTimeout, func(try wait.Try) { require.Equal(try, http.StatusOK, code(web, "/readyz")) }, "watcher is ready")

	began := time.Now()
	makeMany(t, s, services, manyPods)
	made := time.Now()
	wait.Within(t, waitTimeout, func(try wait.Try) {
		require.EqualValues(try, services*manyPods, published(web))
	}, "all endpoints are published")
	took, peak := time.Since(made), peakBytes(t, p.PID())
	t.Logf("%d services, %d endpoints made in %v; published %v after the last; watcher's peak %d MiB",
		services, services*manyPods, made.Sub(began).Round(time.Millisecond), took.Round(time.Millisecond), peak>>20)
	require.Less(t, peak, int64(idleBytes+(manyBytes-idleBytes)/manyServices*services))
	return took
}

// makeMany makes Services with so many ready endpoints each, 16 requests at a time.
func makeMany(t testing.TB, s *site, services, pods int) {
	t.Helper()
	g, ctx := errgroup.WithContext(t.Context())
	g.SetLimit(16)
	ready, port, portName := true, int32(8080), "http"
	for i := range services {
		g.Go(func() error {
			name := fmt.Sprintf("s-%04d", i)
			_, err := s.kube.Client().CoreV1().Services(shop).Create(ctx, &corev1.Service{
				ObjectMeta: metav1.ObjectMeta{Namespace: shop, Name: name, Annotations: map[string]string{export.AnnotationExport: "true"}},
				Spec:       corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: portName, Port: port}}},
			}, metav1.CreateOptions{})
			if err != nil {
				return err
			}
			slice := &discoveryv1.EndpointSlice{
				ObjectMeta:  metav1.ObjectMeta{Namespace: shop, Name: name, Labels: map[string]string{discoveryv1.LabelServiceName: name}},
				AddressType: discoveryv1.AddressTypeIPv4,
				Ports:       []discoveryv1.EndpointPort{{Name: &portName, Port: &port}},
			}
			for n := range pods {
				address := fmt.Sprintf("10.%d.%d.%d", 100+n, i/250, i%250+1)
				slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{Addresses: []string{address}, Conditions: discoveryv1.EndpointConditions{Ready: &ready}})
			}
			_, err = s.kube.Client().DiscoveryV1().EndpointSlices(shop).Create(ctx, slice, metav1.CreateOptions{})
			return err
		})
	}
	require.NoError(t, g.Wait())
}

func code(address, path string) int {
	resp, err := http.Get("http://" + address + path)
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

// published is how many ready endpoints the watcher's table shows.
func published(address string) (ready uint32) {
	resp, err := http.Get("http://" + address + "/api/v1/services?limit=10000")
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	var page struct {
		Services []struct {
			Clusters []struct {
				Ready uint32 `json:"ready"`
			} `json:"clusters"`
		} `json:"services"`
	}
	if json.NewDecoder(resp.Body).Decode(&page) != nil {
		return 0
	}
	for _, s := range page.Services {
		for _, c := range s.Clusters {
			ready += c.Ready
		}
	}
	return ready
}

// peakBytes is the most memory that a process has had (VmHWM in
// proc_pid_status(5)).
func peakBytes(t testing.TB, pid int) int64 {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Skip("no /proc: ", err)
	}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == "VmHWM:" {
			n, err := strconv.ParseInt(f[1], 10, 64)
			require.NoError(t, err)
			return n << 10
		}
	}
	t.Fatal("no VmHWM")
	return 0
}
