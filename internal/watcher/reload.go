package watcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/config"
)

// readEvery is how often watcher.yaml is read. Reading it is simpler than file
// events, which network file systems and some mounts do not send.
const readEvery = 500 * time.Millisecond

// watchConfig applies changes of watcher.yaml until ctx ends. A change counts when two
// reads give the same text, because editors may truncate a file before they write.
func (w *Watcher) watchConfig(ctx context.Context) error {
	type content struct{ text, problem string }
	ticker := time.Tick(readEvery)
	var before, applied content
	for asked := false; ; {
		text, err := config.Read(w.config.File())
		now := content{text: string(text)}
		if err != nil {
			now = content{problem: err.Error()}
		}
		if asked || now == before && now != applied {
			applied = now
			if now.problem != "" {
				w.rejectConfig(now.problem)
			} else if err := w.apply(now.text, asked); err != nil {
				w.rejectConfig(err.Error())
			}
		}
		before = now
		select {
		case <-ctx.Done():
			return nil
		case <-w.options.Reload:
			asked = true
		case <-ticker:
			asked = false
		}
	}
}

// apply parses new contents of watcher.yaml, applies the fields that can change while the watcher runs, and reports those
// that need a restart. If the contents are invalid, nothing changes.
func (w *Watcher) apply(text string, asked bool) error {
	next, err := config.Parse(w.config.File(), []byte(text))
	if err == nil {
		err = errors.Join(validatePublishable(next)...)
	}
	if err != nil {
		return err
	}
	before := w.live.Load()
	change, now := before.ChangeTo(next), before.WithLive(next)
	for _, name := range change.Live {
		if err := w.applyField(name, now); err != nil {
			return next.Problem(name, "%v", err)
		}
	}
	w.live.Store(now)
	w.updateSettings()
	w.updateClientFamilies()
	w.reloads.total.WithLabelValues("ok").Inc()
	w.reloads.setActive(change.Restart)
	if len(change.Live) > 0 || asked {
		w.log.Info("configuration reloaded", "event", "policy-changed", "file", w.config.File(), "changed", strings.Join(change.Live, ", "))
	}
	if len(change.Restart) > 0 {
		w.log.Warn("configuration needs a restart: these fields differ from the active configuration", "file", w.config.File(), "fields", strings.Join(change.Restart, ", "))
	}
	return nil
}

// applyField applies one field. It cannot fail for a configuration that Parse has accepted.
func (w *Watcher) applyField(name string, now *config.Config) error {
	switch name {
	case "routing":
		w.view.setConfigRouting(now.Routing)
	case "health":
		return cmp.Or(w.gateways.Prober.SetHealth(now.Health), w.endpoints.SetHealth(now.Health))
	case "import":
		w.view.change(func(v *discovery.Viewer) { v.VirtualIPs = now.Import.VirtualIPs })
		return w.replica.SetImport(now.Import.Accepted())
	case "revoked":
		w.identity.Ledger().Configure(now.Revocations())
	case "gossip.join":
		return w.pool.SetSeeds(seeds(now))
	}
	return nil
}

// maxLines limits the errors that are logged and shown.
const maxLines = 10

// rejectConfig reports the file's errors, one per line. The active configuration is kept.
func (w *Watcher) rejectConfig(problems string) {
	lines := strings.Split(problems, "\n")
	if more := len(lines) - maxLines; more > 0 {
		lines = append(lines[:maxLines], fmt.Sprintf("%s: has %d more errors: see `isthmus check`", w.config.File(), more))
	}
	w.reloads.recordFailure(lines)
	for _, line := range lines {
		w.log.Error("configuration is invalid, keeping the previous one", "error", line)
	}
}

// reloads keeps the results of reading watcher.yaml, for status and for metrics. The metrics
// resemble Prometheus's own.
type reloads struct {
	successful prometheus.Gauge
	at         prometheus.Gauge
	restart    prometheus.Gauge
	total      *prometheus.CounterVec

	mu  sync.Mutex
	now reloaded // guarded by mu
}

// reloaded is the last result. Immutable.
type reloaded struct {
	at     time.Time // when the active configuration was read
	errors []string  // errors in the current file
	fields []string  // changed fields that need a restart
}

func newReloads(r prometheus.Registerer) *reloads {
	f := promauto.With(r)
	gauge := func(name, help string) prometheus.Gauge {
		return f.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	m := &reloads{
		successful: gauge("isthmus_config_last_reload_successful",
			"1 if the last reload of watcher.yaml succeeded; 0 if the file is invalid and an earlier version is active."),
		at: gauge("isthmus_config_last_reload_success_timestamp_seconds",
			"Time of the last successful load of watcher.yaml, in seconds since the Unix epoch."),
		restart: gauge("isthmus_config_restart_fields",
			"Number of changed fields in watcher.yaml that need a restart of the watcher."),
		total: f.NewCounterVec(prometheus.CounterOpts{
			Name: "isthmus_config_reloads_total",
			Help: "Times that watcher.yaml was read, at the start and when it had changed, by outcome: ok or error.",
		}, []string{"outcome"}),
	}
	m.total.WithLabelValues("ok")
	m.total.WithLabelValues("error")
	m.setActive(nil)
	return m
}

// setActive records that a configuration is active, except for the fields that need a restart.
func (m *reloads) setActive(restart []string) {
	now := time.Now()
	m.successful.Set(1)
	m.at.Set(float64(now.UnixMilli()) / 1000)
	m.restart.Set(float64(len(restart)))
	m.mu.Lock()
	defer m.mu.Unlock()
	m.now = reloaded{at: now.UTC(), fields: slices.Clone(restart)}
}

func (m *reloads) recordFailure(wrong []string) {
	m.successful.Set(0)
	m.total.WithLabelValues("error").Inc()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.now.errors = wrong
}

func (m *reloads) last() reloaded {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.now
}
