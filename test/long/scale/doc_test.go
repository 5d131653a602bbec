// Package scale measures what real watchers and agents take with 100 clusters of
// 1,000 services each, and with 500 of 2,000.
//
// Real are `isthmus watch` of two clusters and `isthmus dns` of one, in
// processes of their own. That one has an API server, and creates virtual IPs.
// The other clusters live in the test's process, one or two watchers each:
// with the product's pool, publisher, port, certificates and
// server, but without a table of the others (light_test.go says what differs).
// To the real processes they look like any other watcher; their own cost
// counts nowhere, except that it is the same processor.
package scale

import (
	"flag"
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/namespace"
)

var ownNetwork = flag.Bool("namespace", false, "run in a network namespace, which BenchmarkChecks needs")

// noNamespace says why this process is not in a network namespace of its own.
var noNamespace = "it needs the flag -namespace"

func TestMain(m *testing.M) {
	flag.Parse()
	if *ownNetwork {
		noNamespace = namespace.Enter()
	}
	cluster.Main(m)
}
