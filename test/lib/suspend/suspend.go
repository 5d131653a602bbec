// Package suspend stops the test's own process for a while, as CPU throttling or the migration of a virtual machine does.
package suspend

import (
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// For returns when the process runs again. It stops all goroutines, so the test must not be parallel.
func For(t *testing.T, d time.Duration) {
	script := fmt.Sprintf("kill -STOP %d; sleep %g; kill -CONT %[1]d", os.Getpid(), d.Seconds())
	require.NoError(t, exec.Command("sh", "-c", script).Run())
}
