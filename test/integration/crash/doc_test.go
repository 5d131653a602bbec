// Package crash kills and freezes real processes and deletes their state while services change continuously.
// test/lib/history then checks what all nodes served: no record may regress, reappear or be lost.
package crash

import (
	"os"
	"testing"
	"time"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

func TestMain(m *testing.M) {
	defer kubetest.Share()()
	cluster.Main(m)
}

// soakEnv selects the full-length tests, which take most of an hour.
const soakEnv = "ISTHMUS_SOAK"

// of is the short number, or the long one for a soak.
func of(short, long int) int {
	if os.Getenv(soakEnv) != "" {
		return long
	}
	return short
}

const (
	// waitTimeout bounds waits for processes and elections, which take up to 10 s. A held mass deletion takes 30 s more.
	waitTimeout = 2 * time.Minute
	// pause is the polling interval.
	pause = 10 * time.Millisecond
)

func eventually(t *testing.T, what string, check func(wait.Try)) {
	t.Helper()
	wait.Within(t, waitTimeout, check, what)
}
