package link

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
)

const (
	// spreadLinks is reached when connections overlap. It spreads them over the cluster's tunnel Pods.
	spreadLinks = 4
	// maxLinks is reached when the others are busy. With packet loss, sharing a link with a bulk transfer triples the latency.
	maxLinks = 8
	// A link is busy if it moves bulkRate bytes in a heartbeat, or less with a backlog: minTurn with busyDelay in its queues.
	bulkRate, busyDelay = 64 << 10, 50 * time.Millisecond
	// linkAge is when a link is replaced, so that new tunnel Pods get load. Up to half of it is added at random.
	linkAge = 10 * time.Minute
	// relayedLinkAge replaces it through a relay, in case that does not announce when its Pod ends, which takes five minutes.
	relayedLinkAge = 2 * time.Minute
	// maxDraining stops that replacement while long connections hold so many old links: a NAT may have only 64 ports.
	maxDraining = 8
	// WarmTime is how long a link is kept after the last connection to its cluster, and spareTime the further ones.
	WarmTime, spareTime = time.Hour, time.Minute
	// redialAfter is the pause after a failed dial, and reprobeAfter after one that found protocol 1.
	redialAfter, reprobeAfter = 200 * time.Millisecond, time.Minute
)

// Pool has the shared links to one remote cluster.
type Pool struct {
	set     *Set
	created time.Time

	mu          sync.Mutex
	incarnation discovery.Incarnation // keeps the links, dials and failures from a successor
	addrs       []Peer                // as the Router named them last
	lastUsed    time.Time             // zero while the cluster was only a standby, which needs no links
	lastSeen    time.Time             // of any link, as of its last heartbeat
	links       []*pooled
	setup       time.Duration // of the last link
	dialing     bool
	outcome     chan struct{} // closed when the current dial ends or is late; nil: it is, or none runs
	failure     error         // of the last dial
	failedAt    time.Time     // when that dial began
	nextDial    time.Time
	closed      bool // it was unused or its cluster was replaced, and the tunnel has forgotten it
}

// pooled is a link of a pool. The pool's lock guards its fields.
type pooled struct {
	*session
	state       linkState
	streams     int
	busy        int64 // bytes in the last heartbeat; 0 unless it is busy
	lastActive  time.Time
	steadySince time.Time // when it was last overdue
	retire      time.Time
	added       time.Time // never changes
}

type linkState int

const (
	linkActive   linkState = iota
	linkDraining           // it takes no new streams
	linkClosing            // its last stream has ended, and the peer was asked to close it
)

// PoolOf returns the pool for some addresses of one cluster.
func (set *Set) PoolOf(addrs []Peer) *Pool {
	cluster, incarnation := addrs[0].Cluster, addrs[0].Incarnation
	pools, _ := set.pools.Load(cluster)
	p := findPool(pools, incarnation)
	if p == nil {
		set.pools.Compute(cluster, func(pools []*Pool, _ bool) (_ []*Pool, remove bool) {
			p = findPool(pools, incarnation)
			if p != nil {
				return pools, false
			}
			p = &Pool{set: set, created: time.Now(), incarnation: incarnation}
			return append(slices.Clone(pools), p), false
		})
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.addrs = addrs
	return p
}

// currentPool returns the pool of the cluster that has a name now, or nil.
func (set *Set) currentPool(cluster string) *Pool {
	pools, _ := set.pools.Load(cluster)
	return findPool(pools, set.IncarnationOf(cluster))
}

// findPool returns the pool that serves an incarnation, or nil.
func findPool(pools []*Pool, incarnation discovery.Incarnation) *Pool {
	for _, p := range pools {
		if p.adopt(incarnation) {
			return p
		}
	}
	return nil
}

// adopt reports whether an incarnation may be the pool's. If so, the pool keeps the instance that an upgrade has added, to notice
// a later replacement.
func (p *Pool) adopt(incarnation discovery.Incarnation) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	isGone := incarnation.UID == "" && p.incarnation.UID != ""
	if isGone || p.incarnation.Contradicts(incarnation) {
		return false
	}

	if p.incarnation.Instance == "" {
		p.incarnation = incarnation
	}
	return true
}

// LastSeen returns when something last arrived on a shared link to a cluster: every few seconds while one works. It is zero if the
// cluster has not been used lately.
func (set *Set) LastSeen(cluster string) time.Time {
	p := set.currentPool(cluster)
	if p == nil {
		return time.Time{}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lastSeen
}

// IsDown is [Pool.IsDown] for a cluster that may have no pool.
func (set *Set) IsDown(cluster string) bool {
	p := set.currentPool(cluster)
	return p != nil && p.IsDown()
}

// DownFor returns the clusters that are down, and have not been seen for some time. Those that are no longer dialled are left out.
func (set *Set) DownFor(atLeast time.Duration) (clusters []string) {
	for cluster := range set.pools.Range {
		p := set.currentPool(cluster)
		if p == nil {
			continue
		}

		p.mu.Lock()
		isSilent := min(time.Since(p.lastSeen), time.Since(p.created)) >= atLeast
		isDialled := time.Since(p.lastUsed) < WarmTime
		p.mu.Unlock()
		if isSilent && isDialled && p.IsDown() {
			clusters = append(clusters, cluster)
		}
	}
	return clusters
}

// Maintain replaces the links that are gone, and forgets unused pools and those of replaced clusters. Call it every Heartbeat.
func (set *Set) Maintain() {
	for cluster, pools := range set.pools.Range {
		current := set.currentPool(cluster)
		for _, p := range pools {
			if !p.maintain(p != current) {
				set.removePool(cluster, p)
			}
		}
	}
}

func (set *Set) removePool(cluster string, p *Pool) {
	set.pools.Compute(cluster, func(pools []*Pool, _ bool) (_ []*Pool, remove bool) {
		pools = slices.DeleteFunc(slices.Clone(pools), func(other *Pool) bool { return other == p })
		return pools, len(pools) == 0
	})
}

// IsDown reports whether the cluster has no working link, and did not answer lately. Dials in the background end that.
func (p *Pool) IsDown() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.best() != nil || errors.Is(p.failure, ErrProtocol1) {
		return false
	}
	return p.failure != nil || slices.ContainsFunc(p.links, func(l *pooled) bool { return l.state == linkActive && l.isOverdue(unusableAfter) })
}

// Reaches reports whether a link has got something within a time, and has been answering steadily for another one. A cluster that has
// answered in protocol 1 counts too. It dials if there is no link.
func (p *Pool) Reaches(within, steady time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastUsed = time.Now()
	p.grow()
	return errors.Is(p.failure, ErrProtocol1) || p.count(func(l *pooled) bool {
		return l.isUsable() && l.silence() < within && time.Since(l.steadySince) >= steady
	}) > 0
}

// acquire returns the best link for a connection that arrived at a time, and dials if there is none. Call release afterwards.
func (p *Pool) acquire(ctx context.Context, arrived time.Time) (*pooled, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastUsed = time.Now()
	for waited := false; ; {
		switch l := p.best(); {
		case l != nil:
			if l.streams++; l.streams > 1 && p.usable() < spreadLinks {
				p.dialSpare()
			}
			l.lastActive = p.lastUsed
			return l, nil
		case errors.Is(p.failure, ErrProtocol1):
			p.dialSpare()
			return nil, p.failure
		case p.failure != nil && (waited || p.outcome == nil && (p.dialing || time.Now().Before(p.nextDial))):
			if p.failedAt.Before(arrived) { // its cause may be gone
				return nil, ErrDown
			}
			return nil, p.failure
		}
		waited = p.await(ctx) || waited
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
}

// await releases the lock until a dial has ended or is late, which it reports. If links are only late with a reply, it returns early
// to let the caller look at them again. Meanwhile no byte of the client has left, so the connection can still go to another cluster.
func (p *Pool) await(ctx context.Context) (dialed bool) {
	if p.usable() < maxLinks {
		p.dial()
	}
	outcome, recheck := p.outcome, (<-chan time.Time)(nil)
	if len(p.links) > 0 || outcome == nil {
		recheck = time.After(lateAfter / 4)
	}
	p.mu.Unlock()
	defer p.mu.Lock()
	select {
	case <-outcome:
		return true
	case <-recheck:
	case <-ctx.Done():
	}
	return false
}

func (p *Pool) release(l *pooled) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l.streams--
	p.closeIfDrained(l)
}

// drain stops new streams on a link.
func (p *Pool) drain(l *pooled) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l.state = max(l.state, linkDraining)
	p.closeIfDrained(l)
}

// closeIfDrained leaves the closing to the peer: only that end knows when our last bytes have arrived.
func (p *Pool) closeIfDrained(l *pooled) {
	l.draining.Store(l.state != linkActive)
	if l.state == linkDraining && l.streams == 0 {
		l.state = linkClosing
		p.set.Spawn(func() { l.sendDrain(p.set.Ended) })
	}
}

func (l *pooled) isUsable() bool {
	return l.state == linkActive && !l.isOverdue(unusableAfter) && !l.IsStale() && !l.mux.IsClosed()
}

func (p *Pool) usable() int { return p.count((*pooled).isUsable) }

func (p *Pool) count(match func(*pooled) bool) (n int) {
	for _, l := range p.links {
		if match(l) {
			n++
		}
	}
	return n
}

// best returns the usable link with the fewest streams among those that are not busy, or else the slowest. It skips links whose
// reply is late.
func (p *Pool) best() (best *pooled) {
	load := func(l *pooled) int64 { return l.busy<<20 + int64(l.streams) }
	for _, l := range p.links {
		if l.isUsable() && !l.isOverdue(lateAfter) && (best == nil || load(l) < load(best)) {
			best = l
		}
	}
	return best
}

// isSpare reports whether a link is ready for a new connection, and for some time to come.
func (l *pooled) isSpare() bool { return l.isUsable() && l.busy == 0 && time.Now().Before(l.retire) }

// mayRotate reports whether an old link may be replaced.
func (p *Pool) mayRotate() bool { return len(p.links)-p.usable() < maxDraining }

// grow dials another link if the next connection would have to wait for one, or get a busy or old one.
func (p *Pool) grow() {
	hasSpare := p.count(func(l *pooled) bool { return l.isSpare() || l.isUsable() && l.busy == 0 && !p.mayRotate() }) > 0
	if !hasSpare && p.usable() < maxLinks && time.Since(p.lastUsed) <= WarmTime {
		p.dialSpare()
	}
}

// dialSpare dials a link that no connection waits for.
func (p *Pool) dialSpare() {
	if !p.closed && p.set.Leaving.Err() == nil && !time.Now().Before(p.nextDial) {
		p.dial()
	}
}

// dial starts a dial unless one runs.
func (p *Pool) dial() {
	if p.dialing {
		return
	}
	began, setup, outcome := time.Now(), p.setup, make(chan struct{})
	p.dialing, p.outcome = true, outcome
	if !p.set.Spawn(func() {
		defer time.AfterFunc(dialTimeout(setup), func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			if p.outcome == outcome {
				p.conclude(ErrDown, began)
			}
		}).Stop()
		s, setup, err := p.set.dialSession(p.addresses, setup)
		p.add(s, setup, err, began)
	}) {
		p.dialing = false
		p.conclude(ErrLeaving, began)
	}
}

func (p *Pool) addresses() []Peer {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.addrs
}

// conclude wakes the connections that wait for a dial.
func (p *Pool) conclude(err error, began time.Time) {
	if p.outcome != nil {
		close(p.outcome)
	}
	p.outcome, p.failure, p.failedAt = nil, err, began
}

// add takes the result of a dial.
func (p *Pool) add(s *session, setup time.Duration, err error, began time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dialing = false
	switch p.conclude(err, began); {
	case errors.Is(err, ErrProtocol1):
		p.nextDial = time.Now().Add(reprobeAfter)
	case err != nil:
		p.nextDial = time.Now().Add(redialAfter)
	default:
		age := linkAge
		if s.relayed {
			age = relayedLinkAge
		}
		now := time.Now()
		l := &pooled{session: s, added: now, lastActive: now, steadySince: now, retire: now.Add(age + rand.N(age/2))}
		p.links, p.setup = append(p.links, l), setup
		if !p.set.Spawn(func() { p.run(l) }) {
			go l.shutDown()
		}
	}
}

// run looks after a link until it is closed.
func (p *Pool) run(l *pooled) {
	p.set.Spawn(func() { p.acceptDrain(l) })
	defer context.AfterFunc(p.set.Leaving, func() { p.drain(l) })()
	var carried int // streams at the last heartbeat: they end before the link does
	l.supervise(func(moved int64) (ping bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		carried = l.streams
		p.inspect(l, moved)
		return time.Since(l.lastActive) < idleAfter || l.silence() >= idleHeartbeat-Heartbeat/2 && l.unanswered() == 0
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.links = slices.DeleteFunc(p.links, func(other *pooled) bool { return other == l })
	if carried = max(carried, l.streams); carried > 0 && l.state != linkClosing && p.set.Ended.Err() == nil {
		p.set.Log.Warn(linkLost,
			"cluster", l.Peer.Cluster, "address", l.Peer.Addr, "connections", carried, "age", l.now().Round(time.Second).String())
	}
}

// inspect updates a link's state at each heartbeat.
func (p *Pool) inspect(l *pooled, moved int64) {
	now := time.Now()
	if at := now.Add(-l.silence()); at.After(p.lastSeen) {
		p.lastSeen = at
	}
	if moved > 0 {
		l.lastActive = now
	}
	if l.isOverdue(unusableAfter) {
		l.steadySince = now
	}
	if l.isUsable() && l.silence() < now.Sub(p.failedAt) && !p.dialing && !errors.Is(p.failure, ErrProtocol1) {
		p.failure = nil // only a spare link has failed
	}
	if rtt := time.Duration(l.minRTT.Load()); rtt > 0 { // the last dial may have waited for a frozen replica, or for an outage to end
		p.setup = min(p.setup, maxSetupTrips*rtt+time.Second)
	}
	if l.busy = 0; moved >= bulkRate || moved >= minTurn && l.queueDelay() > busyDelay {
		l.busy = moved
	}
	hasSuccessor := p.count(func(other *pooled) bool { return other != l && other.isSpare() }) > 0 || now.Sub(p.lastUsed) > WarmTime
	old := now.After(l.retire) && p.mayRotate() && (hasSuccessor || p.usable() >= maxLinks)
	unused := l.streams == 0 && now.Sub(l.lastActive) > spareTime && hasSuccessor
	if old || unused || l.IsStale() || p.closed || p.set.Leaving.Err() != nil {
		l.state = max(l.state, linkDraining)
		p.closeIfDrained(l)
	}
	if l.state == linkClosing && l.isOverdue(FailoverTimeout) && p.set.Leaving.Err() != nil {
		_ = l.Close() // a process that ends does not wait for a dead peer
	}
}

// acceptDrain handles the streams that the accepting end opens. Only one that drains the link is expected.
func (p *Pool) acceptDrain(l *pooled) {
	for {
		stream, err := l.accept()
		if err != nil {
			return
		}
		_ = stream.raw.SetReadDeadline(time.Now().Add(FailoverTimeout))
		if r, err := readMessage(stream, ParseRequest); err == nil && r.Drain {
			p.drain(l)
		}
		stream.Abort()
	}
}

// maintain replaces the links that are gone. It returns false when the pool is no longer needed.
func (p *Pool) maintain(isReplaced bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	isUnused := min(time.Since(p.created), time.Since(p.lastUsed)) > WarmTime && len(p.links) == 0 && !p.dialing
	p.closed = isUnused || isReplaced
	if !errors.Is(p.failure, ErrProtocol1) { // its next connection finds out whether the cluster was upgraded
		p.grow()
	}
	return !p.closed
}
