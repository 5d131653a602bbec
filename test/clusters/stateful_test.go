package clusters

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// testRedis runs a real Redis in each cluster, and a client that keeps its connection. West is active.
func (s shop) testRedis(t *testing.T) {
	programs := need.Path(t, recipesEnv, "recipes")
	for _, c := range s.clusters {
		c.apply(t, strings.ReplaceAll(s.renderManifest(c, redis), "PROGRAMS", programs))
		t.Cleanup(func() {
			c.kubectl(t, "-n shop delete statefulset/redis deployment/redis-client service/redis --wait=false")
		})
	}
	s.west.awaitRollout(t, "shop", "statefulset/redis")
	require.Contains(t, s.run(t, "failover enable redis.shop --context west"), "warning: its Pods look stateful")
	s.awaitCheck(t, "redis.shop.svc", 1, "Isthmus does not fence")
	s.west.awaitEvent(t, "redis", "Isthmus does not fence")
	for i, c := range s.clusters {
		c.awaitRollout(t, "shop", "statefulset/redis")
		c.kubectl(t, fmt.Sprintf("-n shop annotate service redis isthmus.dev/priority=%d isthmus.dev/failover-delay=1m isthmus.dev/close-after=2s", i))
		require.NotContains(t, s.run(t, "failover enable redis.shop --routed --context "+c.name), "shop/redis: warning")
	}
	for _, c := range s.clusters {
		c.kubectl(t, "-n shop scale deployment redis-client --replicas=1")
	}
	s.awaitRedisClients(t, s.west)

	for _, restart := range []string{"delete pod redis-0", "exec redis-0 -- redis-cli shutdown nosave || true"} {
		s.west.kubectl(t, "-n shop "+restart)
		s.awaitRedisClients(t, s.west)
		require.Equal(t, "0\n", s.east.kubectl(t, "-n shop exec redis-0 -- redis-cli dbsize"), "no client has written to the standby after: %s", restart)
	}

	s.west.kubectl(t, "-n shop annotate --overwrite service redis isthmus.dev/failover-delay=10s")
	s.west.kubectl(t, "-n shop scale statefulset redis --replicas=0")
	s.awaitStatus(t, "its clients wait for isthmus.dev/failover-delay")
	s.awaitRedisClients(t, s.east)
	s.west.kubectl(t, "-n shop scale statefulset redis --replicas=1")
	s.awaitRedisClients(t, s.west)
	before := readCounters(t, s.east)
	time.Sleep(3 * time.Second)
	require.Equal(t, before, readCounters(t, s.east), "no client has stayed with the standby")
}

// readCounters returns how often the client of each cluster has written to one Redis, or nil if that is not running.
func readCounters(t *testing.T, c *cluster) []string {
	out, err := c.shell("", "kubectl -n shop exec redis-0 -- redis-cli mget west east", "")
	if err != nil {
		t.Log(err)
		return nil
	}
	return strings.Fields(out)
}

// awaitRedisClients waits until both clients write to the Redis of a cluster.
func (s shop) awaitRedisClients(t *testing.T, c *cluster) {
	t.Helper()
	await(t, waitTimeout, func() error {
		before := readCounters(t, c)
		time.Sleep(time.Second)
		after := readCounters(t, c)
		if len(before) != 2 || len(after) != 2 || before[0] == after[0] || before[1] == after[1] {
			return fmt.Errorf("the counters in %s went from %v to %v", c.name, before, after)
		}
		return nil
	})
}

// redis-cli exits when it loses its connection, and the loop connects again at once, as a connection pool does.
const redis = `
apiVersion: v1
kind: Service
metadata: {name: redis, namespace: shop}
spec: {selector: {app: redis}, ports: [{port: 6379}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis, namespace: shop}
spec:
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      containers:
        - name: redis
          image: TOOLS_IMAGE
          command: [PROGRAMS/bin/redis-server, --protected-mode, "no", --save, ""]
          env: [{name: PATH, value: "PROGRAMS/bin:/bin"}]
          readinessProbe: {tcpSocket: {port: 6379}, initialDelaySeconds: 3, periodSeconds: 1}
          volumeMounts: [{name: programs, mountPath: PROGRAMS}, {name: lib, mountPath: /lib}, {name: lib64, mountPath: /lib64}]
      volumes: [{name: programs, hostPath: {path: PROGRAMS}}, {name: lib, hostPath: {path: /lib}}, {name: lib64, hostPath: {path: /lib64}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis-client, namespace: shop}
spec:
  replicas: 0
  selector: {matchLabels: {app: redis-client}}
  template:
    metadata: {labels: {app: redis-client}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: client
          image: TOOLS_IMAGE
          command: [sh, -c, "while true; do PROGRAMS/bin/redis-cli -h redis -r -1 -i 0.1 incr CLUSTER_NAME >/dev/null; sleep 0.05; done"]
          volumeMounts: [{name: programs, mountPath: PROGRAMS}, {name: lib, mountPath: /lib}, {name: lib64, mountPath: /lib64}]
      volumes: [{name: programs, hostPath: {path: PROGRAMS}}, {name: lib, hostPath: {path: /lib}}, {name: lib64, hostPath: {path: /lib64}}]
`
