package clusters

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// mongoEnv names the directory in which `make mongodb` installs MongoDB and its Python client.
const mongoEnv = "ISTHMUS_MONGODB"

// TestMongoDB: a replica set has a member in each of three clusters, whose Pods have no route to each other. When the cluster of
// the primary dies, the others elect a new one, and a client with the same connection string goes on.
func TestMongoDB(t *testing.T) {
	switch {
	case !full():
		t.Skip("this takes long: make e2e-faults")
	case os.Getenv(kubeconfigsEnv) != "":
		t.Skip("it must be able to break the clusters")
	}
	programs := need.Path(t, mongoEnv, "mongodb")
	t.Setenv(clustersEnv, "3")
	t.Setenv(keepEnv, "")
	f := start(t, "1.12.1")
	o, run := newReader(t, f)
	o.run(t, "connect --context west --context east --context central --image "+f.images.product)
	f.logDuration(t, "connected")

	// The page's other two steps need mongosh, which `make mongodb` does not install. Python stands in for it.
	g := guide{t, "docs/stateful-services.md", run}
	g.do("cat >deploy/examples/mongodb.yaml <<'END'\n" + mongo(t, f, programs) + "END")
	g.follow(g.steps("### Example: a MongoDB replica set", 3)[0])
	for _, c := range f.clusters {
		c.awaitRollout(t, "db", "statefulset/mongo")
		c.kubectl(t, "-n db wait --for=condition=Ready pod/client --timeout="+waitTimeout.String())
	}
	python := func(c *cluster, script string) (string, error) {
		out, err := c.shell("", "kubectl -n db exec client -- "+programs+`/bin/python -c "$(cat)"`, script)
		return strings.TrimSpace(out), err
	}
	await(t, waitTimeout, func() error { // the names are new
		_, err := python(f.clusters[0], initiate)
		return err
	})
	var primary string
	for _, c := range f.clusters {
		await(t, waitTimeout, func() (err error) {
			primary, err = python(c, named)
			return err
		})
	}
	f.logDuration(t, "a replica set: each member is reached by its own name in each cluster")

	dies := f.clusters[slices.IndexFunc(f.clusters, func(c *cluster) bool { return c.name == primary })]
	client := f.clusters[dies.number%len(f.clusters)]
	type result struct {
		text string
		err  error
	}
	written := make(chan result, 1)
	go func() {
		text, err := python(client, write)
		written <- result{text, err}
	}()
	time.Sleep(5 * time.Second) // some writes before
	number := strconv.Itoa(dies.number)
	f.rig.mustRun(t, "stop-api", number)
	for n := range nodes {
		f.rig.mustRun(t, "stop-node", number, fmt.Sprint(n+1))
	}
	r := <-written
	require.NoError(t, r.err, r.text)
	t.Logf("%s died with the primary, a client in %s: %s", dies.name, client.name, r.text)
	f.logDuration(t, "failed over")

	for n := range nodes {
		f.rig.mustRun(t, "start-node", number, fmt.Sprint(n+1))
	}
	f.rig.mustRun(t, "start-api", number)
	for _, c := range f.clusters {
		await(t, 2*waitTimeout, func() error {
			_, err := python(c, named)
			return err
		})
	}
	f.logDuration(t, "the member is back under its name")
}

// mongo returns the manifest that users apply, and a client. The rig's nodes see the host's files, so the 300 MB
// binary need not be in an image. They have no persistent volumes.
func mongo(t *testing.T, f *fleet, programs string) string {
	text, err := os.ReadFile("../../deploy/examples/mongodb.yaml")
	require.NoError(t, err)
	set, _, found := strings.Cut(string(text), "  volumeClaimTemplates:\n")
	require.True(t, found)
	return strings.ReplaceAll(f.renderManifest(f.clusters[0], replace(
		t, set, "mongo:8", "TOOLS_IMAGE", "args: [", "command: [PROGRAMS/bin/mongod, --wiredTigerCacheSizeGB=0.25, ",
		"            - name: data\n", "            - {name: data, mountPath: /data/db}\n"+mounts, "              mountPath: /data/db\n", "",
	)+"      volumes:\n        - {name: data, emptyDir: {}}\n"+volumes+mongoClient), "PROGRAMS", programs)
}

const (
	mounts = `            - {name: programs, mountPath: PROGRAMS}
            - {name: lib, mountPath: /lib}
            - {name: lib64, mountPath: /lib64}
`
	volumes = `        - {name: programs, hostPath: {path: PROGRAMS}}
        - {name: lib, hostPath: {path: /lib}}
        - {name: lib64, hostPath: {path: /lib64}}
`
	mongoClient = `---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: db}
spec:
  terminationGracePeriodSeconds: 0
  containers:
        - name: client
          image: TOOLS_IMAGE
          command: [sleep, "2147483647"]
          volumeMounts:
` + mounts + `  volumes:
` + volumes
)

// The scripts use nothing but the names that docs/stateful-services.md has.
const (
	initiate = `
import pymongo
hosts = ["mongo-0.%s.mongo.db.global" % c for c in ("west", "east", "central")]
admin = pymongo.MongoClient(hosts[0], directConnection=True).admin
try:
    admin.command("replSetInitiate", {"_id": "rs0", "members": [{"_id": i, "host": h} for i, h in enumerate(hosts)]})
except pymongo.errors.OperationFailure as e:
    if e.code != 23: # it is initialized, by a try whose answer was lost
        raise
`
	// named fails unless each name routes to the member that has it, and prints the primary's cluster.
	named = `
import pymongo
for c in ("west", "east", "central"):
    host = "mongo-0.%s.mongo.db.global" % c
    is_ = pymongo.MongoClient(host, directConnection=True).admin.command("hello")
    assert is_["me"] == host + ":27017", is_
    assert is_["isWritablePrimary"] or is_["secondary"], is_
    primary = is_["primary"]
print(primary.split(".")[1])
`
	// write goes on until another member is the primary and has taken 100 documents.
	write = `
import pymongo, time
client = pymongo.MongoClient("mongodb://mongo.db.global/?replicaSet=rs0&socketTimeoutMS=10000")
things, n, after, first, longest, failed = client.test.things, 0, 0, None, 0, 0
began = time.monotonic()
while after < 100:
    try:
        things.insert_one({"_id": n})
    except pymongo.errors.DuplicateKeyError:
        pass # the answer to the first try was lost
    except pymongo.errors.PyMongoError as e:
        failed += 1
        assert failed < 20, e
        continue
    n, longest, began = n + 1, max(longest, time.monotonic() - began), time.monotonic()
    first = first or client.primary
    after += client.primary != first
    time.sleep(0.02)
assert things.count_documents({}) == n
print("%d documents written, none lost, %d errors, the longest pause was %.1f s" % (n, failed, longest))
`
)
