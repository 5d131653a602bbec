//go:build linux

package tunnel

import (
	"fmt"
	"os"
	"runtime"
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/namespace"
)

var outsideReason string

// The main thread keeps the tests' network namespace, which `ip … netns PID` refers to. Otherwise a goroutine could unshare it.
func init() { runtime.LockOSThread() }

func TestMain(m *testing.M) {
	if text := os.Getenv(roleVariable); text != "" {
		if err := run(text); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	outsideReason = namespace.Enter()
	os.Exit(m.Run())
}
