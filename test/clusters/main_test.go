package clusters

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"testing"

	"github.com/isthmus-dns/isthmus/test/lib/child"
)

// childEnv is set in the child process, whose parent cleans up.
const childEnv = "ISTHMUS_RIG_CHILD"

// TestMain runs the tests in a child process if they start the rig's clusters. Those must be stopped even after a
// panic or a timeout, when no deferred function runs.
func TestMain(m *testing.M) {
	if skipReason() != "" || os.Getenv(kubeconfigsEnv) != "" || os.Getenv(childEnv) != "" {
		os.Exit(m.Run())
	}
	os.Exit(guard())
}

// guard re-executes this binary and stops the clusters after it exits.
func guard() int {
	runtime.LockOSThread() // the child dies with the thread that started it
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Env = append(os.Environ(), childEnv+"=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = child.DieWithParent()
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT)
	if err := cmd.Start(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	go func() {
		for s := range signals {
			_ = cmd.Process.Signal(s) // it may have ended
		}
	}()
	err := cmd.Wait()
	code := 0
	if err != nil {
		code = 1
		var exit *exec.ExitError
		if !errors.As(err, &exit) {
			fmt.Fprintln(os.Stderr, err)
		}
	}
	if os.Getenv(keepEnv) != "" {
		return code
	}
	if err := errors.Join(theRig().run("down"), os.RemoveAll(theRig().workDir())); err != nil {
		fmt.Fprintln(os.Stderr, "the clusters did not end:", err)
		return 1
	}
	return code
}
