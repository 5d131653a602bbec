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
	"strconv"
	"strings"
	"sync"

	"github.com/isthmus-dns/isthmus/discovery/atomicfile"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/internal/config"
)

// state is the directory in which a watcher without an API server keeps its
// cluster's uid and epoch, and which other clusters it knows. On Kubernetes all
// of that lies in the API server.
type state struct {
	dir string
}

// Files of the directory. Each holds one line of text, so that a person can correct
// it. Names of clusters are separated by spaces.
const (
	uidFile      = "uid"
	epochFile    = "epoch"
	clustersFile = "clusters"
	accessFile   = "access"  // has several lines: see gossip/replica/access.go
	drainedFile  = "drained" // is there while the cluster is drained: "true", or when connections are closed (RFC 3339)
)

// epochMu keeps two publishers in one process from taking the same epoch. Two processes must not
// share a directory.
var epochMu sync.Mutex

// uid reads the cluster's uid, or makes one the first time.
func (s state) uid() (string, error) {
	got, err := s.read(uidFile)
	if err != nil {
		return "", err
	}
	if got == "" {
		got = rand.Text()
		if err := s.write(uidFile, got); err != nil {
			return "", err
		}
	}
	return got, nil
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

// NextEpoch implements replica.Epochs.
func (s state) NextEpoch(_ context.Context, atLeast uint64) (uint64, error) {
	epochMu.Lock()
	defer epochMu.Unlock()
	text, err := s.read(epochFile)
	if err != nil {
		return 0, err
	}
	next, err := kube.EpochAfter(text, atLeast)
	if err != nil {
		return 0, fmt.Errorf("%s: %w; remove it: the epoch then follows what other clusters hold", filepath.Join(s.dir, epochFile), err)
	}
	return next, s.write(epochFile, strconv.FormatUint(next, 10))
}

// Known implements replica.Memory.
func (s state) Known(context.Context) ([]string, error) {
	text, err := s.read(clustersFile)
	return strings.Fields(text), err
}

// Remember implements replica.Memory.
func (s state) Remember(_ context.Context, clusters []string) error {
	return s.write(clustersFile, strings.Join(clusters, " "))
}

// UpdateAccess implements replica.AccessStore.
func (s state) UpdateAccess(_ context.Context, update func(stored string) string) error {
	before, err := s.read(accessFile)
	if err != nil {
		return err
	}
	if text := update(before); text != before {
		return s.write(accessFile, text)
	}
	return nil
}

// maxStateFile is the largest file in bytes, that of a ConfigMap.
const maxStateFile = 1 << 20

func (s state) read(name string) (string, error) {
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
func (s state) write(name, text string) error {
	if err := atomicfile.Write(filepath.Join(s.dir, name), []byte(text+"\n"), 0o644); err != nil {
		return fmt.Errorf("%w; name a directory that the watcher may write to", err)
	}
	return nil
}
