package proxy

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"
)

const (
	// v1Idle is how many links without a connection wait for each peer, so that a connection rarely has
	// to make one. New ones are made when half of them are in use. Links of connections that have
	// ended wait, too, for v1IdleTime.
	v1Idle     = 4
	v1IdleTime = time.Minute
	// v1DownTime is how long a peer that could not be reached is only tried after all others.
	v1DownTime = 10 * time.Second
	// v1Dials is how many connections make a link at once. More would wait for the processor, until
	// the first ones are given up. Over 50 ms that makes 3,000 links a second.
	v1Dials = 512
)

// v1Pool has idle links of protocol 1, by peer. Each has sent a heartbeat in the last moments.
type v1Pool struct {
	t *Tunnel
	// Each UDP flow keeps a large buffer at the server's end, so flows have a budget of their own.
	buffers, datagrams v1Buffers

	mu     sync.Mutex
	closed bool
	peers  map[Peer]*v1Peer
}

// v1Peer is what is known of a peer.
type v1Peer struct {
	idle     []*v1Link // the one that waits longest first
	coming   int       // links that will be idle soon
	lastUsed time.Time
	down     time.Time // since when it can't be reached
	dials    chan struct{}
}

// inOrder returns the peers with those last that could not be reached a moment ago.
func (s *v1Pool) inOrder(peers []Peer) []Peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	isDown := func(p Peer) int {
		if s.isDownLocked(p) {
			return 1
		}
		return 0
	}
	return slices.SortedStableFunc(slices.Values(peers), func(a, b Peer) int { return cmp.Compare(isDown(a), isDown(b)) })
}

// allDown reports whether none of the peers could be reached a moment ago.
func (s *v1Pool) allDown(peers []Peer) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(peers, func(p Peer) bool { return !s.isDownLocked(p) })
}

func (s *v1Pool) isDownLocked(p Peer) bool {
	k := s.peers[p]
	return k != nil && time.Since(k.down) < v1DownTime
}

// take returns a link for a connection, and whether it was idle.
func (s *v1Pool) take(peer Peer) (l *v1Link, reused bool, err error) {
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
		return nil, false, errDown
	}
	if l, err = s.dial(peer); err == nil {
		s.listen(l)
	}
	return l, false, err
}

// idle takes the idle link that was used last, if there is one.
func (s *v1Pool) idle(peer Peer) (*v1Link, *v1Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.peerLocked(peer)
	k.lastUsed = time.Now()
	defer s.refillLocked(peer, k)
	for len(k.idle) > 0 {
		last := len(k.idle) - 1
		l := k.idle[last]
		k.idle = k.idle[:last]
		if !l.isStale() {
			return l, k
		}
		_ = l.Close()
	}
	return nil, k
}

func (s *v1Pool) downSince(k *v1Peer) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return k.down
}

func (s *v1Pool) peerLocked(peer Peer) *v1Peer {
	k := s.peers[peer]
	if k == nil {
		for p, old := range s.peers { // addresses come and go
			if len(old.idle)+old.coming == 0 && time.Since(old.lastUsed) > warmTime {
				delete(s.peers, p)
			}
		}
		k = &v1Peer{dials: make(chan struct{}, v1Dials)}
		s.peers[peer] = k
	}
	return k
}

// refillLocked makes new idle links for a peer that is in use. If one fails, the next connection
// tries again.
func (s *v1Pool) refillLocked(peer Peer, k *v1Peer) {
	if s.closed || time.Since(k.lastUsed) > warmTime || len(k.idle)+k.coming >= v1Idle/2 {
		return
	}
	for len(k.idle)+k.coming < v1Idle {
		if !s.t.spawn(func() {
			if l, err := s.dial(peer); err == nil {
				s.put(l)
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
func (s *v1Pool) dial(peer Peer) (*v1Link, error) {
	ctx, cancel := context.WithTimeout(s.t.ended, v1Silence)
	defer cancel()
	l, err := s.t.dialLink(ctx, peer, Proto)
	if s.note(peer, err == nil); err != nil {
		return nil, err
	}
	return newV1Link(l), nil
}

// note remembers whether a peer can be reached.
func (s *v1Pool) note(peer Peer, up bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.peerLocked(peer)
	k.down = time.Time{}
	if !up {
		k.down = time.Now()
	}
}

// put makes a link idle as soon as the server's end is ready. That end may still notice
// that the last connection has failed, and close the link.
func (s *v1Pool) put(l *v1Link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || l.isStale() {
		_ = l.Close()
		return
	}
	l.returning = true
	s.peerLocked(l.peer).coming++
	s.listen(l)
}

// listen waits for the response to a link's next connection.
func (s *v1Pool) listen(l *v1Link) {
	next := make(chan v1Reply, 1)
	l.reply = next
	if !s.t.spawn(func() {
		a, err := l.awaitResponse(func() { s.onHeartbeat(l) })
		s.remove(l, errors.Is(err, os.ErrDeadlineExceeded))
		next <- v1Reply{a, err}
	}) {
		next <- v1Reply{err: errLeaving}
	}
}

// onHeartbeat makes a returning link idle. An idle one is closed if it is
// not needed.
func (s *v1Pool) onHeartbeat(l *v1Link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.peerLocked(l.peer)
	at := slices.Index(k.idle, l)
	extra := len(k.idle) > v1Idle && time.Since(l.idleSince) > v1IdleTime || time.Since(k.lastUsed) > warmTime
	switch {
	case l.returning && !s.closed:
		l.returning, l.idleSince = false, time.Now()
		k.coming--
		k.idle = append(k.idle, l)
	case l.returning, at >= 0 && (extra || l.isStale()):
		_ = l.Close() // remove does the rest
	}
}

// remove closes an idle link that has ended, and may replace it.
func (s *v1Pool) remove(l *v1Link, silent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.peerLocked(l.peer)
	at := slices.Index(k.idle, l)
	switch {
	case l.returning:
		l.returning = false
		k.coming--
	case at >= 0:
		k.idle = slices.Delete(k.idle, at, at+1)
		s.refillLocked(l.peer, k)
	default:
		return // it has a connection
	}
	_ = l.Close()
	if silent {
		k.down = time.Now()
	}
}

// close ends all links without a connection.
func (s *v1Pool) close() {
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
