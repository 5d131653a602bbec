package watcher

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// The disk of the state directory may fail or hang. The watcher then keeps running, and `isthmus status` says why
// nothing is saved.

// writeFailureTTL is how long a failed write counts. A writer retries within two seconds, unless its change was undone.
const writeFailureTTL = 5 * time.Second

// writeFailure is the result of the last update of the state directory.
type writeFailure struct {
	stalled atomic.Int32 // operations that runWithDeadline has abandoned, and that still hang

	mu  sync.Mutex
	err error
	at  time.Time
}

func (f *writeFailure) record(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.err = err
	f.at = time.Now()
}

// current returns the error while writes keep failing or the disk hangs, and otherwise nil.
func (f *writeFailure) current() error {
	if f.stalled.Load() > 0 {
		return errStalled
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.at) > writeFailureTTL {
		return nil
	}
	return f.err
}

var errStalled = errors.New("the state directory does not respond; check its disk")

// runWithDeadline runs a file operation, and abandons it at the deadline of ctx. While an abandoned operation hangs,
// further ones with a deadline fail, so that none overtakes it. A cancellation of ctx is ignored, so that an exit waits
// for the last write.
func (s stateDir) runWithDeadline(ctx context.Context, operation func() error) error {
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline || s.failure == nil {
		return operation()
	}
	if s.failure.stalled.Load() > 0 {
		return errStalled
	}

	result := make(chan error, 1)
	go func() { result <- operation() }()
	select {
	case err := <-result:
		return err
	case <-time.After(time.Until(deadline)):
	}

	s.failure.stalled.Add(1)
	go func() {
		<-result
		s.failure.stalled.Add(-1)
	}()
	return errStalled
}

// withRemedy adds the remedy to an error of the file system. It never suggests an empty directory in place of one that
// has state, because the cluster would lose its uid.
func (s stateDir) withRemedy(err error) error {
	const move = "or move it with its files and change `state` in watcher.yaml"

	var remedy string
	switch {
	case errors.Is(err, syscall.ENOSPC):
		remedy = "free space or inodes on the file system of " + s.dir
	case errors.Is(err, syscall.EDQUOT):
		remedy = "free space on the file system of " + s.dir + ", or raise the disk quota"
	case errors.Is(err, syscall.EROFS):
		remedy = "mount " + s.dir + " read-write, " + move
	case errors.Is(err, fs.ErrPermission):
		remedy = "let this user read and write " + s.dir + ", " + move
	case errors.Is(err, syscall.ENOTDIR):
		remedy = "name a directory that the watcher may write to"
	default:
		remedy = "check " + s.dir + " and its disk"
	}
	return fmt.Errorf("%w; %s", err, remedy)
}
