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

// diskHealth tracks whether the disk of the state directory fails or hangs. The watcher keeps running in both cases,
// and `isthmus status` says why nothing is saved.
type diskHealth struct {
	hanging atomic.Int32 // operations that have missed their deadline, and have not returned yet

	mu        sync.Mutex // guards the rest
	updateErr error      // the result of the last update of a file
	updatedAt time.Time
}

var errStalled = errors.New("the state directory does not respond; check its disk")

// updateErrorTTL is how long a failed update is reported. Callers retry within two seconds, so an older error belongs
// to a change that no longer needs saving.
const updateErrorTTL = 5 * time.Second

// problem returns an error while the disk hangs or updates keep failing, and otherwise nil.
func (d *diskHealth) problem() error {
	if d.hanging.Load() > 0 {
		return errStalled
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.updatedAt) > updateErrorTTL {
		return nil
	}
	return d.updateErr
}

// recordUpdate stores the result of an update, which is nil for a success.
func (d *diskHealth) recordUpdate(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.updateErr = err
	d.updatedAt = time.Now()
}

// runWithDeadline runs a file operation, and stops waiting for it at the deadline of ctx. It ignores a cancellation of
// ctx, so that a watcher that shuts down finishes its last write.
func (d *diskHealth) runWithDeadline(ctx context.Context, operation func() error) error {
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline {
		return operation()
	}
	if d.hanging.Load() > 0 {
		return errStalled // a hanging write could complete later, and overwrite a newer one
	}

	result := make(chan error, 1)
	go func() { result <- operation() }()
	select {
	case err := <-result:
		return err
	case <-time.After(time.Until(deadline)):
	}

	// A file operation cannot be interrupted, so it counts as hanging until it returns.
	d.hanging.Add(1)
	go func() {
		<-result //nolint:errcheck // the caller has got errStalled
		d.hanging.Add(-1)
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
