package clusters

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// database is a real server behind a Service whose port is named http, as `helm create` names it.
type database struct {
	name        string
	port        int
	setUp, run  string
	query       string // to the Service, and its result is 42
	reason      string // for which the command omits isthmus.dev/balance
	speaksFirst bool
}

var databases = []database{
	{
		name: "redis", port: 6379, setUp: "true", run: "redis-server --protected-mode no --save ''",
		query: "timeout 10 redis-cli -h redis.misnamed eval 'return 6*7' 0", reason: `answers a request with "-ERR`,
	},
	{
		name: "pg", port: 5432, run: "postgres -D /data/pg -h '*' -k ''",
		setUp: "initdb -N -A trust -U app -D /data/pg; echo 'host all all all trust' >>/data/pg/pg_hba.conf",
		query: "timeout 10 psql -h pg.misnamed -U app postgres -Atc 'select 6*7'", reason: "does not answer a request",
	},
	{
		name: "mysql", port: 3306, run: "mysqld --datadir=/data/mysql --skip-name-resolve --host-cache-size=0 --init-file=/data/init.sql",
		setUp: `mysqld --initialize-insecure --datadir=/data/mysql; echo "create user 'app'@'%';" >/data/init.sql`,
		query: "timeout 10 mysql -h mysql.misnamed -u app -BNe 'select 6*7'", reason: "speaks first", speaksFirst: true,
	},
}

const misnamedService = `{apiVersion: v1, kind: Service, metadata: {name: %s, namespace: misnamed},
  spec: {selector: {app: servers}, ports: [{name: http, port: %d}]}}`

// testDatabasesOnHTTPPorts has all servers in one Pod of west, and their clients in another.
func (r recipes) testDatabasesOnHTTPPorts(t *testing.T) {
	s := r.startServer(t, "misnamed", "servers", 1)
	clients := r.startServer(t, "misnamed", "clients", 1)
	for _, db := range databases {
		s.run(t, r.west, db.setUp)
		s.background(t, r.west, db.run)
		r.west.apply(t, fmt.Sprintf(misnamedService, db.name, db.port))
	}
	for _, db := range databases {
		t.Run(db.name, func(t *testing.T) { r.testDatabaseOnHTTPPort(t, clients, db) })
	}
}

func (r recipes) testDatabaseOnHTTPPort(t *testing.T, clients server, db database) {
	requireQueries := func() {
		t.Helper()
		out := clients.run(t, r.west, "for i in $(seq 20); do "+db.query+" </dev/null; done")
		require.Equal(t, strings.Repeat("42\n", 20), out)
	}
	clients.await(t, r.west, db.query+" </dev/null", "42")

	out := r.operator.run(t, "failover enable "+db.name+".misnamed --routed --context west")
	t.Log(out)
	t.Cleanup(func() { r.west.kubectl(t, "-n misnamed delete service "+db.name+" "+db.name+"-pods") })
	require.Contains(t, out, "omitting isthmus.dev/balance")
	require.Contains(t, out, db.reason)
	svc := r.west.service(t, "misnamed", db.name)
	require.Contains(t, svc.Spec.Selector, "isthmus.dev/routed")
	require.NotContains(t, svc.Annotations, "isthmus.dev/balance")
	requireQueries()
	if db.speaksFirst {
		return
	}

	// A user may have set the annotation.
	r.west.kubectl(t, "-n misnamed annotate service "+db.name+" isthmus.dev/balance=request")
	awaitOutput(t, "balanced per request", func() (string, error) {
		return r.operator.run(t, "explain "+db.name+".misnamed --context west"), nil
	})
	requireQueries()
}
