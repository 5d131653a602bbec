//go:build linux

package rollout

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// statefulSet is a headless Service. The argument is its endpoints.
const statefulSet = `
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop, annotations: {isthmus.dev/export: "true"}}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: db, namespace: shop, labels: {kubernetes.io/service-name: db}}
addressType: IPv4
ports: [{port: 80}]
endpoints: [%s]
`

// TestMembersKeepTheirNames needs a real watcher, whose own table has all members instead of those in the record.
func TestMembersKeepTheirNames(t *testing.T) {
	if noNamespace != "" {
		need.Missing(t, noNamespace)
	}
	s := cluster.New(t, "east", "west")
	east, west := s.Clusters[0], s.Clusters[1]
	scale := func(rack1, rack2, generation int) {
		var pods strings.Builder
		for rack, count := range []int{rack1, rack2} {
			for i := range count {
				fmt.Fprintf(&pods, "{addresses: [198.18.%d.%d], hostname: rack%d-%d},", 2*generation+rack, i+1, rack+1, i)
			}
		}
		require.NoError(t, cluster.Replace(east.File(cluster.Service{Namespace: "shop", Name: "db"}), fmt.Sprintf(statefulSet, &pods)))
	}

	scale(200, 50, 0)
	for _, c := range s.Clusters {
		c.Rewrite("\ntls:", "\nnetwork: shared\ntls:")
		cluster.Program(t, c.Dir, c.Name+"-watcher", cluster.Binary(t), "watch", "-c", c.ConfigFile()).Start()
	}
	cluster.Program(t, west.Dir, "west-agent", cluster.Binary(t), "dns", "--conf", west.Corefile()).Start()
	west.Answers("rack1-199.east.db.shop.global.", "A", "198.18.0.200")

	for generation := 1; generation <= 3; generation++ { // in each, all Pods have new addresses
		scale(200, 200, generation)
		west.Answers("rack1-199.east.db.shop.global.", "A", fmt.Sprintf("198.18.%d.200", 2*generation))
	}
}
