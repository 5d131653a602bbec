// Package resolvers queries an agent as applications in a Pod do: through the resolvers of C libraries, languages and
// tools, with a Pod's resolv.conf, and through a cache.
package resolvers

import (
	"fmt"
	"os"
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/namespace"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// binaryEnv names the isthmus binary.
const binaryEnv = "ISTHMUS_BIN"

// TestMain runs the tests in a network namespace of their own, where an agent
// can have port 53 and /etc/resolv.conf names it, if this machine and user
// may make one.
func TestMain(m *testing.M) {
	if os.Getenv(binaryEnv) != "" {
		if outsideReason = namespace.Enter(); outsideReason == "" {
			if err := furnish(); err != nil {
				fmt.Fprintln(os.Stderr, "the namespace's files:", err)
				os.Exit(1)
			}
		}
	}
	cluster.Main(m)
}

// outsideReason is why the tests run without a namespace.
var outsideReason string

func needNamespace(t *testing.T) {
	t.Helper()
	needBinary(t)
	if outsideReason != "" {
		need.Missing(t, outsideReason)
	}
}

// needBinary ends the test unless the binary under test is named, as `make integration` does.
func needBinary(t *testing.T) {
	t.Helper()
	need.Path(t, binaryEnv, "build")
}
