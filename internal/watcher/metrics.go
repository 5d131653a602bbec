package watcher

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/gossip/replica"
)

// leadingGauge shows whether this watcher publishes now.
func leadingGauge(p *replica.Publisher) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "isthmus_watcher_leading",
		Help: "1 while this watcher publishes its cluster's part. The sum over a cluster's watchers should be 1.",
	}, func() float64 {
		if p.Publishes() {
			return 1
		}
		return 0
	})
}
