package impact

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/discovery"
)

const (
	// startupTime is how long all Pods of a service without known clients may be unready, as in its first rollout.
	startupTime = time.Minute
	// A service has clients if one came within usedWithin before it became unavailable. They are invisible from then on, because the
	// kernel refuses them, and are assumed to stay for clientsStay.
	usedWithin, clientsStay = time.Minute, 15 * time.Minute
	// maxSeries bounds the services that the metric names, and so the alerts.
	maxSeries = 100
)

// Report lists the affected services by name. It is immutable.
type Report struct {
	Unavailable []Service
	Dormant     []Service // no cluster can serve them either, but that may be intended
	FailedOver  []Service
}

// Tracker remembers since when services are unavailable, and which have clients. The zero value is ready for concurrent use.
type Tracker struct {
	latest atomic.Pointer[Report]

	mu    sync.Mutex
	since map[discovery.Key]time.Time
	used  map[discovery.Key]use
}

type use struct {
	at      time.Time
	cluster string // that has served it
}

// NoteClient records that a local client is using a service. cluster is "" if none has accepted it.
func (t *Tracker) NoteClient(service discovery.Key, cluster string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.used == nil {
		t.used = map[discovery.Key]use{}
	}
	t.used[service] = use{time.Now(), cmp.Or(cluster, t.used[service].cluster)}
}

// Assess scans the table.
func (t *Tracker) Assess(w *World) *Report {
	r := &Report{}
	if w.Decider == nil || w.Viewer == nil {
		return r
	}
	t.mu.Lock()
	maps.DeleteFunc(t.used, func(_ discovery.Key, u use) bool { return time.Since(u.at) > clientsStay })
	used, before, since := maps.Clone(t.used), t.since, map[discovery.Key]time.Time{}
	t.mu.Unlock()
	addOutage := func(s Service) {
		since[s.Name] = cmp.Or(before[s.Name], time.Now())
		if used[s.Name].at.After(since[s.Name].Add(-usedWithin)) || !mayBeIntended(s, time.Since(since[s.Name])) {
			r.Unavailable = append(r.Unavailable, s)
		} else {
			r.Dormant = append(r.Dormant, s)
		}
	}
	w.Table.Scan(func(e *discovery.Entry) bool {
		if _, isUsed := used[e.Key]; isUsed || w.isSuspect(e) {
			if s := w.judge(e); len(s.Obstacles) > 0 && len(s.ServedBy) > 0 {
				r.FailedOver = append(r.FailedOver, s)
			} else if len(s.Obstacles) > 0 {
				addOutage(s)
			}
		}
		return true
	})
	for name, u := range used {
		if w.Revoked[u.cluster] && discovery.FindCluster(*w.Table.Records(), u.cluster) == nil && w.Table.Lookup(name) == nil {
			addOutage(Service{Name: name, Obstacles: []Obstacle{{u.cluster, Revoked}}})
		}
	}
	for _, list := range [][]Service{r.Unavailable, r.Dormant, r.FailedOver} {
		slices.SortFunc(list, func(a, b Service) int { return cmp.Compare(a.Name, b.Name) })
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.since = since
	t.latest.Store(r)
	return r
}

// mayBeIntended reports whether an outage needs no action unless it has clients. The exporting cluster reports a missing path.
func mayBeIntended(s Service, age time.Duration) bool {
	return !slices.ContainsFunc(s.Obstacles, func(o Obstacle) bool {
		return o.Reason != ScaledToZero && o.Reason != NoPath && o.Reason != Revoked && (o.Reason != Unready && o.Reason != Unresolved || age >= startupTime)
	})
}

var unavailableMetric = prometheus.NewDesc("isthmus_services_unavailable",
	"1 for each service that no cluster can serve to local clients. The series without a name counts those beyond the first 100.", []string{"name"}, nil)

// Describe implements prometheus.Collector.
func (t *Tracker) Describe(to chan<- *prometheus.Desc) { to <- unavailableMetric }

// Collect implements prometheus.Collector with the latest report.
func (t *Tracker) Collect(to chan<- prometheus.Metric) {
	all := cmp.Or(t.latest.Load(), &Report{}).Unavailable
	for _, s := range all[:min(len(all), maxSeries)] {
		to <- prometheus.MustNewConstMetric(unavailableMetric, prometheus.GaugeValue, 1, string(s.Name))
	}
	to <- prometheus.MustNewConstMetric(unavailableMetric, prometheus.GaugeValue, float64(max(len(all)-maxSeries, 0)), "")
}
