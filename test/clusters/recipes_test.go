package clusters

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// recipes runs the blocks of docs/recipes.md in Pods that use this machine's programs.
type recipes struct {
	*operator
	west, east *cluster
}

func TestRecipes(t *testing.T) {
	need.Path(t, recipesEnv, "recipes")
	o := startTwo(t)
	r := recipes{o, o.clusters[0], o.clusters[1]}
	values := filepath.Join(o.dir, "values.yaml")
	require.NoError(t, os.WriteFile(values, []byte("import: {perCluster: [monitoring/prometheus]}\n"), 0o600))
	o.run(t, "connect --context west --context east --values "+values+" --image "+o.images.product)
	t.Run("PostgreSQL", r.testPostgreSQL)
	t.Run("MySQL", r.testMySQL)
	t.Run("etcd", r.testEtcd)
	t.Run("RedisSentinel", r.testRedisSentinel)
	t.Run("Prometheus", r.testPrometheus)
	t.Run("DatabasesOnHTTPPorts", r.testDatabasesOnHTTPPorts)
	t.Run("Gateway", r.testGateway)
}

// steps returns the commands of a recipe.
func (recipes) steps(t *testing.T, recipe string) []pageStep {
	return pageSteps(readSection(t, "docs/recipes.md", "## "+recipe))
}

// file returns the block of a recipe that has a configuration file in the given language.
func (recipes) file(t *testing.T, recipe, language string) string {
	_, text, found := strings.Cut(readSection(t, "docs/recipes.md", "## "+recipe), "```"+language+"\n")
	require.True(t, found, "no %s in %s", language, recipe)
	text, _, _ = strings.Cut(text, "\n```")
	return text
}

// server is an exported StatefulSet with one idle Pod, in both clusters.
type server struct{ namespace, name string }

func (r recipes) startServer(t *testing.T, namespace, name string, ports ...int) server {
	etcd, err := filepath.Glob(filepath.Join(string(r.rig), "build", "kubernetes-*", "bin"))
	require.NoError(t, err)
	path := strings.Join(append(etcd, os.Getenv(recipesEnv)+"/bin", os.Getenv(postgresEnv)+"/bin", "/bin", "/usr/bin", "/host"), ":")
	var list, hostMounts, hostVolumes string
	for _, port := range ports {
		list += fmt.Sprintf("{name: p%[1]d, port: %[1]d},", port)
	}
	for i, dir := range append(etcd, os.Getenv(recipesEnv), os.Getenv(postgresEnv), "/lib", "/lib64", "/etc/passwd") {
		hostMounts += fmt.Sprintf("{name: v%d, mountPath: %s, readOnly: true},", i, dir)
		hostVolumes += fmt.Sprintf("{name: v%d, hostPath: {path: %s}},", i, dir)
	}
	for _, c := range r.clusters {
		c.apply(t, r.renderManifest(c, fmt.Sprintf(idleServer, namespace, name, list, path, hostMounts, hostVolumes)))
		t.Cleanup(func() { c.kubectl(t, "-n "+namespace+" delete statefulset "+name) })
	}
	for _, c := range r.clusters {
		c.awaitRollout(t, namespace, "statefulset/"+name)
	}
	s := server{namespace, name}
	for _, c := range r.clusters {
		for _, other := range r.clusters {
			s.await(t, c, fmt.Sprintf("dig +short %[1]s-0.%[2]s.%[1]s.%[3]s.global", name, other.name, namespace), "10.")
		}
	}
	return s
}

const idleServer = `
apiVersion: v1
kind: Namespace
metadata: {name: %[1]s}
---
apiVersion: v1
kind: Service
metadata: {name: %[2]s, namespace: %[1]s, annotations: {isthmus.dev/export: "true"}}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: %[2]s}, ports: [%[3]s]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: %[2]s, namespace: %[1]s}
spec:
  serviceName: %[2]s
  selector: {matchLabels: {app: %[2]s}}
  template:
    metadata: {labels: {app: %[2]s}}
    spec:
      terminationGracePeriodSeconds: 0
      securityContext: {runAsUser: 65534}
      containers:
        - name: server
          image: TOOLS_IMAGE
          command: [sleep, 1d]
          workingDir: /data
          env: [{name: CLUSTER, value: CLUSTER_NAME}, {name: PATH, value: "%[4]s"}]
          resources: {requests: {cpu: 100m}}
          volumeMounts: [%[5]s {name: host, mountPath: /host}, {name: data, mountPath: /data}, {name: tls, mountPath: /tls}, {name: tmp, mountPath: /tmp}]
      volumes: [%[6]s {name: host, hostPath: {path: /usr/bin}}, {name: data, emptyDir: {}}, {name: tls, emptyDir: {}}, {name: tmp, emptyDir: {}}]
`

func (s server) shell(c *cluster, script string) (string, error) {
	return c.shell("", fmt.Sprintf(`kubectl -n %s exec %s-0 -- sh -ec "$(cat)"`, s.namespace, s.name), script+"\n")
}

func (s server) run(t *testing.T, c *cluster, script string) string {
	t.Helper()
	out, err := s.shell(c, script)
	require.NoError(t, err, script)
	return out
}

func (s server) background(t *testing.T, c *cluster, command string) {
	t.Helper()
	s.run(t, c, command+" </dev/null >>/data/log 2>&1 &")
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.run(t, c, "tail -n 30 /data/log"))
		}
	})
}

func (s server) await(t *testing.T, c *cluster, script, want string) {
	t.Helper()
	awaitOutput(t, want, func() (string, error) { return s.shell(c, script) })
}

// check repeats a recipe's check until it has the output that the recipe shows.
func (s server) check(t *testing.T, c *cluster, step pageStep) {
	t.Helper()
	step.await(t, func(script string) (string, error) { return s.shell(c, script) })
}

func (r recipes) testPostgreSQL(t *testing.T) {
	steps, s := r.steps(t, "PostgreSQL"), r.startServer(t, "db", "pg", 5432)
	const serve = "postgres -D /data/db -h '*' -k '' -c cluster_name=$CLUSTER"
	s.run(t, r.east, `initdb -N -A trust -U app -D /data/db; printf 'host %s all 10.244.0.0/16 trust\n' all replication >>/data/db/pg_hba.conf`)
	s.background(t, r.east, serve)
	s.await(t, r.west, steps[0].script+" --no-sync", "")
	s.background(t, r.west, serve)
	s.check(t, r.west, steps[2])
	s.await(t, r.west, steps[1].script+" -Atc 'create table if not exists orders (); show cluster_name'", "east")
	s.await(t, r.west, "psql -h 127.0.0.1 -U app postgres -Atc 'select count(*) from orders'", "0")

	s.run(t, r.east, "pg_ctl stop -D /data/db -m fast")
	s.run(t, r.west, "pg_ctl promote -D /data/db")
	s.await(t, r.east, steps[1].script+" -Atc 'show cluster_name'", "west")
}

func (r recipes) testMySQL(t *testing.T) {
	steps, s := r.steps(t, "MySQL"), r.startServer(t, "db", "mysql", 3306)
	r.west.kubectl(t, "-n db annotate service mysql isthmus.dev/export-") // west has only the client
	s.run(t, r.east, `mysqld --initialize-insecure --datadir=/data/db; echo "create user 'app'@'%';" >/data/init.sql`)
	s.background(t, r.east, steps[0].script+" --init-file=/data/init.sql")
	login := steps[1]
	s.check(t, r.west, login)
	s.run(t, r.west, "for i in $(seq 320); do nc -w 2 mysql.db.global 3306 </dev/null >/dev/null; done")
	for range 6 { // through both tunnel Pods
		s.run(t, r.west, login.script)
	}
}

func (r recipes) testEtcd(t *testing.T) {
	steps, s := r.steps(t, "etcd with peer TLS"), r.startServer(t, "db", "etcd", 2379, 2380)
	pem, err := exec.Command("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-subj", "/CN=etcd", "-keyout", "-",
		"-addext", "subjectAltName=DNS:etcd-0.west.etcd.db.global,DNS:etcd-0.east.etcd.db.global").Output()
	require.NoError(t, err)
	for _, c := range r.clusters {
		s.run(t, c, fmt.Sprintf("echo '%s' | tee /tls/tls.key | sed -n '/BEGIN CERT/,$p' | tee /tls/ca.crt >/tls/tls.crt", pem))
		s.background(t, c, steps[0].script)
	}
	for _, c := range r.clusters {
		s.check(t, c, steps[1])
	}
	const request = `curl -sS -m 3 http://127.0.0.1:2379/v3/kv/%s -d '{"key": "a2V5"%s}'`
	s.await(t, r.west, fmt.Sprintf(request, "put", `, "value": "d2VzdA=="`), "revision")
	s.await(t, r.east, fmt.Sprintf(request, "range", ""), "d2VzdA==")
}

func (r recipes) testRedisSentinel(t *testing.T) {
	steps, s := r.steps(t, "Redis Sentinel"), r.startServer(t, "db", "redis", 6379, 26379)
	s.background(t, r.east, steps[0].script)
	s.background(t, r.west, steps[0].script+" --replicaof redis-0.east.redis.db.global 6379")
	s.await(t, r.west, "redis-cli info replication", "master_link_status:up")
	for _, c := range r.clusters {
		s.run(t, c, "cat >/data/sentinel.conf <<END\n"+r.file(t, "Redis Sentinel", "conf")+"\nEND")
		s.background(t, c, "redis-server /data/sentinel.conf --sentinel")
	}
	for _, c := range r.clusters {
		s.check(t, c, steps[1])
	}
	s.run(t, r.east, "redis-cli shutdown nosave")
	s.await(t, r.east, "redis-cli -p 26379 sentinel get-master-addr-by-name main", "redis-0.west.redis.db.global")
	s.await(t, r.east, "redis-cli -h redis-0.west.redis.db.global set written yes", "OK")
}

func (r recipes) testPrometheus(t *testing.T) {
	steps, s := r.steps(t, "Prometheus federation"), r.startServer(t, "monitoring", "prometheus", 9090)
	serve := func(c *cluster, port int, config string) {
		s.run(t, c, fmt.Sprintf("cat >/data/%d.yaml <<END\nglobal: {scrape_interval: 1s, external_labels: {cluster: $CLUSTER}}\n%s\nEND", port, config))
		s.background(t, c, fmt.Sprintf("prometheus --config.file=/data/%[1]d.yaml --storage.tsdb.path=/data/%[1]d --web.listen-address=:%[1]d", port))
	}
	for _, c := range r.clusters {
		serve(c, 9090, "scrape_configs: [{job_name: app, static_configs: [{targets: ['127.0.0.1:9090']}]}]")
	}
	serve(r.west, 9091, r.file(t, "Prometheus federation", "yaml"))
	check := steps[0]
	check.script = replace(t, check.script, ":9090", ":9091") // the collecting server shares its Pod with another
	s.check(t, r.west, check)
}

func (r recipes) testGateway(t *testing.T) {
	steps, west := r.steps(t, "A Gateway that fails over to a remote cluster"), r.west
	r.traefik(t, west)
	values := filepath.Join(r.dir, "values.yaml")
	require.NoError(t, os.WriteFile(values, []byte("mcs: true\n"), 0o600))
	r.runExpectingError(t, "connect --context west --values "+values, "kubectl apply -f deploy/crds")
	west.kubectl(t, "apply -f "+deployDir+"/crds")
	west.kubectl(t, "wait --for=condition=Established crd --all")
	r.operator.run(t, "connect --context west --values "+values)
	west.apply(t, r.renderManifest(west, web))
	for _, c := range r.clusters {
		c.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	}
	steps[0].await(t, func(script string) (string, error) { return west.shell("", script, "") })
	_, err := west.shell("../..", steps[1].script, "")
	require.NoError(t, err)

	const request = "-H 'Host: web.example.com' http://traefik.traefik"
	west.awaitCurl(t, request, "Name: west")
	west.kubectl(t, "-n demo scale deployment web --replicas=0")
	west.awaitCurl(t, request, "Name: east")
}
