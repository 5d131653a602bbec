package kubetest

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/stretchr/testify/require"
)

// Backup is a copy of a cluster's etcd at some moment.
type Backup struct{ dir string }

// Backup copies etcd's data. etcd is paused meanwhile, so the copy is crash-consistent. Clients notice only the pause.
func (c *Cluster) Backup() Backup {
	c.t.Helper()
	b := Backup{dir: filepath.Join(c.t.TempDir(), "etcd-"+strconv.Itoa(c.store.cmd.Process.Pid))}
	require.NoError(c.t, c.store.cmd.Process.Signal(syscall.SIGSTOP))
	err := os.CopyFS(b.dir, os.DirFS(c.path("etcd")))
	require.NoError(c.t, c.store.cmd.Process.Signal(syscall.SIGCONT))
	require.NoError(c.t, err)
	return b
}

// Restore stops the API server and etcd, replaces etcd's data with a backup, and restarts both at their addresses, in
// the order of the Kubernetes documentation. Writes since the backup are lost and revisions are reused, as with
// `etcdutl snapshot restore` without --bump-revision.
func (c *Cluster) Restore(b Backup) {
	c.t.Helper()
	require.NoError(c.t, c.restore(b))
}

func (c *Cluster) restore(b Backup) error {
	c.initial = nil
	c.api.kill()
	c.store.kill()
	if err := os.RemoveAll(c.path("etcd")); err != nil {
		return fmt.Errorf("etcd's data: %w", err)
	}
	if err := os.CopyFS(c.path("etcd"), os.DirFS(b.dir)); err != nil {
		return fmt.Errorf("etcd's data: %w", err)
	}
	if err := os.Chmod(c.path("etcd"), 0o700); err != nil { // etcd wants that
		return fmt.Errorf("etcd's data: %w", err)
	}
	if err := c.startEtcd(); err != nil {
		return err
	}
	return c.startAPI()
}
