package proxy

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/serving"
)

// Ejection says when a cluster is ejected for a port of a service.
type Ejection struct {
	Failures int           // connections in a row; 0: never
	Duration time.Duration // of the first ejection
}

// DefaultEjection returns Envoy's threshold, and a time that suits a cluster that is back soon.
func DefaultEjection() Ejection { return Ejection{Failures: 5, Duration: 10 * time.Second} }

const (
	// maxEjection caps an ejection, which doubles with each failed trial.
	maxEjection = 5 * time.Minute
	// outlierMemory is how long the history of an unused port is kept.
	outlierMemory = 2 * maxEjection
)

// outliers knows which clusters keep failing for which service port. An ejected cluster is only tried after the others, so
// the last one is never lost. A nil one records nothing.
type outliers struct {
	onChange func(service, cluster string, ejected bool) // called with the lock held
	settings func(Target) Ejection

	mu    sync.Mutex
	ports map[Target]*portHistory // without the client
}

type portHistory struct {
	// replies is set once any server has sent something. Before that, a connection without a reply says nothing: syslog has none.
	replies  bool
	clusters map[string]*outlier // those whose last connection failed
	lastUsed time.Time
}

type outlier struct {
	failures int // in a row
	failedAt time.Time
	refuses  bool          // the last failure was to connect
	ejection time.Duration // zero: not ejected
	until    time.Time
	onTrial  bool // the ejection is over, and a connection tries the cluster
}

// outcome is what a connection has shown about a cluster.
type outcome int

const (
	connectFailed outcome = iota
	connected             // a server has accepted it
	replied               // and has sent something
	acceptedV1            // by protocol 1, which does not report replies
	unanswered            // it ended without a reply, although one was due
	requestFailed         // with a 5xx, or without a response
)

func portOf(to Target) Target {
	return Target{Service: to.Service, Member: to.Member, Cluster: to.Cluster, Port: to.Port, UDP: to.UDP, WithLocal: to.WithLocal}
}

// obstacle returns why a cluster is ejected, or serving.None.
func (o *outliers) obstacle(to Target, cluster string) serving.Obstacle {
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.ports[portOf(to)]
	switch {
	case h == nil || h.clusters[cluster] == nil || !time.Now().Before(h.clusters[cluster].until):
		return serving.None
	case h.clusters[cluster].refuses:
		return serving.Refusing
	}
	return serving.Failing
}

// isOutage reports whether a refusal by all servers means more than one failed connection: the port has replied before, so its
// server has stopped, or its clusters have failed often enough to be ejected.
func (o *outliers) isOutage(to Target) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.ports[portOf(to)]
	return h != nil && (h.replies || slices.ContainsFunc(slices.Collect(maps.Values(h.clusters)), func(c *outlier) bool { return c.ejection > 0 }))
}

// attempt notes that a connection tries a cluster. If its ejection is over, this is the trial, and the others stay away.
// noVerdict makes the next connection the trial, because this one has said nothing about the servers.
func (o *outliers) attempt(to Target, cluster string) (noVerdict func()) {
	if o == nil {
		return func() {}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if h := o.ports[portOf(to)]; h != nil {
		if c := h.clusters[cluster]; c != nil && c.ejection > 0 && !time.Now().Before(c.until) {
			until := time.Now().Add(c.ejection)
			c.until, c.onTrial = until, true
			return func() {
				o.mu.Lock()
				defer o.mu.Unlock()
				if c.onTrial && c.until == until {
					c.until = time.Now()
				}
			}
		}
	}
	return func() {}
}

func (o *outliers) record(to Target, cluster string, what outcome) {
	if o == nil {
		return
	}
	settings := o.settings(to)
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.ports[portOf(to)]
	if h == nil {
		h = &portHistory{clusters: map[string]*outlier{}}
		o.ports[portOf(to)] = h
	}
	h.lastUsed, h.replies = time.Now(), h.replies || what == replied
	c := h.clusters[cluster]
	switch {
	case settings.Failures == 0, what == replied, what == acceptedV1, what == connected && !h.replies:
		if c != nil && c.ejection > 0 {
			o.onChange(to.Service, cluster, false)
		}
		delete(h.clusters, cluster)
	case what == connectFailed, what == requestFailed, what == unanswered && h.replies:
		if c == nil {
			c = &outlier{}
			h.clusters[cluster] = c
		}
		c.failedAt, c.refuses = time.Now(), what == connectFailed
		if c.failures++; c.failures >= settings.Failures && c.ejection == 0 {
			c.ejection, c.until = settings.Duration, time.Now().Add(settings.Duration)
			o.onChange(to.Service, cluster, true)
		} else if c.onTrial {
			c.ejection = max(c.ejection, min(2*c.ejection, maxEjection))
			c.until, c.onTrial = time.Now().Add(c.ejection), false
		}
	}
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
		isRecent := func(c *outlier) bool { return c.ejection > 0 && time.Since(c.failedAt) < within }
		fails := slices.ContainsFunc(slices.Collect(maps.Values(h.clusters)), isRecent)
		for cluster, c := range h.clusters {
			isAvoided := time.Now().Before(c.until) && time.Since(h.lastUsed) < within
			// While one cluster keeps failing, so do the others that were ejected: only their trials get requests.
			awaitsTrial := fails && time.Since(c.until) < within
			if isRecent(c) || isAvoided || awaitsTrial {
				all = append(all, Outlier{port, cluster, c.refuses})
			}
		}
	}
	return all
}

// forget drops the history of ports and clusters that are no longer used.
func (o *outliers) forget() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for port, h := range o.ports {
		unused := time.Since(h.lastUsed) > outlierMemory
		for cluster, c := range h.clusters {
			if c.ejection > 0 && (unused || time.Since(c.until) > outlierMemory) {
				o.onChange(port.Service, cluster, false)
				delete(h.clusters, cluster)
			}
		}
		if unused {
			delete(o.ports, port)
		}
	}
}
