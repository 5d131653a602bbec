package proxy

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// Ejection says when something is ejected for a port of a service.
type Ejection struct {
	Failures int           // in a row; 0: never
	Duration time.Duration // of the first ejection
}

// DefaultEjection returns Envoy's threshold, and a time that suits a cluster that is back soon.
func DefaultEjection() Ejection { return Ejection{Failures: 5, Duration: 10 * time.Second} }

// outliers gives package outlier its lock and its clock, and reports what it decides. An ejected cluster is only tried after the
// others, so the last one is never lost.
type outliers struct {
	settings func(Target) Ejection
	// onEject is called when an ejection begins or ends, and onChange when a cluster as a whole begins or ceases to fail. The lock is held.
	onEject  func(Attempt, outlier.Outcome, outlier.Change)
	onChange func(service, cluster string, isFailing bool)

	mu    sync.Mutex
	ports map[Target]*portHistory // without the client
}

type portHistory struct {
	outlier.Port
	// replies is set once any server has sent something. Before that, a connection without a reply says nothing: syslog has none.
	replies bool
	failing []string // the clusters for which onChange has last said so
}

func portOf(to Target) Target {
	to.Client = netip.AddrPort{}
	return to
}

// Attempt is a connection or request that tries a cluster. The zero value records nothing.
type Attempt struct {
	// Path is that of a request, for the log.
	Path string

	outliers *outliers
	port     Target
	attempt  outlier.Attempt
}

// BeginAttempt tells the outlier detection that a cluster is tried. Call End when the outcome is known.
func (t *Tunnel) BeginAttempt(to Target, cluster string, scope outlier.Scope) Attempt {
	o, port := &t.outliers, portOf(to)
	o.mu.Lock()
	defer o.mu.Unlock()
	return Attempt{outliers: o, port: port, attempt: o.historyOf(port).Begin(time.Now(), cluster, scope)}
}

func (o *outliers) historyOf(port Target) *portHistory {
	h := o.ports[port]
	if h == nil {
		h = &portHistory{}
		o.ports[port] = h
	}
	return h
}

// Reach adds the server that the attempt has got.
func (a *Attempt) Reach(server netip.AddrPort) {
	a.outliers.mu.Lock()
	defer a.outliers.mu.Unlock()
	a.attempt = a.outliers.historyOf(a.port).Reach(time.Now(), a.attempt, server)
}

// End records the outcome. A success is a reply.
func (a *Attempt) End(outcome outlier.Outcome) {
	a.decide(func(h *portHistory) outlier.Outcome {
		h.replies = h.replies || outcome.IsReply()
		return outcome
	})
}

// accepted records that a server has accepted a connection. That is a success if no reply is due, or none can be seen.
func (a *Attempt) accepted(seesReplies bool) {
	isDecided := false
	a.inspect(func(h *portHistory) { isDecided = !h.replies || !seesReplies })
	if isDecided {
		a.decide(func(*portHistory) outlier.Outcome { return outlier.Succeeded })
	}
}

// unanswered records a connection that has ended without a reply.
func (a *Attempt) unanswered(outcome outlier.Outcome) {
	a.decide(func(h *portHistory) outlier.Outcome {
		if !h.replies {
			return outlier.Unknown
		}
		return outcome
	})
}

func (a *Attempt) inspect(f func(*portHistory)) {
	if o := a.outliers; o != nil {
		o.mu.Lock()
		defer o.mu.Unlock()
		f(o.historyOf(a.port))
	}
}

// decide ends the attempt with an outcome that may depend on the port's history.
func (a *Attempt) decide(outcomeOf func(*portHistory) outlier.Outcome) {
	o := a.outliers
	if o == nil {
		return
	}
	settings := outlier.Settings(o.settings(a.port))
	a.inspect(func(h *portHistory) {
		outcome := outcomeOf(h)
		change, hasChanged := h.End(time.Now(), a.attempt, outcome, settings)
		if hasChanged {
			o.onEject(*a, outcome, change)
		}
		o.reportChanges(a.port, h)
	})
}

func (o *outliers) reportChanges(port Target, h *portHistory) {
	var failing []string
	for cluster := range h.Failing {
		failing = append(failing, cluster)
		if !slices.Contains(h.failing, cluster) {
			o.onChange(port.Service, cluster, true)
		}
	}
	for _, cluster := range h.failing {
		if !slices.Contains(failing, cluster) {
			o.onChange(port.Service, cluster, false)
		}
	}
	h.failing = failing
}

// IsEjected reports whether an attempt should try a cluster last, or with a server in its scope, prefer that cluster's other servers.
func (t *Tunnel) IsEjected(to Target, cluster string, scope outlier.Scope) bool {
	return t.outliers.obstacle(to, cluster, scope) != serving.None
}

// obstacle returns why a cluster is ejected for an attempt, or serving.None.
func (o *outliers) obstacle(to Target, cluster string, scope outlier.Scope) serving.Obstacle {
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.ports[portOf(to)]
	if h == nil || !h.Avoids(time.Now(), cluster, scope) {
		return serving.None
	}
	for name, report := range h.Failing {
		if name == cluster && report.Refuses {
			return serving.Refusing
		}
	}
	return serving.Failing
}

// isOutage reports whether a refusal by all servers means more than one failed connection: the port has replied before, so its
// server has stopped, or its clusters have failed often enough to be ejected.
func (o *outliers) isOutage(to Target) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.ports[portOf(to)]
	return h != nil && (h.replies || len(h.failing) > 0)
}

// Outlier is a cluster that is ejected for a port.
type Outlier struct {
	Target  Target
	Cluster string
	Refuses bool // its servers accept no connection, as opposed to failing afterwards
}

// Outliers returns those whose last failure is recent, and those that are still ejected while their port has clients.
func (t *Tunnel) Outliers(within time.Duration) (all []Outlier) {
	t.outliers.mu.Lock()
	defer t.outliers.mu.Unlock()
	for port, h := range t.outliers.ports {
		anyFails := false
		for _, r := range h.Failing {
			anyFails = anyFails || time.Since(r.FailedAt) < within
		}
		for cluster, r := range h.Failing {
			isRecent := time.Since(r.FailedAt) < within
			isAvoided := time.Now().Before(r.Until) && time.Since(h.UsedAt()) < within
			// While one cluster keeps failing, so do the others that were ejected: only their trials get requests.
			awaitsTrial := anyFails && time.Since(r.Until) < within
			if isRecent || isAvoided || awaitsTrial {
				all = append(all, Outlier{port, cluster, r.Refuses})
			}
		}
	}
	return all
}

// ForgetCluster drops the ejections and results of a cluster that is gone, so that a successor does not inherit them, and replaces the
// links dialled through it. Any member can cause a call, so accepted links stay: they may pass through another relay.
func (t *Tunnel) ForgetCluster(cluster string) {
	t.links.RetireDialledVia(cluster)

	t.outliers.mu.Lock()
	defer t.outliers.mu.Unlock()
	for port, h := range t.outliers.ports {
		h.ForgetCluster(cluster)
		t.outliers.reportChanges(port, h)
	}
}

// forget drops the history of ports and clusters that are no longer used.
func (o *outliers) forget() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for port, h := range o.ports {
		isUnused := h.Forget(time.Now())
		o.reportChanges(port, h)
		if isUnused {
			delete(o.ports, port)
		}
	}
}
