// Package crash kills and freezes real processes and deletes their state while services change continuously.
// test/lib/history then checks what all nodes served: no record may regress, reappear or be lost.
package crash

import (
	"os"
	"testing"
	"time"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

func TestMain(m *testing.M) { cluster.Main(m) }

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

// eventually polls on this goroutine, so the condition may fail the test.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(waitTimeout); !ok(); time.Sleep(pause) {
		if time.Now().After(deadline) {
			t.Fatalf("not within %v: %s", waitTimeout, what)
		}
	}
}
