package proxy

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
	// warmTime is how long links are kept after the last connection to their cluster.
	warmTime = time.Hour
	// dialStagger is the delay between the addresses of a cluster (RFC 8305 section 5).
	dialStagger = 250 * time.Millisecond
	// redialAfter is the pause after a failed dial, and reprobeAfter after one that found protocol 1.
	redialAfter, reprobeAfter = 200 * time.Millisecond, time.Minute
)

var (
	errProtocol1 = errors.New("the cluster speaks only protocol 1")
	errDown      = errors.New("the cluster did not answer a moment ago")
)

// pool has the shared links to one remote cluster.
type pool struct {
	t       *Tunnel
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

// poolOf returns the pool for some addresses of one cluster.
func (t *Tunnel) poolOf(addrs []Peer) *pool {
	p, _ := t.pools.LoadOrCompute(addrs[0].Cluster, func() *pool { return &pool{t: t, created: time.Now()} })
	p.mu.Lock()
	defer p.mu.Unlock()
	p.addrs = addrs
	return p
}

// isDown reports whether the cluster has no working link, and did not answer lately. Dials in the background end that.
func (p *pool) isDown() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.best() != nil || errors.Is(p.failure, errProtocol1) {
		return false
	}
	return p.failure != nil || slices.ContainsFunc(p.links, func(l *pooled) bool { return l.state == linkActive && l.silence() > overdueAfter })
}

// acquire returns the best link for a connection that arrived at a time, and dials if there is none. Call release afterwards.
func (p *pool) acquire(ctx context.Context, arrived time.Time) (*pooled, error) {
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
		case errors.Is(p.failure, errProtocol1):
			p.grow()
			return nil, p.failure
		case p.failure != nil && (waited || p.dialing == nil && time.Now().Before(p.nextDial)):
			if p.failedAt.Before(arrived) { // its cause may be gone
				return nil, errDown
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
func (p *pool) await(ctx context.Context, linksAreLate bool) (dialed bool) {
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

func (p *pool) release(l *pooled) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l.streams--
	p.closeIfDrained(l)
}

// drain stops new streams on a link.
func (p *pool) drain(l *pooled) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l.state = max(l.state, linkDraining)
	p.closeIfDrained(l)
}

// closeIfDrained leaves the closing to the peer: only that end knows when our last bytes have arrived.
func (p *pool) closeIfDrained(l *pooled) {
	if l.state == linkDraining && l.streams == 0 {
		l.state = linkClosing
		p.t.spawn(func() { l.sendDrain(p.t.ended) })
	}
}

func (l *pooled) isUsable() bool {
	return l.state == linkActive && l.silence() <= overdueAfter && !l.isStale() && !l.mux.IsClosed()
}

func (p *pool) usable() (n int) {
	for _, l := range p.links {
		if l.isUsable() {
			n++
		}
	}
	return n
}

// best returns the usable link with the fewest streams among those without a bulk transfer, or else the slowest.
// It skips links whose reply is overdue.
func (p *pool) best() (best *pooled) {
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
func (p *pool) grow() {
	if p.dialing != nil || p.closed || p.t.leaving.Err() != nil || time.Now().Before(p.nextDial) || time.Since(p.lastUsed) > warmTime {
		return
	}
	if n, l := p.usable(), p.best(); n < minLinks || n < maxLinks && l != nil && l.rate >= bulkRate {
		p.dial()
	}
}

// dial starts a dial unless one runs, and returns the channel that is closed when it ends.
func (p *pool) dial() <-chan struct{} {
	if p.dialing != nil {
		return p.dialing
	}
	done, addrs, began := make(chan struct{}), p.addrs, time.Now()
	p.dialing = done
	if !p.t.spawn(func() {
		s, err := p.t.dialSession(addrs)
		p.add(s, err, began)
	}) {
		p.dialing, p.failure = nil, errLeaving
		close(done)
	}
	return done
}

// add takes the result of a dial.
func (p *pool) add(s *session, err error, began time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	close(p.dialing)
	p.dialing, p.failure, p.failedAt = nil, err, began
	switch {
	case errors.Is(err, errProtocol1):
		p.nextDial = time.Now().Add(reprobeAfter)
	case err != nil:
		p.nextDial = time.Now().Add(redialAfter)
	default:
		age := linkAge
		if s.peer.Via != "" {
			age = relayedLinkAge
		}
		l := &pooled{session: s, retire: time.Now().Add(age + rand.N(age/2))}
		p.links = append(p.links, l)
		if !p.t.spawn(func() { p.run(l) }) {
			_ = l.Close()
		}
		p.grow()
	}
}

// run looks after a link until it is closed.
func (p *pool) run(l *pooled) {
	p.t.spawn(func() { p.acceptDrain(l) })
	defer context.AfterFunc(p.t.leaving, func() { p.drain(l) })()
	var counted int64
	l.supervise(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if at := time.Now().Add(-l.silence()); at.After(p.lastSeen) {
			p.lastSeen = at
		}
		moved := l.moved.Load()
		l.rate, counted = moved-counted, moved
		old := time.Now().After(l.retire) && len(p.links)-p.usable() < maxDraining && (p.usable() > 1 || time.Since(p.lastUsed) > warmTime)
		if old || l.isStale() || p.closed || p.t.leaving.Err() != nil {
			l.state = max(l.state, linkDraining)
			p.closeIfDrained(l)
		}
		if l.state == linkClosing && l.silence() > failoverTimeout && p.t.leaving.Err() != nil {
			_ = l.Close() // a process that ends does not wait for a dead peer
		}
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.links = slices.DeleteFunc(p.links, func(other *pooled) bool { return other == l })
}

// acceptDrain handles the streams that the accepting end opens. Only one that drains the link is expected.
func (p *pool) acceptDrain(l *pooled) {
	for {
		stream, err := l.mux.AcceptStream()
		if err != nil {
			return
		}
		_ = stream.SetReadDeadline(time.Now().Add(failoverTimeout))
		if r, err := readMessage(stream, parseRequest); err == nil && r.drain {
			p.drain(l)
		}
		_ = stream.Reset()
	}
}

// maintain replaces the links that are gone. It returns false when the pool is no longer needed.
func (p *pool) maintain() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = min(time.Since(p.created), time.Since(p.lastUsed)) > warmTime && len(p.links) == 0 && p.dialing == nil
	if !errors.Is(p.failure, errProtocol1) { // its next connection finds out whether the cluster was upgraded
		p.grow()
	}
	return !p.closed
}

// dialSession races the addresses of a cluster, and starts a session on the first link that is accepted.
func (t *Tunnel) dialSession(addrs []Peer) (*session, error) {
	ctx, cancel := context.WithTimeout(t.ended, failoverTimeout)
	defer cancel()
	l, err := dial.Race(ctx, len(addrs), dialStagger, func(ctx context.Context, i int) (*link, error) {
		l, err := t.dialAccepted(ctx, addrs[i])
		if err != nil && !errors.Is(ctx.Err(), context.Canceled) {
			t.logUnreachable(addrs[i], err)
		}
		return l, err
	})
	if err != nil {
		return nil, err
	}
	if l.protocol() == Proto {
		t.v1.put(newV1Link(l))
		return nil, errProtocol1
	}
	return t.newSession(l, yamux.Client)
}

// dialAccepted dials a link. In protocol 2 it also waits for the peer's verdict, because TLS 1.3 gives the client none.
func (t *Tunnel) dialAccepted(ctx context.Context, peer Peer) (*link, error) {
	l, err := t.dialLink(ctx, peer, t.cfg.Protocols...)
	if err != nil || l.protocol() == Proto {
		return l, err
	}
	stop := context.AfterFunc(ctx, func() { _ = l.Close() })
	r, err := readMessage(l, parseResponse)
	switch {
	case !stop():
		err = ctx.Err()
	case err == nil && r.status != accepted:
		err = fmt.Errorf("link refused: %.200q", r.reason)
	}
	if err != nil {
		_ = l.Close()
		return nil, err
	}
	return l, nil
}

func (t *Tunnel) logUnreachable(peer Peer, err error) {
	if refusesCertificate(err) {
		t.log.Warn("cluster refuses our certificate, and its log has the reason", "cluster", peer.Cluster, "address", peer.Addr)
	} else {
		t.log.Warn("cluster not reached", "cluster", peer.Cluster, "address", peer.Addr, "error", withoutPorts(err))
	}
}
