// Package distance puts gateways of real clusters at a distance: the clusters'
// processes are in one network namespace, their gateways in another, and a relay
// in user space carries packets between the two, later, or not at all.
package distance

import (
	"os"
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/namespace"
)

// binaryEnv names the isthmus binary.
const binaryEnv = "ISTHMUS_BIN"

var outsideReason string

// TestMain runs the tests in a network namespace of their own.
func TestMain(m *testing.M) {
	if os.Getenv(binaryEnv) != "" {
		outsideReason = namespace.Enter()
	}
	cluster.Main(m)
}

func needNamespace(t *testing.T) {
	t.Helper()
	cluster.Long(t)
	switch {
	case os.Getenv(binaryEnv) == "":
		t.Skip(binaryEnv, "is not set: it names the isthmus program (make e2e)")
	case outsideReason != "":
		t.Skip(outsideReason)
	}
}
