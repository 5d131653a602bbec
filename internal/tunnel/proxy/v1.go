package proxy

import (
	"context"
	"errors"
	"os"
)

// Protocol 1 carries one connection at a time on each link. It stays for releases that have no other, and gets only
// security fixes.

// tryV1 tries the addresses of a cluster in turn.
func (o *opening) tryV1(addrs []Peer) attempt {
	last := attempt{result: resultUnreachable}
	for _, peer := range o.t.v1.inOrder(addrs) {
		for again := true; again; {
			var a attempt
			a, again = o.tryV1Link(peer)
			switch {
			case a.result == resultOK, a.result == resultLost, o.early.clientGone:
				return a
			case a.result == resultRefused:
				last = a
			}
		}
	}
	return last
}

// tryV1Link tries one link. again means that another link to the same address may work.
func (o *opening) tryV1Link(peer Peer) (_ attempt, again bool) {
	t := o.t
	l, reused, err := t.v1.take(peer)
	if err != nil {
		t.logUnreachable(peer, err)
		return attempt{result: resultUnreachable}, false
	}
	r, sent := o.requestV1(l)
	switch {
	case r.err == nil && r.status == accepted:
		o.early.frames = nil
		return attempt{result: resultOK, cluster: peer.Cluster, answer: r.response, carry: func(done func()) {
			defer done()
			t.outliers.record(o.to, peer.Cluster, acceptedV1)
			if t.bridgeV1(l, o.conn, o.to, directionOut) {
				t.v1.put(l)
			}
		}}, false
	case r.err == nil && r.status == draining:
		_ = l.Close()
		return attempt{result: resultUnreachable}, reused
	case r.err == nil:
		if l.send(endFrame) == nil {
			t.v1.put(l)
		} else {
			_ = l.Close()
		}
		return o.refusedBy(peer.Cluster, r.response), false
	}
	_ = l.Close()
	switch {
	case refusesCertificate(r.err):
		t.logUnreachable(peer, r.err)
		return attempt{result: resultRefused}, false
	case errors.Is(r.err, os.ErrDeadlineExceeded):
		t.v1.note(peer, false)
		reused = false // other links will not do better
	}
	if sent && o.early.bytes > 0 && !o.to.UDP { // datagrams may arrive twice
		return attempt{result: resultLost}, false
	}
	return attempt{result: resultUnreachable}, reused
}

// requestV1 sends the request and the client's first bytes, and waits for the response. A new link gets nothing before its
// first heartbeat. If it breaks earlier, it is certain that nothing was delivered.
func (o *opening) requestV1(l *v1Link) (r v1Reply, sent bool) {
	select {
	case r = <-l.reply:
		if r.err == nil && r.status == accepted {
			r.err = errFrame
		}
		return r, false
	case <-l.ready:
	}
	if err := l.send(append(request{Target: o.to}.frame(), o.early.frames...)); err != nil {
		return v1Reply{err: err}, true
	}
	defer o.early.forward(o.conn, o.local, l, func() {})()
	if r = <-l.reply; r.err != nil {
		_ = l.Close() // a write may wait for it
	}
	return r, true
}

// serveV1 takes the connections of a link, one after another.
func (t *Tunnel) serveV1(l *v1Link, verdict response) {
	for verdict.status == accepted {
		r, err := l.awaitRequest(func() bool { return t.leaving.Err() != nil })
		switch {
		case errors.Is(err, errLeaving):
			verdict = response{status: draining}
		case errors.Is(err, errMessage) || errors.Is(err, errFrame):
			t.countRefusal(l, refusedProtocol, err)
			return
		case err != nil, !t.serveV1Request(l, request{Target: r.Target}):
			return
		}
	}
	if l.send(verdict.frame()) == nil { // a request that is under way can be tried elsewhere
		_ = l.discard()
	}
}

// serveV1Request connects a request to its server. It reports whether the link can take another one.
func (t *Tunnel) serveV1Request(l *v1Link, r request) bool {
	s, err := t.dialServer(t.ended, l.peer.Cluster, r)
	if err != nil {
		return l.send(t.refuseRequest(directionIn, l.peer.Cluster, r.Target, err).frame()) == nil && l.discard() == nil
	}
	defer s.release()
	if l.send(s.response().frame()) != nil {
		reset(s.Conn)
		return false
	}
	return t.bridgeV1(l, s.Conn, r.Target, directionIn)
}

// bridgeV1 carries a connection to its end. It reports whether the link can take another one.
func (t *Tunnel) bridgeV1(l *v1Link, local endpoint, to Target, direction string) bool {
	c := &v1Bridge{link: l, local: local, udp: to.UDP, idle: t.cfg.Limits.Idle, buffers: &t.v1.buffers}
	c.sent, c.received = t.countersOf(direction, to, l.peer.Cluster)
	if to.UDP {
		c.idle, c.buffers = min(t.cfg.Limits.IdleUDP, v1IdleUDP), &t.v1.datagrams
	}
	defer context.AfterFunc(t.ended, func() { reset(local) })()
	ended := t.metrics.begin(direction, to.Service, l.peer.Cluster)
	err := c.run()
	ended(err == nil && !c.broken.Load())
	return err == nil
}
