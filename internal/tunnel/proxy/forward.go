package proxy

import (
	"context"
	"net"
	"net/netip"

	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/linkv1"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// Forward carries the connections of a listener to a target, until the listener is closed or the process has to end.
func (t *Tunnel) Forward(l net.Listener, to Target) {
	defer t.countListener()()
	_ = t.accept(l, func(c net.Conn) func() {
		t.noteClient()
		return func() {
			socket.Prepare(c)
			if t.cfg.Requests != nil && t.cfg.Requests.Wants(to) && t.handOver(c, to) {
				return
			}
			t.forward(c, newSocketSide(c, false, nil), to, addrOf(c.RemoteAddr()))
		}
	})
}

func addrOf(a net.Addr) netip.AddrPort {
	switch a := a.(type) {
	case *net.TCPAddr:
		return netip.AddrPortFrom(a.AddrPort().Addr().Unmap(), a.AddrPort().Port())
	case *net.UDPAddr:
		return netip.AddrPortFrom(a.AddrPort().Addr().Unmap(), a.AddrPort().Port())
	}
	return netip.AddrPort{}
}

// forward opens a stream for a client's connection or flow, and copies between them. local is the same connection as conn.
func (t *Tunnel) forward(conn socket.Conn, local link.Side, to Target, from netip.AddrPort) {
	to.Client = from
	c := Client{Refuse: local.Abort}
	if t.cfg.Identifier != nil {
		c.Identify = func(ctx context.Context) access.Client {
			if to.UDP {
				return t.cfg.Identifier.Identify(ctx, to, nil)
			}
			return t.cfg.Identifier.Identify(ctx, to, func() bool { return socket.AnswersKeepalive(conn) })
		}
	}
	s, err := t.Open(t.ended, to, c, link.EarlyFrom(conn, local))
	switch {
	case err != nil: // Open has logged it, and reset the client
	case s.v1 != nil:
		defer s.end()
		if t.carryV1(s.v1, conn, s.to, directionOut) {
			t.v1.Put(s.v1)
		}
	default:
		r, untrack := s.track(local)
		r.start(t.goCounted, untrack)
	}
}

// carryV1 carries a connection of protocol 1 to its end. It reports whether the link can take another one.
func (t *Tunnel) carryV1(l *linkv1.Link, local socket.Conn, to link.Request, direction string) bool {
	c := linkv1.Connection{Local: local, UDP: to.UDP, Idle: t.cfg.Limits.Idle}
	c.Sent, c.Received = t.countersOf(direction, to, l.Peer.Cluster)
	if to.UDP {
		c.Idle = t.cfg.Limits.IdleUDP
	}
	ended := t.metrics.begin(direction, to.Service, l.Peer.Cluster)
	clean, reusable := t.v1.Carry(l, c)
	noteResult(to, clean)
	ended(clean)
	return reusable
}
