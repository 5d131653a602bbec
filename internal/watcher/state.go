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

	"github.com/isthmus-dns/isthmus/discovery/atomicfile"
	"github.com/isthmus-dns/isthmus/internal/config"
)

// stateDir is the directory in which a watcher without an API server keeps its
// cluster's uid and epoch, and which other clusters it knows. On Kubernetes all
// of that lies in the API server.
type stateDir struct {
	dir string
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
func (s stateDir) Read(_ context.Context, key string) (string, error) { return s.read(key) }

// Update implements state.Backend.
func (s stateDir) Update(_ context.Context, key string, change func(stored string) (string, error)) error {
	stateMu.Lock()
	defer stateMu.Unlock()
	before, err := s.read(key)
	if err != nil {
		return err
	}
	text, err := change(before)
	if err != nil {
		return fmt.Errorf("%s: %w; remove it: the %s then follows what other clusters hold", filepath.Join(s.dir, key), err, key)
	}
	if text == before {
		return nil
	}
	return s.write(key, text)
}

// maxStateFile is the largest file in bytes, that of a ConfigMap.
const maxStateFile = 1 << 20

func (s stateDir) read(name string) (string, error) {
	f, err := os.Open(filepath.Join(s.dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("%w; name a directory that the watcher may write to", err)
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
	if err := atomicfile.Write(filepath.Join(s.dir, name), []byte(text+"\n"), 0o644); err != nil {
		return fmt.Errorf("%w; name a directory that the watcher may write to", err)
	}
	return nil
}
