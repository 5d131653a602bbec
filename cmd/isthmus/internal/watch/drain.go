package watch

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/cmd/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/lognews"
)

// A drained cluster gets clients only if no other one can serve. Its owner's wish is kept where the epoch is: in a ConfigMap,
// or in the state folder. The cluster's own record tells all others.

// drainEvery is how often watchers read the wish, so that it counts everywhere within a second.
const drainEvery = 500 * time.Millisecond

// drain is the wish as it was last read.
type drain struct {
	on    atomic.Bool
	known chan struct{} // closed after the first attempt to read it
}

// Drain changes the wish of a cluster with this configuration. A watcher that runs there follows it.
func Drain(ctx context.Context, c *config.Config, drained bool) error {
	if c.Source.Kubernetes != nil {
		clients, namespace, err := connect(c)
		if err != nil {
			return err
		}
		return kube.Drain(ctx, clients.Kubernetes, namespace, drained)
	}
	s := state{dir: c.State}
	if drained {
		return s.write(drainedFile, "true")
	}
	if err := os.Remove(filepath.Join(s.dir, drainedFile)); err != nil && !os.IsNotExist(err) {
		return fmt.Errorf("%w; run it as the watcher's user", err)
	}
	return nil
}

// Drained implements source.
func (s state) Drained(context.Context) (bool, error) {
	text, err := s.read(drainedFile)
	return text != "", err
}

// followDrain reads the wish until ctx ends, and publishes what has changed.
func (w *Watcher) followDrain(ctx context.Context) error {
	w.metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "isthmus_cluster_drained",
		Help: "1 while this cluster is drained: clients in all clusters are sent to others that can serve.",
	}, func() float64 {
		if w.drain.on.Load() {
			return 1
		}
		return 0
	}))
	log := lognews.Logger(w.log)
	known := sync.OnceFunc(func() { close(w.drain.known) })
	ticker := time.NewTicker(drainEvery)
	defer ticker.Stop()
	read := false
	for layout := uint64(0); ; {
		drained, err := w.source.Drained(ctx)
		switch own := discovery.FindCluster(*w.table.Records(), w.config.Cluster); {
		case ctx.Err() != nil:
			return nil
		case err == nil:
			read = true
		case read:
			drained = w.drain.on.Load()
		default: // what was published last holds
			drained = own != nil && own.Drained
		}
		if err != nil {
			log.Warn("wish to drain this cluster not read", "error", err)
		}
		if w.drain.on.Swap(drained) != drained {
			w.log.Info("clients are sent to other clusters, or back", "drained", drained)
			w.set()
		}
		known()
		if now := w.table.Layout(); now != layout {
			layout = now
			w.publisher.HideEndpoints(w.hidden())
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
	}
}

// hidden returns the drained services that clusters of the first release must not send clients to: those that another
// cluster serves.
func (w *Watcher) hidden() (services []discovery.Key) {
	records := *w.table.Records()
	own := discovery.FindCluster(records, w.config.Cluster)
	old := false
	for _, c := range records {
		old = old || c != own && !c.Knows(discovery.Drainable)
	}
	drained := func(s discovery.Shape) bool { return own.Drained || s.Service.Drained }
	if own == nil || !old || !slices.ContainsFunc(w.table.Shapes(own.Name), drained) {
		return nil
	}
	serves := func(c discovery.Candidate) bool {
		record := discovery.FindCluster(records, c.Cluster)
		return record != nil && !record.Drained && !c.Service.Drained && c.Service.Ready() > 0
	}
	w.table.Scan(func(e *discovery.Entry) bool {
		// The own cluster serves none of these, because it is drained.
		if s := e.Candidate(own.Name); s != nil && (own.Drained || s.Drained) && slices.ContainsFunc(e.Candidates, serves) {
			services = append(services, e.Key)
		}
		return true
	})
	return services
}
