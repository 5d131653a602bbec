package clusters

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// postgresEnv names the directory in which `make postgresql` installs PostgreSQL.
const postgresEnv = "ISTHMUS_POSTGRESQL"

// TestTunnelFailover checks how clients move between paths and clusters.
func TestTunnelFailover(t *testing.T) {
	o := startTwo(t)
	values := filepath.Join(o.dir, "values.yaml")
	require.NoError(t, os.WriteFile(values, []byte("import: {perCluster: [demo/web]}\n"), 0o600))
	o.run(t, "connect --context west --context east --values "+values+" --image "+o.images.product)
	o.clusters[1].kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	o.clusters[0].awaitCurl(t, "http://web.demo.global", "Name: east")
	t.Run("SwitchPath", func(t *testing.T) { testSwitchPath(t, o) })
	t.Run("CloseAfter", func(t *testing.T) { testCloseAfter(t, o) })
	t.Run("PostgreSQL", func(t *testing.T) { testPostgreSQL(t, o) })
}

// testSwitchPath moves a Service to node ports and back, while a client resolves its name for each request.
func testSwitchPath(t *testing.T, o *operator) {
	west, east := o.clusters[0], o.clusters[1]
	require.Contains(t, west.kubectl(t, "-n isthmus get endpointslices -l app.kubernetes.io/managed-by=isthmus --show-labels"), "endpointslice-controller.k8s.io",
		"Kubernetes maintains the endpoints of the virtual IP")
	east.kubectl(t, `-n demo patch service web -p '{"spec": {"type": "NodePort"}}'`)
	for _, gateway := range []string{"nodePort", "tunnel"} {
		east.kubectl(t, "-n demo annotate --overwrite service web isthmus.dev/gateway="+gateway)
		out, err := west.exec(`sh -c 'end=$(($(date +%s) + 22)); while [ $(date +%s) -lt $end ]; do curl -sS -m 3 http://web.demo.global 2>&1; sleep 0.05; done'`)
		require.NoError(t, err)
		require.NotContains(t, out, "curl: ", "on the way to %s", gateway)
		t.Logf("to %s: %d requests, none failed", gateway, strings.Count(out, "Name: east"))
		require.Contains(t, o.run(t, "explain web.demo --context west"), map[string]string{"nodePort": " gateway ", "tunnel": " tunnel "}[gateway])
	}
}

// testCloseAfter also checks that a cluster's own name keeps routing to it.
func testCloseAfter(t *testing.T, o *operator) {
	west := o.clusters[0]
	ended := west.holdConnection(t, "web.demo.global")
	west.apply(t, o.renderManifest(west, web))
	west.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	west.awaitCurl(t, "http://web.demo.global", "Name: west")
	select {
	case <-ended:
		require.Fail(t, "the connection ended before the drain")
	default:
	}
	t.Log(o.run(t, "drain east --close-after 3s"))
	select {
	case <-ended:
	case <-time.After(waitTimeout):
		require.Fail(t, "the connection to east is still open")
	}
	west.awaitCurl(t, "http://east.web.demo.global", "Name: east")
	o.run(t, "undrain east")
}

// testPostgreSQL: libpq tries its second host only if the first one refuses the connection.
func testPostgreSQL(t *testing.T, o *operator) {
	programs := need.Path(t, postgresEnv, "postgresql")
	west, east := o.clusters[0], o.clusters[1]
	for _, c := range o.clusters {
		c.apply(t, strings.ReplaceAll(o.renderManifest(c, postgres), "PROGRAMS", programs))
	}
	query := func(hosts string) string {
		out, err := west.shell("", fmt.Sprintf("kubectl -n db exec pg-0 -- %s/bin/psql 'host=%s user=app dbname=postgres' -Atc 'show cluster_name'", programs, hosts), "")
		if err != nil {
			return err.Error()
		}
		return strings.TrimSpace(out)
	}
	awaitServer := func(hosts, want string) {
		t.Helper()
		awaitOutput(t, "<"+want+">", func() (string, error) { return "<" + query(hosts) + ">", nil })
	}
	const both = "pg-0.east.pg.db.global,pg-0.west.pg.db.global"
	// Once Isthmus knows of a failure, no attempt may fail: they reach both tunnel Pods.
	requireSecondHost := func(why string) {
		t.Helper()
		time.Sleep(2 * time.Second) // the tunnels check their listeners every second
		for range 10 {
			require.Equal(t, "west", query(both), why)
		}
	}
	setRunning := func(c *cluster, running bool) {
		c.kubectl(t, "-n db exec pg-0 -- sh -c '"+map[bool]string{true: "rm /data/stop", false: "touch /data/stop; kill -INT $(head -n 1 /data/db/postmaster.pid)"}[running]+"'")
		c.kubectl(t, fmt.Sprintf("-n db wait --for=condition=Ready=%t pod/pg-0 --timeout=%s", running, waitTimeout))
	}
	awaitServer("pg-0.west.pg.db.global", "west")
	awaitServer(both, "east")

	setRunning(west, false)
	awaitServer("pg.db.global", "east") // although the local member is still published
	setRunning(west, true)

	setRunning(east, false)
	requireSecondHost("east's server has crashed")
	setRunning(east, true)
	awaitServer(both, "east")

	east.kubectl(t, "-n db scale statefulset pg --replicas=0")
	east.kubectl(t, "-n db wait --for=delete pod/pg-0 --timeout="+waitTimeout.String())
	requireSecondHost("east's Pod is gone")
	east.kubectl(t, "-n db scale statefulset pg --replicas=1")
	awaitServer(both, "east")

	o.rig.mustRun(t, "partition", "1", "2")
	time.Sleep(16 * time.Second) // as docs/routing-reference.md says
	requireSecondHost("east is cut off")
}

// postgres follows docs/stateful-services.md. The server stays down while /data/stop exists. The rig's nodes see the host's files.
const postgres = `
apiVersion: v1
kind: Namespace
metadata: {name: db}
---
apiVersion: v1
kind: Service
metadata: {name: pg, namespace: db, annotations: {isthmus.dev/export: "true"}}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: pg}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: pg, namespace: db}
spec:
  serviceName: pg
  selector: {matchLabels: {app: pg}}
  template:
    metadata: {labels: {app: pg}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 65534}
      containers:
        - name: pg
          image: TOOLS_IMAGE
          command:
            - sh
            - -c
            - |
              PROGRAMS/bin/initdb -N -A trust -U app -D /data/db && echo 'host all all all trust' >>/data/db/pg_hba.conf
              while sleep 0.2; do test -e /data/stop || PROGRAMS/bin/postgres -D /data/db -h '*' -k '' -c cluster_name=CLUSTER_NAME; done
          resources: {requests: {cpu: 100m}}
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1, failureThreshold: 1}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: passwd, mountPath: /etc/passwd}
` + mounts + `      volumes:
        - {name: data, emptyDir: {}}
        - {name: passwd, hostPath: {path: /etc/passwd}}
` + volumes
