// Package smalldisk gives tests a real file system that they can fill up.
//
// It is a tmpfs in the mount namespace of a child process, so it needs no privileges and cannot outlive the test.
package smalldisk

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// size is that of the file system, in bytes.
const size = 1 << 20

// New returns the root directory of an empty file system with further mount options, such as "ro". It skips the test on a
// machine that forbids user namespaces.
func New(t *testing.T, options ...string) string {
	t.Helper()
	dir := t.TempDir()
	options = append(options, fmt.Sprint("size=", size))
	holder := exec.Command("unshare", "--map-root-user", "--mount",
		"sh", "-c", `mount -t tmpfs -o "$1" tmpfs "$0" && echo mounted && exec cat`, dir, strings.Join(options, ","))
	stdin, err := holder.StdinPipe()
	require.NoError(t, err)
	output, err := holder.StdoutPipe()
	require.NoError(t, err)
	holder.Stderr = holder.Stdout
	if err := holder.Start(); err != nil {
		t.Skip("no tmpfs:", err)
	}
	t.Cleanup(func() {
		_ = stdin.Close() // which ends cat
		_ = holder.Wait()
	})
	if line, _ := bufio.NewReader(output).ReadString('\n'); line != "mounted\n" {
		t.Skip("no tmpfs:", line)
	}
	return fmt.Sprintf("/proc/%d/root%s", holder.Process.Pid, dir)
}

// Fill takes all free space of a file system from [New], until free is called.
func Fill(t *testing.T, root string) (free func()) {
	t.Helper()
	filler := filepath.Join(root, "filler")
	require.ErrorIs(t, os.WriteFile(filler, make([]byte, size+1), 0o600), syscall.ENOSPC)
	return func() { require.NoError(t, os.Remove(filler)) }
}
