package clusters

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// ledger is a PostgreSQL server in each cluster, with west active. Beside each runs a client that inserts rows through the routed name.
type ledger struct{ shop }

const startWriting, stopWriting = "touch /data/write", "rm /data/write; sleep 1"

// testActivePostgreSQL follows "Make one cluster active" in docs/stateful-services.md.
func (s shop) testActivePostgreSQL(t *testing.T) {
	l, programs := ledger{s}, need.Path(t, postgresEnv, "postgresql")
	for i, c := range s.clusters {
		c.apply(t, strings.ReplaceAll(s.renderManifest(c, ledgerManifest), "PROGRAMS", programs))
		t.Cleanup(func() { c.kubectl(t, "-n shop delete statefulset/ledger service/ledger --wait=false") })
		c.awaitRollout(t, "shop", "statefulset/ledger")
		l.sql(t, c, "create table writes (id text)")
		c.kubectl(t, "-n shop annotate service ledger isthmus.dev/failover-delay=10m isthmus.dev/close-after=2s")
		c.kubectl(t, fmt.Sprint("-n shop annotate service ledger isthmus.dev/priority=", i))
		s.run(t, "failover enable ledger.shop --routed --context "+c.name)
	}
	awaitOutput(t, "west", func() (string, error) {
		return s.east.shell("", "kubectl -n shop exec ledger-0 -- psql -h ledger -U app postgres -Atc 'show cluster_name'", "")
	})
	l.inEachPod(t, startWriting)
	l.awaitWriters(t, s.west, "east west")

	t.Run("Partition", l.testPartition)
	t.Run("PlannedMove", l.testPlannedMove)
}

// testPartition: the standby accepts writes, so that it would show any client that it gets.
func (l ledger) testPartition(t *testing.T) {
	l.rig.mustRun(t, "partition", "1", "2")
	time.Sleep(25 * time.Second)
	explanation, _ := l.east.exec("dig +short TXT _why.ledger.shop.global")
	require.Contains(t, explanation, "its clients wait for isthmus.dev/failover-delay until")
	l.rig.mustRun(t, "heal")
	l.awaitWriters(t, l.west, "east west")
	require.Equal(t, "0", l.sql(t, l.east, "select count(*) from writes"))

	// The control: the same fault moves east's client once the owner ends the wait, without reaching west.
	l.rig.mustRun(t, "partition", "1", "2")
	l.east.kubectl(t, "-n shop annotate --overwrite service ledger isthmus.dev/failover-delay=1s")
	l.awaitWriters(t, l.east, "east")
	l.rig.mustRun(t, "heal")
	l.awaitWriters(t, l.west, "east west")
	l.east.kubectl(t, "-n shop annotate --overwrite service ledger isthmus.dev/failover-delay=10m")
}

// testPlannedMove makes east a replica, and then follows "Switch clusters by hand" while both clients write.
func (l ledger) testPlannedMove(t *testing.T) {
	l.inEachPod(t, stopWriting)
	l.inPod(t, l.east, "touch /data/stop; pg_ctl stop -D /data/db -m fast; rm -r /data/db; "+
		"pg_basebackup -h ledger -U app -D /data/db --write-recovery-conf --checkpoint=fast --no-sync; rm /data/stop")
	awaitOutput(t, "streaming", func() (string, error) { return l.sql(t, l.west, "select state from pg_stat_replication"), nil })
	l.inEachPod(t, "rm /data/acknowledged")
	l.inEachPod(t, startWriting)
	l.awaitWriters(t, l.west, "east west")

	l.inPod(t, l.west, "touch /data/stop; pg_ctl stop -D /data/db -m fast")
	l.inPod(t, l.east, "pg_ctl promote -D /data/db")
	l.west.kubectl(t, "-n shop annotate service ledger isthmus.dev/weight=0")
	l.awaitWriters(t, l.east, "east west")

	l.inEachPod(t, stopWriting)
	var acknowledged []string
	for _, c := range l.clusters {
		acknowledged = append(acknowledged, strings.Fields(l.inPod(t, c, "cat /data/acknowledged"))...)
	}
	require.Subset(t, strings.Fields(l.sql(t, l.east, "select id from writes")), acknowledged)
	t.Logf("east has all %d acknowledged writes", len(acknowledged))
}

func (l ledger) inPod(t *testing.T, c *cluster, script string) string {
	t.Helper()
	return strings.TrimSpace(c.kubectl(t, `-n shop exec ledger-0 -- sh -ec "`+script+`"`))
}

// sql asks the server of one cluster.
func (l ledger) sql(t *testing.T, c *cluster, query string) string {
	t.Helper()
	return l.inPod(t, c, "psql -h 127.0.0.1 -U app postgres -Atc '"+query+"'")
}

func (l ledger) inEachPod(t *testing.T, script string) {
	t.Helper()
	for _, c := range l.clusters {
		l.inPod(t, c, script)
	}
}

// awaitWriters waits until the new rows in one server are from exactly some clients, in alphabetical order.
func (l ledger) awaitWriters(t *testing.T, server *cluster, want string) {
	t.Helper()
	await(t, waitTimeout, func() error {
		before := len(strings.Fields(l.sql(t, server, "select id from writes")))
		time.Sleep(time.Second)

		var writers []string
		for _, id := range strings.Fields(l.sql(t, server, "select id from writes"))[before:] {
			writer, _, _ := strings.Cut(id, "-")
			writers = append(writers, writer)
		}
		slices.Sort(writers)
		if got := strings.Join(slices.Compact(writers), " "); got != want {
			return fmt.Errorf("the server in %s has new rows from %q", server.name, got)
		}
		return nil
	})
}

// The server stays down while /data/stop exists. The client writes while /data/write does, and notes each row that was acknowledged.
const ledgerManifest = `
apiVersion: v1
kind: Service
metadata: {name: ledger, namespace: shop}
spec: {selector: {app: ledger}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ledger, namespace: shop}
spec:
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 65534}
      containers:
        - name: pg
          image: TOOLS_IMAGE
          env: [{name: PATH, value: "PROGRAMS/bin:/bin"}, {name: PGCONNECT_TIMEOUT, value: "2"}]
          command:
            - sh
            - -c
            - |
              initdb -N -A trust -U app -D /data/db && printf 'host %s all all trust\n' all replication >>/data/db/pg_hba.conf
              while sleep 0.2; do test -e /data/stop || postgres -D /data/db -h '*' -k '' -c cluster_name=CLUSTER_NAME; done &
              for n in $(seq 100000); do
                sleep 0.1
                test -e /data/write || continue
                timeout 5 psql -h ledger -U app postgres -qc "insert into writes values ('CLUSTER_NAME-$n')" &&
                  echo CLUSTER_NAME-$n >>/data/acknowledged
              done
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1, failureThreshold: 1}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: passwd, mountPath: /etc/passwd}
` + mounts + `      volumes:
        - {name: data, emptyDir: {}}
        - {name: passwd, hostPath: {path: /etc/passwd}}
` + volumes
