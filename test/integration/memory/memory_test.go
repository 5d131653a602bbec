// Package memory tests that watchers and agents with the memory limits of
// deploy/base survive what a hostile member, node or Pod can send to them.
package memory

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

func TestMain(m *testing.M) {
	cluster.Main(m)
}

const (
	// waitTimeout bounds waits for processes and sockets.
	waitTimeout = time.Minute
	pause       = 10 * time.Millisecond
)

// user is the service that is still answered while a test sends too much.
var user = cluster.Service{Namespace: "shop", Name: "user", Ready: 2}

// confine limits a process's memory as Kubernetes does, and returns a function that reports its peak usage. The test
// is skipped if no memory cgroup can be created.
func confine(t *testing.T, p *cluster.Process, limit int64) (peak func() int64) {
	t.Helper()
	root, limitFile, peakFile := "/sys/fs/cgroup", "memory.max", "memory.peak"
	if _, err := os.Stat(root + "/cgroup.controllers"); errors.Is(err, fs.ErrNotExist) { // cgroup v1
		root, limitFile, peakFile = root+"/memory", "memory.limit_in_bytes", "memory.max_usage_in_bytes"
	} else {
		_ = os.WriteFile(root+"/cgroup.subtree_control", []byte("+memory"), 0) // it may be on already
	}
	dir := filepath.Join(root, fmt.Sprint("isthmus-test-", p.PID()))
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Skip("a cgroup needs root: ", err)
	}
	t.Cleanup(func() {
		if p.Running() {
			p.Kill()
		}
		// The kernel may need a moment to see that the last process has ended.
		wait.For(t, func(try wait.Try) { require.NoError(try, os.Remove(dir)) })
	})
	if err := os.WriteFile(filepath.Join(dir, limitFile), fmt.Append(nil, limit), 0); err != nil {
		t.Skip("this system limits no memory: ", err)
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "cgroup.procs"), fmt.Append(nil, p.PID()), 0))
	return func() int64 {
		t.Helper()
		require.True(t, p.Running(), "%s was killed", p.Name)
		text, err := os.ReadFile(filepath.Join(dir, peakFile))
		if errors.Is(err, fs.ErrNotExist) { // Linux before 5.19 with cgroup v2
			return 0
		}
		require.NoError(t, err)
		n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		require.NoError(t, err)
		t.Logf("%s took up to %d of %d MiB", p.Name, n>>20, limit>>20)
		return n
	}
}
