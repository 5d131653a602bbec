package tunnel

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

const (
	// seriesKeptFor is how long the metrics of a service outlive it. That is enough for a last scrape, and for a redeployment.
	seriesKeptFor = 10 * time.Minute
	pruneInterval = time.Minute
	serviceLabel  = "service"
)

// vector is a metric with labels, such as a prometheus.CounterVec.
type vector interface {
	prometheus.Collector
	DeletePartialMatch(prometheus.Labels) int
}

// seriesPruner is the Registerer of all the tunnel's metrics. It deletes the series of services that no longer exist, which would
// otherwise accumulate with each preview namespace.
type seriesPruner struct {
	prometheus.Registerer
	own *prometheus.Registry // of the vectors, to read their labels

	mu      sync.Mutex
	vectors []vector
}

// newSeriesPruner passes the metrics on to a Registerer, which may be nil.
func newSeriesPruner(r prometheus.Registerer) *seriesPruner {
	if r == nil {
		r = prometheus.NewRegistry()
	}
	return &seriesPruner{Registerer: r, own: prometheus.NewRegistry()}
}

// Register implements prometheus.Registerer.
func (p *seriesPruner) Register(c prometheus.Collector) error {
	v, isVector := c.(vector)
	if err := p.Registerer.Register(c); err != nil || !isVector {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.vectors = append(p.vectors, v)
	return p.own.Register(v)
}

// MustRegister implements prometheus.Registerer.
func (p *seriesPruner) MustRegister(all ...prometheus.Collector) {
	for _, c := range all {
		if err := p.Register(c); err != nil {
			panic(err)
		}
	}
}

// run prunes until ctx ends.
func (p *seriesPruner) run(ctx context.Context, exists func(service string) bool) {
	goneSince := map[string]time.Time{}
	for backoff.Sleep(ctx, pruneInterval) {
		stillGone := map[string]time.Time{}
		for service, isInUse := range p.services() {
			since, wasGone := goneSince[service]
			switch {
			case isInUse || exists(service):
			case !wasGone:
				stillGone[service] = time.Now()
			case time.Since(since) < seriesKeptFor:
				stillGone[service] = since
			default:
				p.delete(service)
			}
		}
		goneSince = stillGone
	}
}

// services returns those that have series, and whether a gauge still counts something of theirs, such as an open connection.
func (p *seriesPruner) services() map[string]bool {
	all := map[string]bool{}
	families, _ := p.own.Gather() // partial results are still returned
	for _, family := range families {
		for _, m := range family.Metric {
			for _, label := range m.Label {
				if service := label.GetValue(); label.GetName() == serviceLabel && service != "" {
					all[service] = all[service] || m.GetGauge().GetValue() != 0
				}
			}
		}
	}
	return all
}

func (p *seriesPruner) delete(service string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, v := range p.vectors {
		v.DeletePartialMatch(prometheus.Labels{serviceLabel: service})
	}
}
