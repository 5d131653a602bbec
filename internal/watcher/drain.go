package watcher

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// A drained cluster gets traffic only if no other can serve it. The flag is stored in a ConfigMap or in the state
// directory, and published in the cluster's record.

// drainEvery is how often watchers poll the flag, so that it takes effect everywhere within a second.
const drainEvery = 500 * time.Millisecond

// drainReadTimeout is longer than a busy disk takes. When it expires, `isthmus status` reports that the disk hangs.
const drainReadTimeout = 5 * time.Second

// drain is the last value read of the drain flag.
type drain struct {
	last   atomic.Pointer[kube.DrainState]
	polled chan struct{} // closed after the first attempt to read the flag
}

func (d *drain) state() kube.DrainState {
	return ptr.Deref(d.last.Load(), kube.DrainState{})
}

// Drain sets or clears the drain flag of the configured cluster. Its running watchers pick it up.
func Drain(ctx context.Context, c *config.Config, to kube.DrainState) error {
	if c.Source.Kubernetes != nil {
		clients, namespace, err := connectKubernetes(c)
		if err != nil {
			return err
		}
		return kube.SetDrainState(ctx, clients.Kubernetes, namespace, to)
	}

	s := stateDir{dir: c.State}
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

// DrainState implements source for a watcher without an API server. It reads the file that Drain writes.
func (s stateDir) DrainState(ctx context.Context) (kube.DrainState, error) {
	ctx, cancel := context.WithTimeout(ctx, drainReadTimeout)
	defer cancel()

	text, err := s.Read(ctx, drainedFile)
	closeAt, _ := time.Parse(time.RFC3339, text) // zero if the file has no time
	return kube.DrainState{Drained: text != "", CloseAt: closeAt}, err
}

// followDrain polls the drain flag and publishes changes, until ctx ends.
func (w *Watcher) followDrain(ctx context.Context) error {
	w.registerFlag("isthmus_cluster_drained",
		"1 while this cluster is drained: its traffic is routed to other clusters where possible.",
		func() bool { return w.drain.state().Drained })

	log := lognews.Logger(w.log)
	markPolled := sync.OnceFunc(func() { close(w.drain.polled) })
	ticker := time.Tick(drainEvery)
	wasEverRead := false

	for {
		state, err := w.source.DrainState(ctx)
		published := discovery.FindCluster(*w.table.Records(), w.config.Cluster)
		if ctx.Err() != nil {
			return nil
		}

		// A failed read must not end a drain: keep the value that was last read, or else last published.
		switch {
		case err == nil:
			wasEverRead = true
		case wasEverRead:
			state = w.drain.state()
		case published != nil:
			state.Drained = published.Drained
			if published.CloseAt != 0 {
				state.CloseAt = time.Unix(published.CloseAt, 0)
			}
		}
		if err != nil {
			log.Warn("cannot read the drain flag", "error", err)
		}

		w.setDrainState(state)
		markPolled() // starts the source, whose settings now have the flag
		w.publisher.HideEndpoints(w.hiddenServices())

		if !wake.Wait(ctx, ticker) {
			return nil
		}
	}
}

// setDrainState passes a changed flag to the source, which puts it into the cluster's record.
func (w *Watcher) setDrainState(state kube.DrainState) {
	before := w.drain.state()
	if before.Drained == state.Drained && before.CloseAt.Equal(state.CloseAt) {
		return
	}

	w.drain.last.Store(&state)
	w.log.Info("drain flag changed", "drained", state.Drained)
	w.updateSettings()
}

// hiddenServices returns the drained services that another cluster can serve. Their endpoints are hidden from clusters of the
// first release, which do not understand the drain flag.
func (w *Watcher) hiddenServices() (services []discovery.Key) {
	records := *w.table.Records()
	local := discovery.FindCluster(records, w.config.Cluster)
	if local == nil {
		return nil
	}

	// This runs at every poll, so scan the table only if there may be something to hide. A shape stands for
	// many services with equal settings, so there are few to check.
	ignoresDrain := func(c *discovery.Cluster) bool { return c != local && !c.Knows(discovery.Drainable) }
	isDrainedShape := func(s discovery.Shape) bool { return local.Drained || s.Service.Drained }
	if !slices.ContainsFunc(records, ignoresDrain) || !slices.ContainsFunc(w.table.Shapes(local.Name), isDrainedShape) {
		return nil
	}

	w.table.Scan(func(e *discovery.Entry) bool {
		s := e.Candidate(local.Name)
		isDrained := s != nil && (local.Drained || s.Drained)
		if isDrained && w.canServeRemotely(e.Key) {
			services = append(services, e.Key)
		}
		return true
	})
	return services
}
