package link

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-yamux/v5"

	"github.com/isthmus-dns/isthmus/internal/dial"
)

const (
	// minLinks spreads the streams to a cluster over its tunnel Pods.
	minLinks = 4
	// maxLinks is reached when the others carry bulk transfers. With packet loss, sharing a link with one triples the latency.
	maxLinks = 8
	// bulkRate is in bytes per heartbeat. TCP still moves several times that over 50 ms with 1 % loss.
	bulkRate = 64 << 10
	// linkAge is when a link is replaced, so that new tunnel Pods get load. Up to half of it is added at random.
	linkAge = 10 * time.Minute
	// relayedLinkAge replaces it through a relay, whose Pods cannot ask for a drain. They end after five minutes.
	relayedLinkAge = 2 * time.Minute
	// maxDraining stops that replacement while long connections hold so many old links: a NAT may have only 64 ports.
	maxDraining = 8
	// WarmTime is how long links are kept after the last connection to their cluster.
	WarmTime = time.Hour
	// dialStagger is the delay between the addresses of a cluster (RFC 8305 section 5).
	dialStagger = 250 * time.Millisecond
	// redialAfter is the pause after a failed dial, and reprobeAfter after one that found protocol 1.
	redialAfter, reprobeAfter = 200 * time.Millisecond, time.Minute
)

// Pool has the shared links to one remote cluster.
type Pool struct {
	set     *Set
	created time.Time

	mu       sync.Mutex
	addrs    []Peer    // as the Router named them last
	lastUsed time.Time // zero while the cluster was only a standby, which needs no links
	lastSeen time.Time // of any link, as of its last heartbeat
	links    []*pooled
	dialing  chan struct{} // closed when the current dial ends; nil: none runs
	failure  error         // of the last dial
	failedAt time.Time     // when that dial began
	nextDial time.Time
	closed   bool // it was unused, and the tunnel has forgotten it
}

// pooled is a link of a pool. The pool's lock guards its fields.
type pooled struct {
	*session
	state   linkState
	streams int
	rate    int64 // bytes in the last heartbeat
	retire  time.Time
}

type linkState int

const (
	linkActive   linkState = iota
	linkDraining           // it takes no new streams
	linkClosing            // its last stream has ended, and the peer was asked to close it
)

// PoolOf returns the pool for some addresses of one cluster.
func (set *Set) PoolOf(addrs []Peer) *Pool {
	p, _ := set.pools.LoadOrCompute(addrs[0].Cluster, func() *Pool { return &Pool{set: set, created: time.Now()} })
	p.mu.Lock()
	defer p.mu.Unlock()
	p.addrs = addrs
	return p
}

// LastSeen returns when something last arrived on a shared link to a cluster: every second while one works. It is zero if the
// cluster has not been used lately.
func (set *Set) LastSeen(cluster string) time.Time {
	p, ok := set.pools.Load(cluster)
	if !ok {
		return time.Time{}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lastSeen
}

// Maintain replaces the links that are gone, and forgets unused pools. Call it every Heartbeat.
func (set *Set) Maintain() {
	for cluster, p := range set.pools.Range {
		if !p.maintain() {
			set.pools.Delete(cluster)
		}
	}
}

// IsDown reports whether the cluster has no working link, and did not answer lately. Dials in the background end that.
func (p *Pool) IsDown() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.best() != nil || errors.Is(p.failure, ErrProtocol1) {
		return false
	}
	return p.failure != nil || slices.ContainsFunc(p.links, func(l *pooled) bool { return l.state == linkActive && l.silence() > overdueAfter })
}

// acquire returns the best link for a connection that arrived at a time, and dials if there is none. Call release afterwards.
func (p *Pool) acquire(ctx context.Context, arrived time.Time) (*pooled, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastUsed = time.Now()
	for waited := false; ; {
		l := p.best()
		switch {
		case l != nil && (l.rate < bulkRate || waited || p.usable() >= maxLinks || p.failure != nil):
			l.streams++
			p.grow()
			return l, nil
		case errors.Is(p.failure, ErrProtocol1):
			p.grow()
			return nil, p.failure
		case p.failure != nil && (waited || p.dialing == nil && time.Now().Before(p.nextDial)):
			if p.failedAt.Before(arrived) { // its cause may be gone
				return nil, ErrDown
			}
			return nil, p.failure
		}
		waited = p.await(ctx, l == nil && p.usable() > 0) || waited
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
}

// await releases the lock until a dial has ended, which it reports. If links are only late with a reply, it returns early to let
// the caller look at them again. Meanwhile no byte of the client has left, so the connection can still go to another cluster.
func (p *Pool) await(ctx context.Context, linksAreLate bool) (dialed bool) {
	var dialing <-chan struct{}
	var recheck <-chan time.Time
	if p.usable() < maxLinks {
		dialing = p.dial()
	}
	if linksAreLate || dialing == nil {
		recheck = time.After(replyMargin / 4)
	}
	p.mu.Unlock()
	defer p.mu.Lock()
	select {
	case <-dialing:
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
	if l.state == linkDraining && l.streams == 0 {
		l.state = linkClosing
		p.set.Spawn(func() { l.sendDrain(p.set.Ended) })
	}
}

func (l *pooled) isUsable() bool {
	return l.state == linkActive && l.silence() <= overdueAfter && !l.IsStale() && !l.mux.IsClosed()
}

func (p *Pool) usable() (n int) {
	for _, l := range p.links {
		if l.isUsable() {
			n++
		}
	}
	return n
}

// best returns the usable link with the fewest streams among those without a bulk transfer, or else the slowest.
// It skips links whose reply is overdue.
func (p *Pool) best() (best *pooled) {
	load := func(l *pooled) int64 {
		if l.rate >= bulkRate {
			return l.rate << 20 // more than any number of streams
		}
		return int64(l.streams)
	}
	for _, l := range p.links {
		if l.isUsable() && !l.isReplyOverdue() && (best == nil || load(l) < load(best)) {
			best = l
		}
	}
	return best
}

// grow dials another link in the background if the pool needs one.
func (p *Pool) grow() {
	if p.dialing != nil || p.closed || p.set.Leaving.Err() != nil || time.Now().Before(p.nextDial) || time.Since(p.lastUsed) > WarmTime {
		return
	}
	if n, l := p.usable(), p.best(); n < minLinks || n < maxLinks && l != nil && l.rate >= bulkRate {
		p.dial()
	}
}

// dial starts a dial unless one runs, and returns the channel that is closed when it ends.
func (p *Pool) dial() <-chan struct{} {
	if p.dialing != nil {
		return p.dialing
	}
	done, addrs, began := make(chan struct{}), p.addrs, time.Now()
	p.dialing = done
	if !p.set.Spawn(func() {
		s, err := p.set.dialSession(addrs)
		p.add(s, err, began)
	}) {
		p.dialing, p.failure = nil, ErrLeaving
		close(done)
	}
	return done
}

// add takes the result of a dial.
func (p *Pool) add(s *session, err error, began time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	close(p.dialing)
	p.dialing, p.failure, p.failedAt = nil, err, began
	switch {
	case errors.Is(err, ErrProtocol1):
		p.nextDial = time.Now().Add(reprobeAfter)
	case err != nil:
		p.nextDial = time.Now().Add(redialAfter)
	default:
		age := linkAge
		if s.Peer.Via != "" {
			age = relayedLinkAge
		}
		l := &pooled{session: s, retire: time.Now().Add(age + rand.N(age/2))}
		p.links = append(p.links, l)
		if !p.set.Spawn(func() { p.run(l) }) {
			_ = l.Close()
		}
		p.grow()
	}
}

// run looks after a link until it is closed.
func (p *Pool) run(l *pooled) {
	p.set.Spawn(func() { p.acceptDrain(l) })
	defer context.AfterFunc(p.set.Leaving, func() { p.drain(l) })()
	var counted int64
	l.supervise(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if at := time.Now().Add(-l.silence()); at.After(p.lastSeen) {
			p.lastSeen = at
		}
		moved := l.moved.Load()
		l.rate, counted = moved-counted, moved
		old := time.Now().After(l.retire) && len(p.links)-p.usable() < maxDraining && (p.usable() > 1 || time.Since(p.lastUsed) > WarmTime)
		if old || l.IsStale() || p.closed || p.set.Leaving.Err() != nil {
			l.state = max(l.state, linkDraining)
			p.closeIfDrained(l)
		}
		if l.state == linkClosing && l.silence() > FailoverTimeout && p.set.Leaving.Err() != nil {
			_ = l.Close() // a process that ends does not wait for a dead peer
		}
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.links = slices.DeleteFunc(p.links, func(other *pooled) bool { return other == l })
}

// acceptDrain handles the streams that the accepting end opens. Only one that drains the link is expected.
func (p *Pool) acceptDrain(l *pooled) {
	for {
		stream, err := l.mux.AcceptStream()
		if err != nil {
			return
		}
		_ = stream.SetReadDeadline(time.Now().Add(FailoverTimeout))
		if r, err := readMessage(stream, ParseRequest); err == nil && r.Drain {
			p.drain(l)
		}
		_ = stream.Reset()
	}
}

// maintain replaces the links that are gone. It returns false when the pool is no longer needed.
func (p *Pool) maintain() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = min(time.Since(p.created), time.Since(p.lastUsed)) > WarmTime && len(p.links) == 0 && p.dialing == nil
	if !errors.Is(p.failure, ErrProtocol1) { // its next connection finds out whether the cluster was upgraded
		p.grow()
	}
	return !p.closed
}

// dialSession races the addresses of a cluster, and starts a session on the first link that is accepted.
func (set *Set) dialSession(addrs []Peer) (*session, error) {
	ctx, cancel := context.WithTimeout(set.Ended, FailoverTimeout)
	defer cancel()
	l, err := dial.Race(ctx, len(addrs), dialStagger, func(ctx context.Context, i int) (*Link, error) {
		l, err := set.dialAccepted(ctx, addrs[i])
		if err != nil && !errors.Is(ctx.Err(), context.Canceled) {
			set.LogUnreachable(addrs[i], err)
		}
		return l, err
	})
	if err != nil {
		return nil, err
	}
	if l.Protocol() == Proto {
		set.OnProtocol1(l)
		return nil, ErrProtocol1
	}
	return set.newSession(l, yamux.Client)
}

// dialAccepted dials a link. In protocol 2 it also waits for the peer's verdict, because TLS 1.3 gives the client none.
func (set *Set) dialAccepted(ctx context.Context, peer Peer) (*Link, error) {
	l, err := set.Dial(ctx, peer, set.Protocols...)
	if err != nil || l.Protocol() == Proto {
		return l, err
	}
	stop := context.AfterFunc(ctx, func() { _ = l.Close() })
	r, err := readMessage(l, ParseResponse)
	switch {
	case !stop():
		err = ctx.Err()
	case err == nil && r.Status != Accepted:
		err = fmt.Errorf("link refused: %.200q", r.Reason)
	}
	if err != nil {
		_ = l.Close()
		return nil, err
	}
	return l, nil
}

// LogUnreachable logs why a link to a peer has failed.
func (set *Set) LogUnreachable(peer Peer, err error) {
	if RefusesCertificate(err) {
		set.Log.Warn("cluster refuses our certificate, and its log has the reason", "cluster", peer.Cluster, "address", peer.Addr)
	} else {
		set.Log.Warn("cluster not reached", "cluster", peer.Cluster, "address", peer.Addr, "error", WithoutPorts(err))
	}
}
