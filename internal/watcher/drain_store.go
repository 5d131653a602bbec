package watcher

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/internal/config"
)

// `isthmus drain` stores a flag that the cluster's watchers poll: in a ConfigMap on Kubernetes, and otherwise in the
// state directory.

// drainedFile exists while the cluster is drained. It contains "true", or the time at which open connections are
// closed (RFC 3339).
const drainedFile = "drained"

// Drain sets or clears the drain flag of the configured cluster. Its running watchers pick it up.
func Drain(ctx context.Context, c *config.Config, to kube.DrainState) error {
	if c.Source.Kubernetes != nil {
		clients, namespace, err := connectKubernetes(c)
		if err != nil {
			return err
		}
		return kube.SetDrainState(ctx, clients.Kubernetes, namespace, to)
	}

	s := newStateDir(c.State)
	switch {
	case !to.CloseAt.IsZero():
		return s.write(drainedFile, to.CloseAt.UTC().Format(time.RFC3339))
	case to.Drained:
		return s.write(drainedFile, "true")
	}

	if err := os.Remove(filepath.Join(s.dir, drainedFile)); err != nil && !os.IsNotExist(err) {
		return fmt.Errorf("%w; run it as the watcher's user", err)
	}
	return nil
}

// drainReadTimeout is longer than a busy disk takes. When it expires, `isthmus status` reports that the disk hangs.
const drainReadTimeout = 5 * time.Second

// DrainState implements source for a watcher without an API server. It reads the file that Drain writes.
func (s stateDir) DrainState(ctx context.Context) (kube.DrainState, error) {
	ctx, cancel := context.WithTimeout(ctx, drainReadTimeout)
	defer cancel()

	text, err := s.Read(ctx, drainedFile)
	closeAt, _ := time.Parse(time.RFC3339, text) // zero if the file has no time
	return kube.DrainState{Drained: text != "", CloseAt: closeAt}, err
}
