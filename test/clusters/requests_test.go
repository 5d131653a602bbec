package clusters

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// TestPerRequest follows one gRPC connection in west. East runs the previous release at first, and west does in the end.
// East replaces its servers before and after its upgrade.
func TestPerRequest(t *testing.T) {
	s := startShop(t)
	s.west.kubectl(t, "apply --server-side -f "+filepath.Join(os.Getenv("ISTHMUS_DEPLOY_TOOLS"), "crds", "istio.yaml"))
	previous := *s.operator
	previous.program = testcluster.Previous(t).Binary()
	previousImage := s.load(t, "rig.local/isthmus:previous", previous.program)
	previous.run(t, "connect --context west --context east --image "+previousImage)
	s.east.scaleOrders(t, 4)
	s.connect(t, "--context west", "{}")
	s.west.kubectl(t, "-n shop annotate service orders isthmus.dev/balance=request")
	awaitOutput(t, "balanced per request", func() (string, error) { return s.run(t, "explain orders.shop --context west"), nil })
	time.Sleep(6 * time.Second) // DNS caches have the ClusterIP
	l := s.startLoad(t, s.west, "grpc", "orders.shop.global:9090")
	l.awaitOnly(t, "west/")
	began := time.Now()

	s.west.kubectl(t, "-n shop annotate service orders isthmus.dev/weight=0")
	changed := time.Now()
	l.awaitOnly(t, "east/")
	all := l.replies(t, changed)
	followed := all[slices.IndexFunc(all, func(r reply) bool { return strings.HasPrefix(r.from, "east/") })].sent.Sub(changed)
	t.Log("a change of weights was followed after", followed)
	require.Less(t, followed, 2*time.Second+busyMachine)
	require.GreaterOrEqual(t, len(l.requireNoErrors(t, time.Now())), 3, "Pods in east")
	s.west.awaitCurl(t, "http://west.orders.shop.global", "Name: west")
	s.west.kubectl(t, "-n shop annotate service orders isthmus.dev/weight-")
	l.awaitOnly(t, "west/")

	s.west.apply(t, `{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: orders, namespace: shop},
  spec: {hosts: [orders.shop.global], http: [{fault: {}, route: [{destination: {host: east.orders.shop.global}}]}]}}`)
	l.awaitOnly(t, "east/")
	awaitOutput(t, "spec.http[0].fault is not supported", func() (string, error) {
		return s.west.shell("", "kubectl -n shop events --for virtualservice/orders", "")
	})
	s.west.kubectl(t, "-n shop delete virtualservice orders")
	l.awaitOnly(t, "west/")

	s.run(t, "drain west")
	l.awaitOnly(t, "east/")
	s.east.rollOrders(t)
	s.connect(t, "--context east", "{}")
	s.east.kubectl(t, "-n shop annotate service orders isthmus.dev/balance=request")
	s.east.rollOrders(t)
	s.east.replaceTunnel(t)
	s.west.replaceTunnel(t)
	s.run(t, "undrain west")
	l.awaitOnly(t, "west/")
	l.requireNoErrors(t, began)

	t.Run("OrdinaryName", func(t *testing.T) {
		s.west.kubectl(t, "-n shop annotate service orders isthmus.dev/import=true")
		s.west.scaleOrders(t, 0)
		l := s.startLoad(t, s.west, "grpc", "orders:9090")
		l.awaitOnly(t, "east/")
		s.west.scaleOrders(t, 2)
		l.awaitOnly(t, "west/")
	})
	t.Run("Rollback", func(t *testing.T) {
		previous.run(t, "connect --context west --downgrade --image "+previousImage)
		s.west.awaitCurl(t, "http://orders.shop", "Name: west")
		s.west.awaitCurl(t, "http://orders.shop.global", "Name: west")
		s.west.scaleOrders(t, 0)
		s.west.awaitCurl(t, "http://orders.shop", "Name: east")
	})
}

func (c *cluster) rollOrders(t *testing.T) {
	c.kubectl(t, "-n shop rollout restart deployment orders")
	c.awaitRollout(t, "shop", "deployment/orders")
}
