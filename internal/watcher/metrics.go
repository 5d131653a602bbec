package watcher

import "github.com/prometheus/client_golang/prometheus"

// registerFlag registers a gauge that is 1 while isSet.
func (w *Watcher) registerFlag(name, help string, isSet func() bool) {
	w.metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
		if isSet() {
			return 1
		}
		return 0
	}))
}
