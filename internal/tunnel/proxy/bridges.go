package proxy

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

const (
	// exchangeIdle ends a flow that was only active during its first exchangeTime, such as a DNS lookup. Conntrack does the same.
	exchangeTime, exchangeIdle = 2 * time.Second, 30 * time.Second
	// recheckInterval is how soon a flow in use follows a server that has moved.
	recheckInterval = 2 * time.Second
	// evictShare is the part of all flows that is evicted at once, so that they need not be sorted for each new one.
	evictShare = 16
)

// set has open connections.
type set[T comparable] struct {
	mu  sync.Mutex
	all map[T]struct{}
}

func (s *set[T]) add(member T) (count int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[T]struct{}{}
	}
	s.all[member] = struct{}{}
	return len(s.all)
}

func (s *set[T]) remove(member T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.all, member)
}

func (s *set[T]) list() []T {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.all))
}

// bridgeSet has the open bridges of one kind.
type bridgeSet struct{ set[*bridge] }

// watch is what a set knows of a bridge.
type watch struct {
	incoming                   bool  // it serves a remote cluster
	seen                       int64 // chunks at the last look
	began, lastActive, checked time.Time
}

// track counts a bridge and applies the limits to it, until untrack is called. That also calls done.
func (t *Tunnel) track(r *bridge, direction string, done func(clean bool)) (untrack func(clean bool)) {
	r.done, r.closeDone = context.WithCancel(context.Background())
	r.sent, r.received = t.countersOf(direction, r.to, r.cluster)
	now := time.Now()
	r.watch = watch{incoming: direction == directionIn, began: now, lastActive: now, checked: now}
	from := t.id.Cluster
	if r.incoming {
		from = r.cluster
	}
	r.buffer = t.account.Buffer(t.ownerOf(from, r.to.Target), func() { r.reset(accesslog.Evicted) })
	if stream, ok := r.remote.(*link.Stream); ok {
		stream.ChargeTo(r.buffer)
	}
	set := &t.connections
	if r.to.UDP {
		set = t.flows[direction]
	}
	if set.add(r) > t.cfg.Limits.Flows && r.to.UDP {
		for _, victim := range set.evict(max(t.cfg.Limits.Flows/evictShare, 1), func(other *bridge) bool { return other != r }) {
			t.metrics.evicted.WithLabelValues("flows").Inc()
			victim.expire(accesslog.Evicted)
		}
	}
	ended := t.metrics.begin(direction, r.to.Service, r.cluster)
	return func(clean bool) {
		clean = clean || r.to.UDP // the peer ends a flow by a reset
		set.remove(r)
		r.buffer.Close()
		ended(clean)
		done(clean)
	}
}

// evict removes up to n of the candidates and returns them: the least recently used ones of the owners that have the most.
func (s *bridgeSet) evict(n int, candidate func(*bridge) bool) (victims []*bridge) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := range s.all {
		if candidate(r) {
			victims = append(victims, r)
		}
	}
	byOwner := account.Ranking(victims, func(r *bridge) (account.Owner, int) { return r.buffer.Owner, 1 })
	slices.SortFunc(victims, func(a, b *bridge) int {
		return cmp.Or(byOwner(a.buffer.Owner, b.buffer.Owner), a.lastActive.Compare(b.lastActive), cmp.Compare(a.chunks.Load(), b.chunks.Load()))
	})
	victims = victims[:min(len(victims), n)]
	for _, r := range victims {
		delete(s.all, r)
	}
	return victims
}

// inspect notes which bridges were active. It returns those that have been idle for too long, the flows whose destination is
// due for a check, and how many are stalled.
func (s *bridgeSet) inspect(limit time.Duration) (idle, due []*bridge, stalled int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	for r := range s.all {
		switch chunks := r.chunks.Load(); {
		case chunks != r.seen:
			r.seen, r.lastActive = chunks, now
			if r.isCurrent != nil && now.Sub(r.checked) >= recheckInterval {
				r.checked, due = now, append(due, r)
			}
		case now.Sub(r.lastActive) >= limit, r.to.UDP && r.lastActive.Sub(r.began) <= exchangeTime && now.Sub(r.lastActive) >= exchangeIdle:
			idle = append(idle, r)
			delete(s.all, r)
		case r.isStalled():
			stalled++
		}
	}
	return idle, due, stalled
}

// isStalled reports whether a receiver has not taken a chunk since the last inspection.
func (r *bridge) isStalled() bool { return r.sending.Load() > 0 && r.chunks.Load() == r.seen }

// Connection describes an open connection or flow of a local client.
type Connection struct {
	Target  Target
	Cluster string // that serves it
	Began   time.Time
	// DeniedElsewhere says that a cluster which was tried first has denied the client.
	DeniedElsewhere bool
	// Pinned says that a request rule has chosen the cluster.
	Pinned bool
}

// ResetWhere resets the connections and flows of local clients that match, and returns their number. Those of protocol 1 stay.
func (t *Tunnel) ResetWhere(match func(Connection) bool) (n int) {
	for _, set := range []*bridgeSet{&t.connections, t.flows[directionOut]} {
		for _, r := range set.list() {
			if !r.incoming && match(Connection{r.to.Target, r.cluster, r.began, r.deniedElsewhere, r.pinned}) {
				r.reset(accesslog.Rerouted)
				n++
			}
		}
	}
	return n
}

// maintain does the periodic work of the tunnel until it ends.
func (t *Tunnel) maintain() {
	tick := time.NewTicker(link.Heartbeat)
	defer tick.Stop()
	for {
		select {
		case <-t.ended.Done():
			return
		case <-tick.C:
		}
		t.links.Maintain()
		t.links.RetireAccepted(t.isRefused)
		t.outliers.forget()
		t.enforceAccess()
		t.maintainConnections()
		t.checkLiveness()
		t.recordOpen()
		for _, set := range t.flows {
			idle, due, _ := set.inspect(t.cfg.Limits.IdleUDP)
			for _, r := range idle {
				r.expire(accesslog.Idle)
			}
			for _, r := range slices.DeleteFunc(due, func(r *bridge) bool { return r.isCurrent() }) {
				r.expire(accesslog.Rerouted)
			}
		}
	}
}

func (t *Tunnel) maintainConnections() {
	idle, _, stalled := t.connections.inspect(t.cfg.Limits.Idle)
	if excess := stalled - t.cfg.Limits.Stalled; excess > 0 {
		if evicted := t.connections.evict(excess, (*bridge).isStalled); len(evicted) > 0 {
			t.log.Warn("connections reset: too many have stopped reading", "service", evicted[0].to.Service, "limit", t.cfg.Limits.Stalled)
			t.metrics.evicted.WithLabelValues("stalled").Add(float64(len(evicted)))
			for _, r := range evicted {
				r.reset(accesslog.Evicted)
			}
		}
	}
	for _, r := range idle {
		r.reset(accesslog.Idle)
	}
}
