package watcher

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestStalledUpdate: the loop that stores revocations also sends them to the agents, so it must not hang with the disk.
func TestStalledUpdate(t *testing.T) {
	s := newStateDir(t.TempDir())
	update := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		return s.Update(ctx, "access", func(string) (string, error) { return "new", nil })
	}

	path := filepath.Join(s.dir, "access")
	require.NoError(t, syscall.Mkfifo(path, 0o600))
	require.ErrorIs(t, update(time.Millisecond), errStalled)
	require.ErrorIs(t, update(time.Hour), errStalled, "it must not overtake the first")
	require.ErrorIs(t, s.disk.problem(), errStalled)

	require.NoError(t, os.WriteFile(path, nil, 0o600))
	require.NoError(t, os.Remove(path))
	wait.For(t, func(try wait.Try) { require.NoError(try, update(time.Hour)) })
	require.NoError(t, s.disk.problem())
}
