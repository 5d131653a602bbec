package failover

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/internal/finding"
)

// Status says who serves an importing Service, by its existing slices.
type Status = answer.Import

func (r *round) describe(key discovery.Key, q request, seen observation, clusters []string) Status {
	s := Status{Name: string(key), Service: string(q.service), Cluster: q.cluster, Clusters: clusters}
	names := finding.JoinFirst(clusters)
	if seen.tunnel > 0 {
		s.TunnelShare = float64(seen.tunnel) / float64(seen.tunnel+seen.local)
	}
	switch served := seen.tunnel > 0 && len(clusters) > 0; {
	case served && seen.local > 0:
		s.State, s.Text = answer.ImportShared, fmt.Sprintf("served by local Pods, and through the tunnel by %s", names)
	case served && slices.Equal(clusters, []string{r.Cluster}):
		s.State, s.Text = answer.ImportLocal, "served by the local cluster, through the tunnel"
	case served:
		s.State, s.Text = answer.ImportRemote, "served remotely by "+names
	case seen.local == 0:
		s.State, s.Text = answer.ImportUnavailable, "not served: it has no ready Pod, and no remote cluster serves it"
	case len(clusters) > 0:
		s.State, s.Text = answer.ImportLocal, "served by local Pods, with "+names+" on standby"
	default:
		s.State, s.Text = answer.ImportLocal, "served by local Pods, with no remote cluster on standby"
	}
	return s
}

const (
	// stateSettles hides the moment between the last Pod and the tunnel from Events.
	stateSettles = time.Second
	// faultSettles is longer than a new virtual IP takes.
	faultSettles = 4 * time.Second
)

// announcement tracks a value that gets an Event once it has settled.
type announcement struct {
	value, announced string
	since            time.Time
}

// settle records the current value, and reports whether it has lasted that long.
func (a *announcement) settle(value string, wait time.Duration) bool {
	if value != a.value {
		a.value, a.since = value, time.Now()
	}
	return time.Since(a.since) >= wait
}

// announce writes the Events for what has changed. A standby keeps its warnings until it leads.
func (c *Controller) announce(key discovery.Key, im *importer) {
	if c.events == nil {
		c.events = rate.NewLimiter(eventRate, eventBurst)
	}
	emit := func(a *announcement, eventType, reason, text string) {
		if a.announced == a.value || c.events.Tokens() < 1 {
			return
		}
		if c.Source.Event(key, eventType, reason, text) && c.events.Allow() || eventType == corev1.EventTypeNormal {
			a.announced = a.value
		}
	}
	state, was := im.status.State, answer.ImportState(im.state.announced)
	wait := stateSettles
	if was == "" {
		wait = faultSettles
	}
	value := string(state)
	if state == answer.ImportLocal && len(im.status.Clusters) == 0 {
		value += " without a standby"
	}
	switch settled := im.state.settle(value, wait); {
	case !settled, was == "" && im.problem != "" && state != answer.ImportRemote:
	case state == answer.ImportUnavailable:
		emit(&im.state, corev1.EventTypeWarning, "ImportUnavailable", im.status.Text)
	case state == answer.ImportRemote && im.hasSelector:
		emit(&im.state, corev1.EventTypeNormal, "FailedOver", "no local Pod is ready: "+im.status.Text)
	case was == answer.ImportRemote && im.hasSelector:
		emit(&im.state, corev1.EventTypeNormal, "FailedBack", im.status.Text)
	default:
		emit(&im.state, corev1.EventTypeNormal, "Imported", im.status.Text)
	}
	switch settled := im.fault.settle(im.problem, faultSettles); {
	case !settled:
	case im.problem != "":
		im.status.Problem = im.problem
		emit(&im.fault, corev1.EventTypeWarning, "ImportProblem", im.problem)
	default: // an outdated warning must not be the last Event
		emit(&im.fault, corev1.EventTypeNormal, "Imported", im.status.Text)
	}
}

// Statuses returns those of all importing Services, by name.
func (c *Controller) Statuses() (all []Status) {
	for _, im := range c.current() {
		if im.status.Name != "" {
			all = append(all, im.status)
		}
	}
	slices.SortFunc(all, func(x, y Status) int { return strings.Compare(x.Name, y.Name) })
	return all
}

var stateMetric = prometheus.NewDesc("isthmus_import_state",
	"1 for the current state of each Service that imports: local, shared, remote or unavailable.", []string{"name", "state"}, nil)

// Describe implements prometheus.Collector.
func (c *Controller) Describe(to chan<- *prometheus.Desc) { to <- stateMetric }

// Collect implements prometheus.Collector.
func (c *Controller) Collect(to chan<- prometheus.Metric) {
	for _, s := range c.Statuses() {
		to <- prometheus.MustNewConstMetric(stateMetric, prometheus.GaugeValue, 1, s.Name, string(s.State))
	}
}
