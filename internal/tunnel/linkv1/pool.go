package linkv1

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

const (
	// idleLinks is how many links without a connection wait for each peer, so that a connection rarely has
	// to make one. New ones are made when half of them are in use. Links of connections that have
	// ended wait, too, for idleTime.
	idleLinks = 4
	idleTime  = time.Minute
	// downTime is how long a peer that could not be reached is only tried after all others.
	downTime = 10 * time.Second
	// maxDials is how many connections make a link at once. More would wait for the processor, until
	// the first ones are given up. Over 50 ms that makes 3,000 links a second.
	maxDials = 512
)

// Pool has idle links of protocol 1, by peer. Each has sent a heartbeat in the last moments.
type Pool struct {
	links *link.Set
	// Each UDP flow keeps a large buffer at the server's end, so flows have a budget of their own.
	buffers, datagrams buffers

	mu     sync.Mutex
	closed bool
	peers  map[link.Peer]*peerState
}

// peerState is what is known of a peer.
type peerState struct {
	idle     []*Link // the one that waits longest first
	coming   int     // links that will be idle soon
	lastUsed time.Time
	down     time.Time // since when it can't be reached
	dials    chan struct{}
}

// NewPool makes a Pool whose connections share so many large buffers.
func NewPool(links *link.Set, large int) *Pool {
	return &Pool{links: links, peers: map[link.Peer]*peerState{}, buffers: buffers{limit: int64(large)}, datagrams: buffers{limit: int64(large / 4)}}
}

// InOrder returns the peers with those last that could not be reached a moment ago.
func (s *Pool) InOrder(peers []link.Peer) []link.Peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	isDown := func(p link.Peer) int {
		if s.isDownLocked(p) {
			return 1
		}
		return 0
	}
	return slices.SortedStableFunc(slices.Values(peers), func(a, b link.Peer) int { return cmp.Compare(isDown(a), isDown(b)) })
}

// AllDown reports whether none of the peers could be reached a moment ago.
func (s *Pool) AllDown(peers []link.Peer) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(peers, func(p link.Peer) bool { return !s.isDownLocked(p) })
}

// HasFailed reports whether any peer of a cluster could not be reached a moment ago.
func (s *Pool) HasFailed(cluster string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for p := range s.peers {
		if p.Cluster == cluster && s.isDownLocked(p) {
			return true
		}
	}
	return false
}

func (s *Pool) isDownLocked(p link.Peer) bool {
	k := s.peers[p]
	return k != nil && time.Since(k.down) < downTime
}

// take returns a link for a connection, and whether it was idle.
func (s *Pool) take(peer link.Peer) (l *Link, reused bool, err error) {
	began := time.Now()
	l, k := s.idle(peer)
	if l != nil {
		return l, true, nil
	}
	k.dials <- struct{}{}
	defer func() { <-k.dials }()
	if l, k = s.idle(peer); l != nil { // of a connection that has ended
		return l, true, nil
	}
	if s.downSince(k).After(began) {
		return nil, false, link.ErrDown
	}
	if l, err = s.dial(peer); err == nil {
		s.listen(l)
	}
	return l, false, err
}

// idle takes the idle link that was used last, if there is one.
func (s *Pool) idle(peer link.Peer) (*Link, *peerState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.peerLocked(peer)
	k.lastUsed = time.Now()
	defer s.refillLocked(peer, k)
	for len(k.idle) > 0 {
		last := len(k.idle) - 1
		l := k.idle[last]
		k.idle = k.idle[:last]
		if !l.IsStale() {
			return l, k
		}
		_ = l.Close()
	}
	return nil, k
}

func (s *Pool) downSince(k *peerState) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return k.down
}

func (s *Pool) peerLocked(peer link.Peer) *peerState {
	k := s.peers[peer]
	if k == nil {
		for p, old := range s.peers { // addresses come and go
			if len(old.idle)+old.coming == 0 && time.Since(old.lastUsed) > link.WarmTime {
				delete(s.peers, p)
			}
		}
		k = &peerState{dials: make(chan struct{}, maxDials)}
		s.peers[peer] = k
	}
	return k
}

// refillLocked makes new idle links for a peer that is in use. If one fails, the next connection
// tries again.
func (s *Pool) refillLocked(peer link.Peer, k *peerState) {
	if s.closed || time.Since(k.lastUsed) > link.WarmTime || len(k.idle)+k.coming >= idleLinks/2 {
		return
	}
	for len(k.idle)+k.coming < idleLinks {
		if !s.links.Spawn(func() {
			if l, err := s.dial(peer); err == nil {
				s.Put(l)
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			k.coming--
		}) {
			return
		}
		k.coming++
	}
}

// dial opens a link and remembers whether the peer can be reached.
func (s *Pool) dial(peer link.Peer) (*Link, error) {
	ctx, cancel := context.WithTimeout(s.links.Ended, maxSilence)
	defer cancel()
	l, err := s.links.Dial(ctx, peer, link.Proto)
	if s.note(peer, err == nil); err != nil {
		return nil, err
	}
	return NewLink(l), nil
}

// note remembers whether a peer can be reached.
func (s *Pool) note(peer link.Peer, up bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.peerLocked(peer)
	k.down = time.Time{}
	if !up {
		k.down = time.Now()
	}
}

// Put makes a link idle as soon as the server's end is ready. That end may still notice
// that the last connection has failed, and close the link.
func (s *Pool) Put(l *Link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || l.IsStale() {
		_ = l.Close()
		return
	}
	l.returning = true
	s.peerLocked(l.Peer).coming++
	s.listen(l)
}

// listen waits for the response to a link's next connection.
func (s *Pool) listen(l *Link) {
	next := make(chan reply, 1)
	l.reply = next
	if !s.links.Spawn(func() {
		a, err := l.awaitResponse(func() { s.onHeartbeat(l) })
		s.remove(l, errors.Is(err, os.ErrDeadlineExceeded))
		next <- reply{a, err}
	}) {
		next <- reply{err: link.ErrLeaving}
	}
}

// onHeartbeat makes a returning link idle. An idle one is closed if it is
// not needed.
func (s *Pool) onHeartbeat(l *Link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.peerLocked(l.Peer)
	at := slices.Index(k.idle, l)
	extra := len(k.idle) > idleLinks && time.Since(l.idleSince) > idleTime || time.Since(k.lastUsed) > link.WarmTime
	switch {
	case l.returning && !s.closed:
		l.returning, l.idleSince = false, time.Now()
		k.coming--
		k.idle = append(k.idle, l)
	case l.returning, at >= 0 && (extra || l.IsStale()):
		_ = l.Close() // remove does the rest
	}
}

// remove closes an idle link that has ended, and may replace it.
func (s *Pool) remove(l *Link, silent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.peerLocked(l.Peer)
	at := slices.Index(k.idle, l)
	switch {
	case l.returning:
		l.returning = false
		k.coming--
	case at >= 0:
		k.idle = slices.Delete(k.idle, at, at+1)
		s.refillLocked(l.Peer, k)
	default:
		return // it has a connection
	}
	_ = l.Close()
	if silent {
		k.down = time.Now()
	}
}

// Close ends all links without a connection.
func (s *Pool) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for _, k := range s.peers {
		for _, l := range k.idle {
			_ = l.Close()
		}
		k.idle = nil
	}
}
