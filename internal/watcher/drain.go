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

// A drained cluster gets traffic only if no other can serve it. The flag is stored next to the epoch, in a ConfigMap or in
// the state directory, and published in the cluster's record.

// drainEvery is how often watchers poll the flag, so that it takes effect everywhere within a second.
const drainEvery = 500 * time.Millisecond

// drainReadTimeout is longer than a busy disk takes. Through it, `isthmus status` learns of one that hangs.
const drainReadTimeout = 5 * time.Second

// drain is the last value read of the drain flag.
type drain struct {
	last  atomic.Pointer[kube.DrainState]
	known chan struct{} // closed after the first attempt to read it
}

func (d *drain) state() kube.DrainState {
	return ptr.Deref(d.last.Load(), kube.DrainState{})
}

// Drain sets or clears the drain flag of the configured cluster. Its running watchers pick it up.
func Drain(ctx context.Context, c *config.Config, to kube.DrainState) error {
	if c.Source.Kubernetes != nil {
		clients, namespace, err := connect(c)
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

// DrainState implements source.
func (s stateDir) DrainState(ctx context.Context) (kube.DrainState, error) {
	ctx, cancel := context.WithTimeout(ctx, drainReadTimeout)
	defer cancel()

	text, err := s.Read(ctx, drainedFile)
	closeAt, _ := time.Parse(time.RFC3339, text)
	return kube.DrainState{Drained: text != "", CloseAt: closeAt}, err
}

// followDrain polls the drain flag and publishes changes, until ctx ends.
func (w *Watcher) followDrain(ctx context.Context) error {
	w.registerFlag("isthmus_cluster_drained", "1 while this cluster is drained: its traffic is routed to other clusters where possible.",
		func() bool { return w.drain.state().Drained })
	log := lognews.Logger(w.log)
	known := sync.OnceFunc(func() { close(w.drain.known) })
	ticker := time.Tick(drainEvery)
	read := false
	for {
		now, err := w.source.DrainState(ctx)
		switch own := discovery.FindCluster(*w.table.Records(), w.config.Cluster); {
		case ctx.Err() != nil:
			return nil
		case err == nil:
			read = true
		case read:
			now = w.drain.state()
		case own != nil: // keep the last published value
			if now.Drained = own.Drained; own.CloseAt != 0 {
				now.CloseAt = time.Unix(own.CloseAt, 0)
			}
		}
		if err != nil {
			log.Warn("cannot read the drain flag", "error", err)
		}
		if was := w.drain.state(); was.Drained != now.Drained || !was.CloseAt.Equal(now.CloseAt) {
			w.drain.last.Store(&now)
			w.log.Info("drain flag changed", "drained", now.Drained)
			w.updateSettings()
		}
		known()
		w.publisher.HideEndpoints(w.hiddenServices())
		if !wake.Wait(ctx, ticker) {
			return nil
		}
	}
}

// hiddenServices returns the drained services that another cluster can serve. Their endpoints are hidden from clusters of the
// first release, which do not understand the drain flag.
func (w *Watcher) hiddenServices() (services []discovery.Key) {
	records := *w.table.Records()
	own := discovery.FindCluster(records, w.config.Cluster)
	old := slices.ContainsFunc(records, func(c *discovery.Cluster) bool { return c != own && !c.Knows(discovery.Drainable) })
	drained := func(s discovery.Shape) bool { return own.Drained || s.Service.Drained }
	if own == nil || !old || !slices.ContainsFunc(w.table.Shapes(own.Name), drained) {
		return nil
	}
	w.table.Scan(func(e *discovery.Entry) bool {
		s := e.Candidate(own.Name)
		isDrained := s != nil && (own.Drained || s.Drained)
		if isDrained && w.canServeRemotely(e.Key) {
			services = append(services, e.Key)
		}
		return true
	})
	return services
}
