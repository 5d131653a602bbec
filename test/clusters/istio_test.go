package clusters

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// reviewsVersion is one version's Deployment. Its Pod replies with a name such as west-v1.
const reviewsVersion = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: reviews-VERSION, namespace: shop}
spec:
  selector: {matchLabels: {app: reviews, version: VERSION}}
  template:
    metadata: {labels: {app: reviews, version: VERSION}}
    spec:
      containers:
        - name: echo
          image: POD_IMAGE
          env: [{name: CLUSTER, value: CLUSTER_NAME-VERSION}]
          resources: {requests: {cpu: 20m}}
          readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
          lifecycle: {preStop: {sleep: {seconds: 7}}}
`

const reviewsService = `
apiVersion: v1
kind: Service
metadata: {name: reviews, namespace: shop, annotations: {isthmus.dev/export: "true"}}
spec: {selector: {app: reviews}, ports: [{name: http, port: 9080, targetPort: 8080}]}
`

const reviewsRules = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: reviews, namespace: shop}
spec:
  host: reviews
  subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}, {name: v3, labels: {version: v3}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews, namespace: shop}
spec:
  hosts: [reviews]
  http:
    - match: [{headers: {end-user: {exact: tester}}}]
      route: [{destination: {host: reviews, subset: v2}}]
    - route: [{destination: {host: reviews, subset: v1}, weight: 75}, {destination: {host: reviews, subset: v3}, weight: 25}]
`

// TestSubsets follows docs/from-istio.md, with three versions of a service as in Istio's Bookinfo. East begins with the
// previous release.
func TestSubsets(t *testing.T) {
	s := startShop(t)
	for _, c := range s.clusters {
		c.kubectl(t, "-n shop delete deployment,service orders")
		c.kubectl(t, "apply --server-side -f "+filepath.Join(os.Getenv("ISTHMUS_DEPLOY_TOOLS"), "crds", "istio.yaml"))
		c.apply(t, reviewsService)
		for _, version := range []string{"v1", "v2", "v3"} {
			c.apply(t, s.renderManifest(c, strings.ReplaceAll(reviewsVersion, "VERSION", version)))
		}
	}
	previous := *s.operator
	previous.program = testcluster.Previous(t).Binary()
	previous.run(t, "connect --context west --context east --image "+s.load(t, "rig.local/isthmus:previous", previous.program))
	s.connect(t, "--context west", shortGrace)
	for _, c := range s.clusters {
		c.apply(t, reviewsRules)
	}
	awaitOutput(t, "isthmus failover enable reviews.shop --routed", func() (string, error) {
		return s.west.shell("", "kubectl -n shop events --for virtualservice/reviews", "")
	})
	s.run(t, "failover enable reviews.shop --routed --context west")
	scaleV2 := func(replicas int) {
		s.west.kubectl(t, fmt.Sprint("-n shop scale deployment reviews-v2 --replicas=", replicas))
	}
	explain := func() (string, error) {
		return s.run(t, "explain reviews.shop --header end-user=tester --context west"), nil
	}

	tester, others := s.startLoad(t, s.west, "load", "http://reviews:9080/#end-user=tester"), s.startLoad(t, s.west, "load", "http://reviews:9080/")
	tester.awaitOnly(t, "west-v2")
	began := time.Now()
	awaitOutput(t, "VirtualService shop/reviews: applied\n", explain)
	scaleV2(0)
	tester.awaitOnly(t, "east-v2")

	s.connect(t, "--context east", shortGrace)
	tester.awaitOnly(t, "east-v2")
	for range 2 {
		scaleV2(1)
		tester.awaitOnly(t, "west-v2")
		awaitOutput(t, "VirtualService shop/reviews: applied\n", explain)
		scaleV2(0)
		tester.awaitOnly(t, "east-v2")
	}
	for _, c := range s.clusters { // a new leader must not publish subsets before it knows the labels
		c.kubectl(t, "-n isthmus rollout restart deployment isthmus-watcher")
		c.awaitRollout(t, "isthmus", "deployment/isthmus-watcher")
	}
	scaleV2(1)
	tester.awaitOnly(t, "west-v2")
	t.Log(explain())
	t.Log(s.run(t, "failover check reviews.shop --context west"))

	for from := range tester.requireNoErrors(t, began) {
		require.Regexp(t, "^(west-v2|east-v2)$", from)
	}
	counts := others.requireNoErrors(t, began)
	require.Len(t, counts, 2)
	require.InDelta(t, 0.75, float64(counts["west-v1"])/float64(counts["west-v1"]+counts["west-v3"]), 0.04)
}
