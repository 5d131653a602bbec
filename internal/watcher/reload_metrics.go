package watcher

import (
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// reloads keeps the results of reading watcher.yaml, for status and for metrics. The metrics
// resemble Prometheus's own.
type reloads struct {
	successful    prometheus.Gauge
	loadedAt      prometheus.Gauge
	restartFields prometheus.Gauge
	total         *prometheus.CounterVec

	mu     sync.Mutex
	result reloadResult // guarded by mu
}

// reloadResult is the state of watcher.yaml after a reload. Its slices are never modified.
type reloadResult struct {
	loadedAt      time.Time // when the active configuration was read
	errors        []string  // errors in the current file
	restartFields []string  // changed fields that need a restart
}

func newReloads(r prometheus.Registerer) *reloads {
	f := promauto.With(r)
	gauge := func(name, help string) prometheus.Gauge {
		return f.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}

	m := &reloads{
		successful: gauge("isthmus_config_last_reload_successful",
			"1 if the last reload of watcher.yaml succeeded; 0 if the file is invalid and an earlier version is active."),
		loadedAt: gauge("isthmus_config_last_reload_success_timestamp_seconds",
			"Time of the last successful load of watcher.yaml, in seconds since the Unix epoch."),
		restartFields: gauge("isthmus_config_restart_fields",
			"Number of changed fields in watcher.yaml that need a restart of the watcher."),
		total: f.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_config_reloads_total",
			Help: "Times that watcher.yaml was read, at the start and when it had changed, by outcome: ok or error.",
		}, []string{"outcome"}),
	}

	// Export both series from the start.
	m.total.WithLabelValues("ok")
	m.total.WithLabelValues("error")
	m.setActive(nil)
	return m
}

// setActive records that a configuration is active, except for the fields that need a restart.
func (m *reloads) setActive(restartFields []string) {
	now := time.Now()
	m.successful.Set(1)
	m.loadedAt.Set(float64(now.UnixMilli()) / 1000)
	m.restartFields.Set(float64(len(restartFields)))

	m.mu.Lock()
	defer m.mu.Unlock()
	m.result = reloadResult{loadedAt: now.UTC(), restartFields: slices.Clone(restartFields)}
}

// recordFailure records why the file was rejected.
func (m *reloads) recordFailure(problems []string) {
	m.successful.Set(0)
	m.total.WithLabelValues("error").Inc()

	m.mu.Lock()
	defer m.mu.Unlock()
	m.result.errors = problems
}

func (m *reloads) last() reloadResult {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.result
}
