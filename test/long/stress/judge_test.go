package stress

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// failover is how long the tunnels may take to notice a fault, or its end.
	failover = 7 * time.Second
	// settling is the time after the last fault by which everything must work again.
	settling = 10 * time.Second
	// deadAfter is when a connection to a dead cluster must be reset, if its client has somewhere else to go.
	deadAfter = 15 * time.Second
	// maxLinks bounds the links of a client's tunnel: to each of two clusters 8 active ones, and 8 old ones for each fault.
	maxLinks = 2 * 8
)

// judge collects the violations of a run.
type judge struct {
	start  time.Time
	lastID atomic.Uint32

	mu         sync.Mutex
	seen       map[uint32]bool
	revokedID  uint32            // the first connection after south's revocation; 0: none
	violations map[string]string // the first of each invariant
	verified   int               // connections that had to succeed
}

func newJudge() *judge {
	return &judge{start: time.Now(), seen: map[uint32]bool{}, violations: map[string]string{}}
}

func (j *judge) now() time.Duration { return time.Since(j.start) }
func (j *judge) newID() uint32      { return j.lastID.Add(1) }

func (j *judge) violated(invariant, format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.violations[invariant] == "" {
		j.violations[invariant] = fmt.Sprintf("at %s: ", j.now()) + fmt.Sprintf(format, args...)
	}
}

func (j *judge) noteRevocation() {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.revokedID == 0 {
		j.revokedID = j.newID()
	}
}

// delivered checks a connection that has reached a server.
func (j *judge) delivered(h header, at service) {
	j.mu.Lock()
	twice, revoked := j.seen[h.ID], h.FromSouth && j.revokedID != 0 && h.ID > j.revokedID
	j.seen[h.ID] = true
	j.mu.Unlock()
	switch {
	case twice:
		j.violated("integrity", "connection %d was delivered twice", h.ID)
	case int(h.Service) != serviceIndex(at.name):
		j.violated("integrity", "connection %d has reached the wrong service, %s", h.ID, at.name)
	case revoked:
		j.violated("access", "connection %d of a revoked cluster has reached %s", h.ID, at.name)
	}
}

// bound returns how long a small request that begins at a time may take.
func (s *schedule) bound(began time.Duration) time.Duration {
	bound := time.Second + 40*s.delay // a new link through the relay takes ten round trips, and a dial may be lost
	for _, f := range s.faults {
		if f.at > began+time.Minute || f.end()+failover < began {
			continue
		}
		switch f.kind {
		case latency:
			bound += failover + 40*f.delay
		case narrow:
			bound += 4 * time.Second
		case partition, freeze, kill, restart:
			bound += failover
		default:
		}
	}
	return bound
}

// isOnPath reports whether a fault is on the path to a cluster.
func (e event) isOnPath(to string) bool { return e.cluster == to || e.cluster == hub && to == north }

// excuses reports whether a fault may break a connection to a cluster that was open between two times. An outage only excuses those
// that it has caught, unless they had nowhere else to go. Then an open one survives.
func (e event) excuses(to string, began, ended time.Duration, hasAlternative, survives bool) bool {
	if !e.isOnPath(to) || ended < e.at {
		return false
	}
	switch e.kind {
	case freeze, partition:
		if hasAlternative {
			return began < e.at+failover
		}
		return began < e.end()+failover && !(survives && e.isOutage())
	case kill:
		return began < e.at+time.Second
	case restart: // the grace period ends. A link that a second fault has kept from hearing of it is only replaced by its age
		return (began < e.at+handover+2*time.Second || e.cluster == hub && !hasAlternative) && ended >= e.at+handover+grace
	default:
		return false
	}
}

// isOutage reports whether a fault takes a whole cluster away.
func (e event) isOutage() bool { return e.kind == partition || e.kind == freeze && e.cluster != east }

// hasAlternative reports whether a service has a path that a fault leaves, and no other fault touches.
func (s *schedule) hasAlternative(to service, e event) bool {
	disturbed := slices.ContainsFunc(s.faults, func(f event) bool { return f != e && f.kind != rotation && f.kind != revocation })
	return !disturbed && (!e.isOutage() || slices.ContainsFunc(to.clusters, func(c string) bool { return !e.isOnPath(c) }))
}

// expect checks the result of a well-behaved client's connection. Faults may excuse a failure, and other clients never do.
func (w *world) expect(err error, c client, began time.Duration, servedBy string) {
	candidates, survives := c.service.clusters, servedBy != "" && len(c.service.clusters) == 1 && len(w.faults) == 1
	if servedBy != "" {
		candidates = []string{servedBy}
	}
	for _, f := range w.faults {
		if f.kind == revocation && c.cluster == f.cluster && w.now() >= f.at ||
			slices.ContainsFunc(candidates, func(to string) bool { return f.excuses(to, began, w.now(), w.hasAlternative(c.service, f), survives) }) {
			return
		}
	}
	if err != nil {
		invariant := "isolation"
		if began >= length+settling {
			invariant = "recovery"
		}
		w.violated(invariant, "a connection from %s to %s that began at %s has failed: %v", c.cluster, c.service.name, began, err)
	}
	w.judge.mu.Lock()
	defer w.judge.mu.Unlock()
	w.verified++
}

// checkLiveness checks when an open connection has ended. During an outage it must be reset if it has an alternative.
func (w *world) checkLiveness(c client, began time.Duration, servedBy string) {
	for _, f := range w.faults {
		if f.isOutage() && f.isOnPath(servedBy) && w.hasAlternative(c.service, f) && began < f.at && f.length > deadAfter && w.now() > f.at+deadAfter {
			w.violated("liveness", "a connection to %s in %s was still open %s after its %s", c.service.name, servedBy, deadAfter, f.kind)
		}
	}
}

// checkBounds checks what the tunnels hold now.
func (w *world) checkBounds() {
	for _, cluster := range []string{west, south} {
		if links, _ := w.replica(cluster, 0).host.Open(); links > maxLinks*(1+len(w.faults)) {
			w.violated("bounds", "%s has %d links", cluster, links)
		}
		if buffered := w.replica(cluster, 0).gauge("isthmus_tunnel_buffered_bytes"); buffered > w.limits.Memory {
			w.violated("bounds", "%s buffers %d bytes", cluster, buffered)
		}
	}
}

// checkLeaks checks what the tunnels hold after all clients have gone.
func (w *world) checkLeaks() {
	for _, r := range w.all {
		_, sockets := r.host.Open()
		if open, buffered := r.gauge("isthmus_tunnel_calls"), r.gauge("isthmus_tunnel_buffered_bytes"); sockets > 0 || open > 0 || buffered != 0 {
			w.violated("leak", "a tunnel of %s has %d sockets, and counts %d connections and %d bytes", r.cluster, sockets, open, buffered)
		}
	}
}
