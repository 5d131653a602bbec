// Package distance puts gateways of real clusters at a distance: the clusters'
// processes are in one network namespace, their gateways in another, and a relay
// in user space carries packets between the two, later, or not at all.
package distance

import (
	"os"
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/namespace"
	"github.com/isthmus-dns/isthmus/test/lib/need"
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
	need.Path(t, binaryEnv, "build")
	if outsideReason != "" {
		need.Missing(t, outsideReason)
	}
}
