package watcher

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/atomicfile"
	"github.com/isthmus-dns/isthmus/internal/config"
)

// stateDir is the directory in which a watcher without an API server keeps its
// cluster's uid and epoch, and which other clusters it knows. On Kubernetes all
// of that lies in the API server.
type stateDir struct {
	dir     string
	failure *writeFailure // records the results of Update, and operations that hang; it may be nil
}

// Files of the directory, beside those of package state. Each holds text, so that a person can correct it.
const (
	uidFile     = "uid"
	drainedFile = "drained" // is there while the cluster is drained: "true", or when connections are closed (RFC 3339)
)

// stateMu makes updates atomic within one process. Two processes must not share a directory.
var stateMu sync.Mutex

// uid reads the cluster's uid, or makes one the first time.
func (s stateDir) uid() (string, error) {
	got, err := s.read(uidFile)
	if err == nil && got == "" {
		got = rand.Text()
		err = s.write(uidFile, got)
	}
	return got, err
}

// uidLost returns how to bring the uid back, where it lies in a directory. Only the
// operator knows that a cluster with a new one is the old cluster.
func uidLost(c *config.Config) string {
	if c.Source.Kubernetes != nil {
		return ""
	}
	return fmt.Sprintf("; if this is that cluster and its state was lost, write the other uid to %s and restart the watcher",
		filepath.Join(c.State, uidFile))
}

// Read implements state.Backend. Each key is a file.
func (s stateDir) Read(ctx context.Context, key string) (string, error) {
	var text string
	err := s.await(ctx, func() (err error) {
		text, err = s.read(key)
		return err
	})
	if err != nil {
		return "", err
	}
	return text, nil
}

// Update implements state.Backend.
func (s stateDir) Update(ctx context.Context, key string, change func(stored string) (string, error)) error {
	stateMu.Lock()
	defer stateMu.Unlock()
	before, err := s.Read(ctx, key)
	if err != nil {
		return err
	}
	text, err := change(before)
	if err != nil {
		return fmt.Errorf("%s: %w; remove it: the %s then follows what other clusters hold", filepath.Join(s.dir, key), err, key)
	}
	if text != before {
		err = s.await(ctx, func() error { return s.write(key, text) })
	}
	if s.failure != nil {
		s.failure.record(err)
	}
	return err
}

var errStalled = errors.New("the state directory does not respond; check its disk")

// await runs a file operation, and leaves it behind at the deadline of ctx. Until it has returned, further ones with a deadline fail, so
// that none overtakes it. A cancellation does not count, so an exit waits for the last write.
func (s stateDir) await(ctx context.Context, operation func() error) error {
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

// maxStateFile is the largest file in bytes, that of a ConfigMap.
const maxStateFile = 1 << 20

func (s stateDir) read(name string) (string, error) {
	f, err := os.Open(filepath.Join(s.dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", s.withRemedy(err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxStateFile+1))
	if err != nil {
		return "", err
	}
	if len(data) > maxStateFile {
		return "", fmt.Errorf("%s: is longer than %d bytes; remove it", f.Name(), maxStateFile)
	}
	return strings.TrimSpace(string(data)), nil
}

// write returns when the text is on disk, because an epoch must never be used twice.
func (s stateDir) write(name, text string) error {
	path, content := filepath.Join(s.dir, name), []byte(text+"\n")
	err := atomicfile.Write(path, content, 0o644)
	isFull := errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
	if isFull && canOverwrite(path, content) {
		err = overwrite(path, content)
	}
	if err != nil {
		return s.withRemedy(err)
	}
	return nil
}

// sectorSize is how many bytes any disk writes either completely or not at all.
const sectorSize = 512

// canOverwrite reports whether overwrite would leave either the old or the new content after a crash. That holds for the
// epoch, which has 13 digits.
func canOverwrite(path string, content []byte) bool {
	info, err := os.Stat(path)
	return err == nil && info.Size() == int64(len(content)) && len(content) <= sectorSize
}

// overwrite writes into the block that a file already has. That needs no free space, except on a copy-on-write file system.
func overwrite(path string, content []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close() // Sync reports the errors
	if _, err := f.Write(content); err != nil {
		return err
	}
	return f.Sync()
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

// writeFailureTTL is how long a failed write counts. A writer retries within two seconds, unless its change was undone.
const writeFailureTTL = 5 * time.Second

// writeFailure is the result of the last update of the state directory.
type writeFailure struct {
	stalled atomic.Int32 // operations that await has left behind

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
