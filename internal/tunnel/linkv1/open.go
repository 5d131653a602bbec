package linkv1

import (
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

// Open sends a request to a peer, with the errors of link.Pool.Open. It returns a link if the response is Accepted.
func (s *Pool) Open(peer link.Peer, r link.Request, early *link.Early) (*Link, link.Response, error) {
	began := time.Now()
	for {
		l, reused, err := s.take(peer)
		if err != nil {
			s.links.LogUnreachable(peer, err)
			return nil, link.Response{}, err
		}
		answer, sent := l.exchange(link.Request{Target: r.Target, Trace: r.Trace}, early)
		switch {
		case answer.err == nil && answer.Status == link.Accepted:
			return l, answer.Response, nil
		case answer.err == nil && answer.RefusesCluster():
			_ = l.Close()
			if reused && l.idleSince.Before(began) { // the address may belong to a successor by now
				continue
			}
			return nil, answer.Response, nil
		case answer.err == nil && answer.Status != link.Draining:
			if l.send(link.EndFrame) == nil {
				s.Put(l)
			} else {
				_ = l.Close()
			}
			return nil, answer.Response, nil
		}
		_ = l.Close()
		switch {
		case link.RefusesCertificate(answer.err):
			s.links.LogUnreachable(peer, answer.err)
			return nil, link.Response{}, link.ErrCertificate
		case errors.Is(answer.err, os.ErrDeadlineExceeded):
			s.note(peer, false)
			reused = false // other links will not do better
		}
		switch {
		case answer.err != nil && sent && early.Len() > 0 && !r.UDP: // datagrams may arrive twice
			return nil, link.Response{}, link.ErrLost
		case !reused, early.ClientGone():
			return nil, link.Response{}, link.ErrDown
		}
	}
}

// exchange sends the request and the client's first bytes, and waits for the response. A new link gets nothing before its
// first heartbeat. If it breaks earlier, it is certain that nothing was delivered.
func (l *Link) exchange(req link.Request, early *link.Early) (r reply, sent bool) {
	select {
	case r = <-l.reply:
		if r.err == nil && r.Status == link.Accepted {
			r.err = link.ErrFrame
		}
		return r, false
	case <-l.ready:
	}
	if err := l.send(early.After(req)); err != nil {
		return reply{err: err}, true
	}
	defer early.Forward(l, func() {})()
	if r = <-l.reply; r.err != nil {
		_ = l.Close() // a write may wait for it
	}
	return r, true
}

// side is a TCP connection on a link, for a caller that has no socket to give to Carry.
type side struct {
	pool *Pool
	link *Link
	end  sync.Once // afterwards the link is closed, or belongs to the pool

	mu      sync.Mutex // held while the link is written to
	sentEnd bool
}

// Side returns the connection on a link from Open. Close it only after both directions have ended.
func (s *Pool) Side(l *Link) link.Side {
	c := &side{pool: s, link: l}
	c.sendHeartbeats()
	return c
}

func (s *side) sendHeartbeats() {
	time.AfterFunc(tick, func() {
		if s.write(link.EmptyFrame, false) == nil {
			s.sendHeartbeats()
		}
	})
}

func (s *side) write(frame []byte, isLast bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sentEnd {
		return net.ErrClosed
	}
	s.sentEnd = isLast
	_, err := s.link.Write(frame)
	return err
}

func (s *side) Receive(int) (link.Chunk, error) {
	for {
		_ = s.link.SetReadDeadline(time.Now().Add(3 * tick)) // the read has the error
		c, err := link.ReadChunk(s.link)
		if err != nil || len(c.Payload()) > 0 {
			return c, err
		}
		c.Release() // a heartbeat
	}
}

func (s *side) Close() error {
	s.end.Do(func() {
		s.LimitSend(time.Time{})
		s.pool.Put(s.link)
	})
	return nil
}

func (s *side) WaitGone(<-chan struct{}) error { return nil }
func (s *side) Send(c link.Chunk) error        { return s.write(c.Frame(), false) }
func (s *side) SendEnd() error                 { return s.write(link.EndFrame, true) }
func (s *side) SendReset()                     { s.Abort() }
func (s *side) LimitSend(deadline time.Time)   { _ = s.link.SetWriteDeadline(deadline) }
func (s *side) Abort()                         { s.end.Do(func() { _ = s.link.Close() }) }
